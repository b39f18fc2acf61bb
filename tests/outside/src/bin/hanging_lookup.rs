//! Shuts a node down while the system looks up a name, and measures how long the runtime takes to
//! end.
//!
//! `check` runs this where `127.53.53.53` is the only name server. This program has its port, and
//! never answers.

use std::error::Error;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use memberlist::memory::MemoryNetwork;
use memberlist::{Config, Memberlist};

/// A hanging lookup takes 10 s and more. This is generous for a busy machine.
const LIMIT: Duration = Duration::from_secs(5);

fn main() -> Result<(), Box<dyn Error>> {
    let silent = UdpSocket::bind("127.53.53.53:53")?;
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let network = MemoryNetwork::new(1);
        let transport = network.bind("127.0.0.1:7946".parse()?)?;
        let node = Memberlist::start(transport, Config::local("a")).await?;
        let joining = node.clone();
        tokio::spawn(async move { joining.join(["silent.example"]).await.map(drop) });
        silent.recv_from(&mut [0; 512])?;
        node.shutdown().await;
        Ok::<(), Box<dyn Error>>(())
    })?;
    let ending = Instant::now();
    drop(runtime);
    let took = ending.elapsed();
    println!("the runtime ended {:.1} s after the node", took.as_secs_f64());
    match took < LIMIT {
        true => Ok(()),
        false => Err("a name lookup held up the exit of the program".into()),
    }
}

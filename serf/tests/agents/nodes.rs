//! Agents of Serf, and Rust members that collect what happens.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{env, fs};

use memberlist_serf::{Config, Event, Serf, Status, Subscription};
use tokio::task::JoinHandle;

/// The longest time to wait for anything. It is sufficient on a busy machine.
pub(crate) const BOUND: Duration = Duration::from_secs(60);

/// An agent of Serf. It writes the payload of each event into a file, and answers queries with its
/// name.
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) addr: SocketAddr,
    rpc: SocketAddr,
    events: PathBuf,
    log: PathBuf,
    process: Child,
}

/// Returns an address that is free for UDP and TCP.
pub(crate) fn free_addr() -> SocketAddr {
    loop {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        if UdpSocket::bind(addr).is_ok() {
            return addr;
        }
    }
}

impl Agent {
    pub(crate) fn start(name: &str, dir: &Path, key: Option<&str>) -> Self {
        Self::start_at(name, dir, key, free_addr(), &[])
    }

    pub(crate) fn start_at(
        name: &str,
        dir: &Path,
        key: Option<&str>,
        addr: SocketAddr,
        flags: &[String],
    ) -> Self {
        Self::start_with_rpc(name, dir, key, addr, free_addr(), flags)
    }

    pub(crate) fn start_with_rpc(
        name: &str,
        dir: &Path,
        key: Option<&str>,
        addr: SocketAddr,
        rpc: SocketAddr,
        flags: &[String],
    ) -> Self {
        let events = dir.join(format!("{name}.events"));
        fs::write(&events, "").unwrap();
        let log = dir.join(format!("{name}.log"));
        let output = fs::File::create(&log).unwrap();
        let mut command = Command::new(program());
        command
            .arg("agent")
            .args(["-log-level=debug", &format!("-node={name}"), &format!("-bind={addr}")])
            .arg(format!("-rpc-addr={rpc}"))
            .arg(format!("-event-handler=user:test=cat >> {}", events.display()))
            .arg("-event-handler=query:who=echo -n $SERF_SELF_NAME")
            .args(flags)
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output);
        if let Some(key) = key {
            // With a file, Serf changes keys while it runs.
            let file = dir.join(format!("{name}.keys"));
            fs::write(&file, format!("[{key:?}]")).unwrap();
            command.arg(format!("-keyring-file={}", file.display()));
        }
        let process = command.spawn().expect("`serf` starts");
        Self { name: name.to_owned(), addr, rpc, events, log, process }
    }

    /// Runs a command of `serf`, and returns what it prints.
    pub(crate) fn run(&self, command: &str, arguments: &[&str]) -> String {
        let rpc = format!("-rpc-addr={}", self.rpc);
        let output = Command::new(program()).arg(command).arg(rpc).args(arguments).output();
        let output = output.unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    pub(crate) fn status(&self, name: &str) -> Option<String> {
        let members = self.run("members", &[]);
        let mut lines = members.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let found = lines.find(|columns| columns.first() == Some(&name))?;
        found.get(2).map(|status| (*status).to_owned())
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    /// Returns whether the process still runs.
    pub(crate) fn is_running(&mut self) -> bool {
        self.process.try_wait().unwrap().is_none()
    }

    pub(crate) fn events(&self) -> Vec<String> {
        fs::read_to_string(&self.events).unwrap().lines().map(str::to_owned).collect()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn program() -> String {
    env::var("SERF").unwrap_or_else(|_| "serf".to_owned())
}

/// A Rust member that answers queries with its name, and collects events.
pub(crate) struct Member {
    pub(crate) serf: Serf,
    events: JoinHandle<()>,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Member {
    pub(crate) async fn start(config: Config) -> Self {
        Self::of(Serf::bind("127.0.0.1:0", config).await.unwrap())
    }

    pub(crate) fn of(serf: Serf) -> Self {
        let subscription = serf.subscribe();
        Self::subscribed(serf, subscription)
    }

    pub(crate) fn subscribed(serf: Serf, mut subscription: Subscription) -> Self {
        let member = serf.clone();
        let seen = Arc::<Mutex<Vec<String>>>::default();
        let collected = Arc::clone(&seen);
        let events = tokio::spawn(async move {
            while let Some(event) = subscription.next().await {
                match event {
                    Event::User(event) => {
                        let text = String::from_utf8(event.payload.to_vec()).unwrap();
                        collected.lock().unwrap().push(text);
                    }
                    Event::Query(query) => {
                        let name = member.memberlist().name().to_owned();
                        member.respond(&query, name).unwrap();
                    }
                    _ => {}
                }
            }
        });
        Self { serf, events, seen }
    }

    pub(crate) fn events(&self) -> Vec<String> {
        self.seen.lock().unwrap().clone()
    }

    pub(crate) fn status(&self, name: &str) -> Option<Status> {
        let members = self.serf.members();
        members.into_iter().find(|member| member.name == name).map(|member| member.status)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.events.abort();
    }
}

pub(crate) async fn wait(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < BOUND, "in time: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

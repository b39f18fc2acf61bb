//! Starts two nodes, joins them by a host name, and uses what the enabled feature adds.

use std::error::Error;

use memberlist::memory::MemoryNetwork;
use memberlist::{Config, Memberlist};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = MemoryNetwork::new(1);
    let a = Memberlist::start(network.bind("127.0.0.1:7946".parse()?)?, config("a")?).await?;
    let b = Memberlist::start(network.bind("127.0.0.1:7947".parse()?)?, config("b")?).await?;
    b.join(["localhost:7946"]).await?;
    println!("{} members", b.member_count());
    a.shutdown().await;
    b.shutdown().await;
    #[cfg(feature = "net")]
    {
        use memberlist::{AnyTransport, TransportConfig};

        let bind = |kind: &str| {
            AnyTransport::bind(&TransportConfig::new(kind.parse()?, ([127, 0, 0, 1], 0).into()))
        };
        assert!(bind("quic").unwrap_err().to_string().contains("cargo feature `quic`"));
        let transport = bind("net")?;
        let node = Memberlist::start(transport, config("net")?).await?;
        println!("{} over UDP and TCP", node.addr());
        node.shutdown().await;
    }
    #[cfg(any(feature = "quic", feature = "quic-aws-lc-rs"))]
    {
        use memberlist::quic::{QuicConfig, QuicTransport, TlsConfig};

        // There are no certificates: it is enough that this links.
        let tls = TlsConfig::from_pem_files("no.pem", "no.key", "no.ca");
        let bind = |tls| QuicTransport::bind(QuicConfig::new(([127, 0, 0, 1], 0).into(), tls));
        println!("over QUIC: {:?}", tls.map(|tls| bind(tls).map(drop)));
    }
    #[cfg(any(feature = "dev-certs", feature = "dev-certs-aws-lc-rs"))]
    println!("a CA: {}", memberlist::quic::TlsConfig::cluster_ca().is_ok());
    #[cfg(any(feature = "metrics", feature = "metrics-0-25"))]
    println!("{} metrics", memberlist::metrics::CATALOGUE.len());
    #[cfg(feature = "typed")]
    println!("a typed value: {:?}", memberlist::typed::bincode::encode(&("zone", 7)));
    #[cfg(feature = "serde")]
    println!("{}", serde_json::to_string(&config("a")?)?);
    Ok(())
}

fn config(name: &str) -> Result<Config, Box<dyn Error>> {
    #[allow(unused_mut, reason = "some features change it")]
    let mut config = Config::local(name);
    #[cfg(feature = "encryption")]
    {
        use memberlist::security::{Keyring, SecretKey};

        let key = SecretKey::from_base64("q1w2e3r4t5z6u7i8o9p0a1s2d3f4g5h6j7k8l9y0x1c=")?;
        config.encryption = Some(memberlist::Encryption::new(Keyring::new(key)));
    }
    Ok(config)
}

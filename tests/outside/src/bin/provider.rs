//! An application that uses rustls itself, beside the transports with TLS.
//!
//! | arguments | action |
//! |---|---|
//! | `own` | runs a node over QUIC, and a TLS client with rustls's default provider |
//! | `installed` | installs a provider, and checks that the library uses it |
//! | `serve KIND` | prints the address of a node, which runs until the standard input closes |
//! | `join PROGRAM` | joins the nodes of another build of this program, over TCP and over QUIC |

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use memberlist::tcp::TlsConfig;
use memberlist::{AnyTransport, Builder, Config, Memberlist, TransportConfig};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        #[cfg(feature = "own-rustls")]
        ["own"] => {
            let [a, b] = [start("a", "quic").await?, start("b", "quic").await?];
            b.join(a.addr()).await?;
            start_own_client()?;
            b.send_reliable("a", "hello").await?;
        }
        #[cfg(feature = "own-rustls")]
        ["installed"] => {
            let mut provider = rustls::crypto::aws_lc_rs::default_provider();
            provider.kx_groups = vec![rustls::crypto::aws_lc_rs::kx_group::SECP384R1];
            provider.install_default().map_err(|_| "a provider is installed already")?;
            assert_eq!(key_exchanges()?, ["secp384r1"]);
        }
        ["serve", kind] => {
            let node = start("server", kind).await?;
            println!("{}", node.addr());
            std::io::stdin().read_line(&mut String::new())?;
        }
        ["join", program] => {
            for kind in ["tcp", "quic"] {
                join(program, kind).await?;
            }
            println!("the first key exchange is {}", key_exchanges()?[0]);
        }
        _ => return Err("unknown arguments".into()),
    }
    Ok(())
}

/// Writes a ClientHello, as the application's HTTP client would.
#[cfg(feature = "own-rustls")]
fn start_own_client() -> Result<()> {
    #[allow(deprecated, reason = "many applications and libraries call it")]
    let builder = rustls::ClientConfig::builder();
    let config =
        builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
    let mut client = rustls::ClientConnection::new(config.into(), "localhost".try_into()?)?;
    assert!(client.write_tls(&mut Vec::new())? > 0);
    Ok(())
}

fn tls() -> Result<TlsConfig> {
    let file = |name| format!("{}/../../transport-tls/testdata/{name}", env!("CARGO_MANIFEST_DIR"));
    Ok(TlsConfig::from_pem_files(file("node.der"), file("node.key"), file("ca.pem"))?)
}

fn key_exchanges() -> Result<Vec<String>> {
    let groups = tls()?.client().crypto_provider().kx_groups.clone();
    Ok(groups.iter().map(|group| format!("{:?}", group.name())).collect())
}

async fn start(name: &str, kind: &str) -> Result<Memberlist<AnyTransport>> {
    let config = TransportConfig::new(kind.parse()?, "127.0.0.1:0".parse()?);
    let transport = AnyTransport::bind_with_tls(&config, tls()?)?;
    let (builder, mut messages) = Builder::new(Config::lan(name)).messages();
    tokio::spawn(async move { while messages.next().await.is_some() {} });
    Ok(builder.start(transport).await?)
}

async fn join(program: &str, kind: &str) -> Result<()> {
    let mut command = Command::new(program);
    command.args(["serve", kind]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut server = command.spawn()?;
    let mut addr = String::new();
    BufReader::new(server.stdout.take().ok_or("no output")?).read_line(&mut addr)?;
    let node = start("client", kind).await?;
    node.join([addr.trim()]).await?;
    node.send_reliable("server", "hello").await?;
    println!("{} members over {kind}", node.member_count());
    node.shutdown().await;
    // This closes the server's standard input.
    assert!(server.wait()?.success());
    Ok(())
}

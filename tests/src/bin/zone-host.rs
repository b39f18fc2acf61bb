//! A host with some members of a cluster, for tests in network namespaces.
//!
//! Arguments: the name of the host, its IP address, its zone (empty for none), a key (empty for
//! none), and the address of a seed (empty for none). The program reads one command for each line:
//!
//! - `wait N` waits until each node lists N live members.
//! - `load MS` lets a node change its meta every 1.5 s for that time. Two seconds later, the answer
//!   lists for each update of any host its number, the number of nodes here that have it, and the
//!   milliseconds until the last one had it.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::BufRead;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use memberlist::transport::lock;
use memberlist::{Config, Encryption, Event, Memberlist};
use tokio::time::{Instant, sleep, sleep_until};

const NODES: usize = 33;
const FIRST_PORT: usize = 7000;
/// The time between two updates of this host.
const SPACING: Duration = Duration::from_millis(1500);

/// For each update, the number of nodes that have it, and the milliseconds until the last one had
/// it.
type Delays = Arc<Mutex<BTreeMap<u64, (usize, f64)>>>;

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the meta of an update: its number and the time.
fn meta(number: u64) -> Vec<u8> {
    let mut meta = [number.to_le_bytes(), now().to_le_bytes()].concat();
    meta.resize(48, 7);
    meta
}

fn number_and_time(meta: &[u8]) -> Option<(u64, u64)> {
    let (number, rest) = meta.split_first_chunk()?;
    let time = rest.first_chunk()?;
    Some((u64::from_le_bytes(*number), u64::from_le_bytes(*time)))
}

async fn record(node: Memberlist, delays: Delays) {
    let mut events = node.subscribe();
    while let Some(event) = events.next().await {
        let Event::Updated(member) = event else { continue };
        let Some((number, time)) = number_and_time(&member.node.meta) else { continue };
        if member.id() != node.name() {
            let ms = now().saturating_sub(time) as f64 / 1000.0;
            let mut delays = lock(&delays);
            let known = delays.entry(number).or_default();
            *known = (known.0 + 1, known.1.max(ms));
        }
    }
}

#[allow(clippy::print_stdout, reason = "the test reads these lines")]
fn say(line: &str) {
    println!("{line}");
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [host, ip, zone, key, seed] = &args[..] else { return Err("expected 5 arguments".into()) };
    let delays = Delays::default();
    let mut nodes = Vec::new();
    for i in 0..NODES {
        let mut config = Config::lan(format!("{host}-{i}"));
        config.protocol.zone.clone_from(zone);
        config.insecure = key.is_empty();
        config.encryption = (!key.is_empty()).then(|| Encryption::from_base64(key)).transpose()?;
        let node = Memberlist::bind(format!("{ip}:{}", FIRST_PORT + i), config).await?;
        tokio::spawn(record(node.clone(), Arc::clone(&delays)));
        nodes.push(node);
    }
    let first = nodes[0].addr().to_string();
    let seed = if seed.is_empty() { &first } else { seed };
    for node in &nodes {
        if node.addr().to_string() != *seed {
            node.join(seed.as_str()).await?;
        }
    }
    say(&format!(r#"{{"event":"ready","name":"{host}","addr":"{first}"}}"#));
    let base = u64::from(host.bytes().last().unwrap_or_default()) << 32;
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        match line.split_once(' ') {
            Some(("wait", count)) => {
                for node in &nodes {
                    node.wait_for_members(count.parse()?, Duration::from_secs(60)).await?;
                }
                say(r#"{"event":"complete"}"#);
            }
            Some(("load", time)) => {
                let end = Instant::now() + Duration::from_millis(time.parse()?);
                for number in 0.. {
                    if Instant::now() >= end {
                        break;
                    }
                    let next = Instant::now() + SPACING;
                    nodes[number as usize * 7 % NODES].update_meta(meta(base + number)).await?;
                    sleep_until(next).await;
                }
                sleep(Duration::from_secs(2)).await;
                let delays = lock(&delays);
                let rows =
                    delays.iter().map(|(number, (count, ms))| format!("[{number},{count},{ms}]"));
                let rows = rows.collect::<Vec<_>>().join(",");
                say(&format!(r#"{{"event":"delays","of":[{rows}]}}"#));
            }
            _ => return Err(format!("unknown command {line:?}").into()),
        }
    }
    Ok(())
}

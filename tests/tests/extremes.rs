//! Each number and duration of the settings, at its extremes. A node works with it, or returns an
//! error at the start.
//!
//! This test has its own process, because it counts all panics of the process.

use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::MemoryNetwork;
use memberlist::quic::{QuicConfig, QuicTransport};
use memberlist::security::SecretKey;
use memberlist::{Builder, Config, Delegate, Encryption, Memberlist, StartError, Transport};
use memberlist_tests::cluster::addr;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const FOREVER: &str = "18446744073709551615s 999999999ns";
/// It fits into an `Instant` on Linux, but ten times as much doesn't fit into a `Duration`.
const ALMOST_FOREVER: &str = "4000000000000000000s";

/// Returns the JSON pointer of each number and duration in `value`, with its extremes.
fn extremes(pointer: &str, value: &Value) -> Vec<(String, Vec<Value>)> {
    let values = match value {
        Value::Object(fields) => {
            let of_field = |(name, field)| extremes(&format!("{pointer}/{name}"), field);
            return fields.iter().flat_map(of_field).collect();
        }
        Value::Array(items) => {
            let of_item = |(at, item)| extremes(&format!("{pointer}/{at}"), item);
            return items.iter().enumerate().flat_map(of_item).collect();
        }
        Value::Number(_) => json!([0, 1, 255, 1000, 65_507, u32::MAX, usize::MAX]),
        Value::String(text) if text.starts_with(char::is_numeric) => {
            json!(["0s", "1ns", "24h", ALMOST_FOREVER, FOREVER])
        }
        _ => return Vec::new(),
    };
    vec![(pointer.to_owned(), values.as_array().unwrap().clone())]
}

/// Returns a description and a config for each extreme that passes validation.
fn extreme_configs() -> Vec<(String, Config)> {
    let usual = json!(Config::lan("name"));
    let mut configs = Vec::new();
    for (pointer, values) in extremes("", &usual) {
        let mut valid = Vec::new();
        for value in values {
            let mut file = usual.clone();
            *file.pointer_mut(&pointer).unwrap() = value.clone();
            let field = pointer.split('/').rfind(|part| part.len() > 1).unwrap();
            match serde_json::from_value::<Config>(file) {
                Ok(config) => valid.push((format!("{pointer} = {value}"), config)),
                Err(error) => assert!(error.to_string().contains(field), "{pointer}: {error}"),
            }
        }
        // The two lowest and the two highest.
        while valid.len() > 4 {
            valid.remove(2);
        }
        configs.extend(valid);
    }
    assert!(configs.iter().any(|(_, it)| it.protocol.gossip_to_the_dead_time == Duration::MAX));
    configs
}

fn join_key() -> Encryption {
    Encryption::from_join_key(SecretKey::from_bytes(&[7; 32]).unwrap())
}

struct App;

impl Delegate for App {
    fn local_state(&self, _: bool) -> memberlist::Bytes {
        vec![1; 1000].into()
    }
}

/// Uses most of a node's API. The calls may fail, because some settings prevent them.
async fn use_node<T: Transport>(node: &Memberlist<T>) {
    let _ = timeout(SECOND, async {
        tokio::join!(
            node.set_state("key", "value"),
            node.send_reliable("n1", "hello"),
            node.broadcast("first"),
            node.broadcast("second"),
            node.update_meta("m"),
            node.ping("n1"),
            node.explain("n3"),
        )
    })
    .await;
    node.health().await.expect("the node still runs").to_string();
}

/// Runs a cluster through a leave, a late join, a crash, a restart and a partition. Each step
/// takes `pace`.
async fn live<T: Transport>(
    config: &Config,
    pace: Duration,
    bind: impl Fn(&MemoryNetwork, usize) -> T,
) -> Result<(), StartError> {
    let network = MemoryNetwork::new(1);
    let start = async |number: usize| {
        let mut config = config.clone();
        config.name = format!("n{number}");
        config.seeds = vec![addr(0).to_string()];
        if let Some(encryption) = &mut config.encryption {
            // A clone would share its keyring with the other nodes.
            encryption.keyring = join_key().keyring;
            config.protocol.zone = format!("z{}", number % 2);
        }
        let builder = Builder::new(config).delegate(App);
        builder.start(bind(&network, number)).await
    };
    let mut nodes: Vec<_> =
        join_all((0..6).map(start)).await.into_iter().collect::<Result<_, _>>()?;
    sleep(pace).await;
    use_node(&nodes[0]).await;

    let leaver = nodes.pop().unwrap();
    let _ = leaver.leave(pace).await;
    leaver.shutdown().await;
    nodes.push(start(6).await?);
    network.crash(addr(3));
    sleep(pace * 4).await;

    nodes[3] = start(3).await?;
    network.partition(&[addr(0)], &[1, 2, 3, 4, 6].map(addr));
    sleep(pace * 2).await;
    use_node(&nodes[0]).await;
    network.heal();
    sleep(pace * 2).await;
    join_all(nodes.iter().map(use_node)).await;
    Ok(())
}

/// The number of panics. A panic in a task of a node does not fail the test by itself.
static PANICS: AtomicU32 = AtomicU32::new(0);

#[allow(clippy::print_stderr, reason = "only a failed test shows it")]
fn assert_no_panic<T: Transport>(
    configs: Vec<(String, Config)>,
    bind: impl Fn(&MemoryNetwork, usize) -> T + Copy,
) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.fetch_add(1, Ordering::Relaxed);
            before(info);
        }));
    });

    for (setting, config) in configs {
        eprintln!("{setting}");
        // An interval of 1 ns keeps the node busy at every tick of the clock.
        let pace = if setting.contains("\"1ns") { SECOND / 10 } else { 5 * SECOND };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        if let Err(error) = runtime.block_on(live(&config, pace, bind)) {
            // Only these two also depend on the transport and the encryption.
            let is_size = |field| setting.contains(field) && error.to_string().contains(field);
            assert!(is_size("max_packet_bytes") || is_size("max_meta_bytes"), "{setting}: {error}");
        }
        assert_eq!(PANICS.load(Ordering::Relaxed), 0, "{setting} panics in a task");
    }
}

fn in_memory(network: &MemoryNetwork, number: usize) -> impl Transport + use<> {
    network.bind(addr(number)).unwrap()
}

#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn long_sweep_of_each_settings_extremes_works_or_is_an_error() {
    assert_no_panic(extreme_configs(), in_memory);
}

#[test]
#[ignore = "slow"]
fn every_protocol_setting_at_its_maximum_works_over_quic_with_zones() {
    let mut configs = extreme_configs();
    let maxima = [FOREVER.to_owned(), usize::MAX.to_string()];
    configs.retain(|(setting, _)| {
        setting.starts_with("/protocol") && maxima.iter().any(|max| setting.contains(max))
    });
    for (_, config) in &mut configs {
        config.encryption = Some(join_key());
    }
    assert_no_panic(configs, |network, number| {
        let host = in_memory(network, number);
        let process = host.memory_process().unwrap();
        QuicTransport::bind(QuicConfig::in_memory(host, process).unwrap()).unwrap()
    });
}

#[test]
fn a_key_schedule_works_at_its_extremes() {
    let mut configs = Vec::new();
    for (every, grace) in [
        (10 * SECOND, Duration::ZERO),
        (10 * SECOND, 320 * SECOND),
        (Duration::MAX, Duration::ZERO),
        (Duration::MAX, Duration::MAX),
    ] {
        let mut encryption = join_key();
        encryption.rotate_every = Some(every);
        encryption.grace_period = Some(grace);
        let mut config = Config::lan("name");
        config.encryption = Some(encryption);
        configs.push((format!("rotate every {every:?} with a grace of {grace:?}"), config));
    }
    assert_no_panic(configs, in_memory);
}

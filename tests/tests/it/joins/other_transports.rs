//! A node whose seed uses another transport.

use futures::future::join_all;
use memberlist::{Builder, Config};
use memberlist_tests::keys::encrypted;
use memberlist_tests::{Cluster, Setup, quick};

const SETUPS: [Setup; 5] =
    [Setup::Net, Setup::Tcp, Setup::TcpWithTls, Setup::Quic, Setup::QuicShowingCrashes];

fn is_quic(setup: Setup) -> bool {
    matches!(setup, Setup::Quic | Setup::QuicShowingCrashes)
}

fn labelled(mut config: Config) -> Config {
    config.label = "blue".into();
    config
}

async fn check_pairing(joiner: Setup, seed: Setup, config: fn(&str) -> Config) {
    let seed_node = Cluster::new(seed).start(Builder::new(config("seed"))).await;
    let node = Cluster::new(joiner).start(Builder::new(config("joiner"))).await;
    let error = node.join(seed_node.addr()).await.unwrap_err();
    if !is_quic(joiner) && !is_quic(seed) {
        assert!(error.rejection().is_some(), "{joiner:?} at {seed:?}: {error}");
    }

    let error = error.to_string();
    assert!(error.contains("another transport"), "{joiner:?} at {seed:?}: {error}");
    for wrong_advice in ["expects another label", "same label", "keyring", "accept_v0"] {
        assert!(!error.contains(wrong_advice), "{joiner:?} at {seed:?}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_error_of_a_join_names_another_transport() {
    let configs: [fn(&str) -> Config; 4] = [
        quick,
        |name| labelled(quick(name)),
        |name| encrypted(name, &[1]),
        |name| labelled(encrypted(name, &[1])),
    ];
    let mut pairings = Vec::new();
    for joiner in SETUPS {
        for seed in SETUPS {
            if joiner != seed && !(is_quic(joiner) && is_quic(seed)) {
                pairings.extend(configs.map(|config| check_pairing(joiner, seed, config)));
            }
        }
    }
    join_all(pairings).await;
}

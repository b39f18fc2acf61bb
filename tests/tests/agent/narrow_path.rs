//! Agents on a path that silently drops large packets.
//!
//! The test creates network namespaces. This needs root and `ip`, so it runs only with
//! `-- --ignored`.

use std::time::Instant;

use memberlist_tests::process::BOUND;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::namespaces::Namespaces;

const MESSAGES: usize = 50;
/// A broadcast of this size takes more than 1,280 bytes with all headers, and less than an Ethernet
/// frame holds.
const MESSAGE_BYTES: usize = 1251;

/// Two hosts. The link carries 1,280 bytes towards the second one: larger packets vanish, and no
/// ICMP message tells the sender.
fn narrow_path() -> Namespaces {
    let hosts = Namespaces::new(2);
    hosts.link((0, "v0"), (1, "v0"));
    for (host, addr, mtu) in [(0, "10.99.0.1/24", "1500"), (1, "10.99.0.2/24", "1280")] {
        hosts.ip(host, &["addr", "add", addr, "dev", "v0"]);
        hosts.ip(host, &["link", "set", "v0", "mtu", mtu, "up"]);
    }
    hosts
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn broadcasts_that_are_too_large_for_a_path_arrive() {
    let hosts = narrow_path();
    let mut a = hosts.start(0, "a", &["--bind", "10.99.0.1:7946"]);
    let mut b = hosts.start(1, "b", &["--bind", "10.99.0.2:7946", "--join", &a.addr]);
    b.event("joined");
    let mut rng = StdRng::seed_from_u64(1);
    // Random letters, which LZ4 does not compress.
    let mut text = || -> String {
        (0..MESSAGE_BYTES).map(|_| char::from(rng.random_range(b'a'..=b'z'))).collect()
    };
    let texts: Vec<_> = (0..MESSAGES).map(|_| text()).collect();
    for text in &texts {
        assert_eq!(a.ask(&format!("broadcast {text}"), "broadcast")["bytes"], MESSAGE_BYTES);
    }
    let deadline = Instant::now() + BOUND;
    let missing = texts.iter().filter(|text| {
        let is_it = |line: &Value| line["event"] == "message" && line["text"] == ***text;
        b.wait_until(deadline, is_it).is_err()
    });
    assert_eq!(missing.count(), 0, "of {MESSAGES} broadcasts are missing");
    let why = a.ask("explain b", "explain");
    assert!(why["text"].to_string().contains("packets above"), "{why}");
}

//! Wrong, old and unsaved keys.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use memberlist::{Builder, Config, Encryption};
use memberlist_tests::Cluster;
use memberlist_tests::keys::{fingerprint, key, keyring, keys};

use crate::scraper::{Clock, Scraper};

fn in_memory(n: u8) -> Option<Encryption> {
    Some(Encryption::new(keyring(&[n])))
}

fn in_file(path: &Path) -> Option<Encryption> {
    Some(Encryption::from_file(path, vec![key(1)]).unwrap())
}

/// Starts a node that retries its seed, which has key 1.
async fn joining_with(encryption: Option<Encryption>) -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined_with(&cluster, 2, |config| config.encryption = in_memory(1)).await;
    scraper.run(1).await;
    let mut config = Config::lan("joining");
    config.encryption = encryption;
    config.seeds = vec![nodes[0].addr().to_string()];
    let _joining = cluster.start(Builder::new(config)).await;
    scraper.run(12).await;
    scraper
}

pub(super) async fn a_joining_node_with_another_key_is_rejected() -> Scraper {
    joining_with(in_memory(2)).await
}

pub(super) async fn a_joining_node_without_a_key_is_rejected() -> Scraper {
    joining_with(None).await
}

pub(super) async fn a_broken_keyring_file_is_a_failed_reload() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keys.json");
    let cluster = Cluster::in_memory(1);
    scraper.joined_with(&cluster, 1, |config| config.encryption = in_file(&path)).await;
    scraper.run(1).await;
    fs::write(&path, "[broken").unwrap();
    scraper.run(6).await;
    scraper
}

pub(super) async fn a_rotation_without_a_keyring_file_is_unsaved() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined_with(&cluster, 2, |config| config.encryption = in_memory(1)).await;
    scraper.run(1).await;
    keys(&nodes[0]).rotate_to(key(2)).await.unwrap();
    scraper.run(6).await;
    scraper
}

/// Starts a node with a keyring file that was last changed 100 days ago. `n` processes have the
/// node's name.
async fn with_old_key(n: usize) -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keys.json");
    let change = |config: &mut Config| {
        config.encryption = in_file(&path);
        let changed_at = SystemTime::now() - Duration::from_secs(100 * 86_400);
        File::options().write(true).open(&path).unwrap().set_modified(changed_at).unwrap();
    };
    for _ in 0..n {
        scraper.joined_with(&Cluster::in_memory(1), 1, change).await;
    }
    scraper.run(2).await;
    scraper
}

pub(super) async fn a_key_of_100_days_is_old() -> Scraper {
    with_old_key(1).await
}

pub(super) async fn a_key_is_old_while_two_processes_have_one_name() -> Scraper {
    with_old_key(2).await
}

pub(super) async fn a_key_with_half_of_its_messages_is_worn_out() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keys.json");
    let history = format!("primary {} 60 {}\n", fingerprint(1), (1_u64 << 31) + 1);
    fs::write(directory.path().join("keys.json.history"), history).unwrap();
    scraper
        .joined_with(&Cluster::in_memory(1), 1, |config| config.encryption = in_file(&path))
        .await;
    scraper.run(2).await;
    scraper
}

/// The second member has no keyring file.
pub(super) async fn a_rotation_that_a_member_blocks_is_overdue() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let directory = tempfile::tempdir().unwrap();
    let mut scheduled = in_file(&directory.path().join("keys.json"));
    scheduled.as_mut().unwrap().rotate_every = Some(Duration::from_secs(60));
    let change = |config: &mut Config| {
        config.encryption =
            if config.name.ends_with('0') { scheduled.clone() } else { in_memory(1) };
    };
    scraper.joined_with(&Cluster::in_memory(1), 2, change).await;
    scraper.run(18).await;
    scraper
}

pub(super) async fn a_member_with_another_join_key_is_reported_within_a_minute() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let change = |config: &mut Config| config.encryption = Some(Encryption::from_join_key(key(1)));
    let nodes = scraper.joined_with(&cluster, 3, change).await;
    keys(&nodes[0]).rotate().await.unwrap();
    keys(&nodes[2]).set_join_keys(key(2), []).unwrap();
    scraper.run(1).await;
    scraper
}

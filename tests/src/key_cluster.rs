//! A cluster in virtual time whose members have keyring files, and can stop and return.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use memberlist::memory::{MemoryNetwork, MemoryTransport};
use memberlist::security::{Fingerprint, KeyringFile, SecretKey};
use memberlist::{Builder, Config, Encryption, Keys, Memberlist, Messages};
use tokio::time::{Instant, sleep};

use crate::keys::key;
use crate::wait::describe;

/// A node of a [`KeyCluster`].
pub type Node = Memberlist<MemoryTransport>;

/// Members `n000`, `n001` and so on. The first two are the seeds, and a missing keyring file is created with key 1.
pub struct KeyCluster {
    /// The network of all members.
    pub network: MemoryNetwork,
    /// The running members, by number.
    pub nodes: std::collections::BTreeMap<usize, Node>,
    directory: tempfile::TempDir,
    configure: Box<dyn Fn(&mut Config)>,
}

impl KeyCluster {
    /// Creates a cluster without members. `configure` changes the settings of each one.
    pub fn new(seed: u64, configure: impl Fn(&mut Config) + 'static) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let network = MemoryNetwork::new(seed);
        Self { network, nodes: Default::default(), directory, configure: Box::new(configure) }
    }

    /// Starts this number of members, and waits until they list each other.
    pub async fn with_members(mut self, members: usize) -> Self {
        for i in 0..members {
            self.start(i).await;
        }
        self.until_whole().await;
        self
    }

    /// Returns the name of a member.
    pub fn name(i: usize) -> String {
        format!("n{i:03}")
    }

    /// Returns the address of a member.
    pub fn addr(i: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, (i / 250) as u8, (i % 250 + 1) as u8], 7946))
    }

    /// Returns the path of a member's keyring file.
    pub fn file(&self, i: usize) -> PathBuf {
        self.directory.path().join(Self::name(i))
    }

    /// Starts a member with its files, and returns its messages.
    pub async fn start(&mut self, i: usize) -> Messages {
        let mut config = Config::lan(Self::name(i));
        config.seeds = [0, 1].map(|seed| Self::addr(seed).to_string()).into();
        config.encryption = Some(Encryption::from_file(self.file(i), vec![key(1)]).unwrap());
        (self.configure)(&mut config);
        let (builder, messages) = Builder::new(config).messages();
        self.nodes
            .insert(i, builder.start(self.network.bind(Self::addr(i)).unwrap()).await.unwrap());
        messages
    }

    /// Stops a member without a leave.
    pub async fn crash(&mut self, i: usize) {
        self.nodes.remove(&i).unwrap().shutdown().await;
    }

    /// Stops a member after a leave.
    pub async fn stop(&mut self, i: usize) {
        self.nodes[&i].leave(Duration::from_secs(30)).await.unwrap();
        self.crash(i).await;
    }

    /// Returns the handle for the keys at a member.
    pub fn keys(&self, i: usize) -> Keys<'_, MemoryTransport> {
        self.nodes[&i].keys().unwrap()
    }

    /// Returns the keys of a member, the primary first.
    pub fn held(&self, i: usize) -> Vec<Fingerprint> {
        self.keys(i).local().iter().map(|info| info.fingerprint).collect()
    }

    /// Returns the keys in a member's keyring file.
    pub fn stored(&self, i: usize) -> Vec<Fingerprint> {
        KeyringFile::load(self.file(i)).unwrap().keys.iter().map(SecretKey::fingerprint).collect()
    }

    /// Returns whether all running members have exactly these keys.
    pub fn all_hold(&self, keys: &[Fingerprint]) -> bool {
        self.nodes.keys().all(|i| self.held(*i) == keys)
    }

    /// Waits until the running members list each other, and no further ones.
    pub async fn until_whole(&self) {
        let count = self.nodes.len();
        let is_whole =
            |node: &Node| node.member_count() == count && node.alive_members().len() == count;
        self.until("the cluster is whole", 180, || self.nodes.values().all(is_whole)).await;
    }

    /// Waits for a condition, and panics after this number of seconds.
    pub async fn until(&self, what: &str, seconds: u64, mut holds: impl FnMut() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while !holds() {
            if Instant::now() > deadline {
                let states: Vec<_> = self
                    .nodes
                    .keys()
                    .map(|i| (i, self.held(*i), self.keys(*i).status().overdue))
                    .collect();
                panic!(
                    "not within {seconds} s: {what}\n{states:?}{}",
                    describe(&self.nodes.values().collect::<Vec<_>>())
                );
            }
            sleep(Duration::from_millis(250)).await;
        }
    }
}

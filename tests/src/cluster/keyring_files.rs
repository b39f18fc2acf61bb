//! Members in virtual time that have keyring files, and can stop and return.

use std::path::PathBuf;
use std::time::Duration;

use memberlist::security::{Fingerprint, KeyringFile, SecretKey};
use memberlist::{Builder, Config, Encryption, Keys, Messages};
use tokio::time::{Instant, sleep};

use super::{Cluster, TestNode, addr};
use crate::keys::{held, key, keys};
use crate::transport::TestTransport;
use crate::wait::describe;

/// The directory of the keyring files, and the settings with which a member starts or returns.
pub(super) struct KeyringFiles {
    directory: tempfile::TempDir,
    configure: Box<dyn Fn(&mut Config) + Send + Sync>,
}

fn name(i: usize) -> String {
    format!("n{i:03}")
}

impl Cluster {
    /// Prepares the cluster for the members `n000`, `n001` and so on. `configure` changes the
    /// settings of each member.
    ///
    /// The first two members are the seeds. A missing keyring file is created with key 1.
    pub fn with_keyring_files(
        mut self,
        configure: impl Fn(&mut Config) + Send + Sync + 'static,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        self.keyring_files = Some(KeyringFiles { directory, configure: Box::new(configure) });
        self
    }

    fn keyring_files(&self) -> &KeyringFiles {
        self.keyring_files.as_ref().expect("call `with_keyring_files` first")
    }

    /// Starts this number of members, and waits until they list each other.
    pub async fn with_members(mut self, members: usize) -> Self {
        for i in 0..members {
            self.start_member(i).await;
        }
        self.until_whole().await;
        self
    }

    /// Returns the path of a member's keyring file.
    pub fn keyring_file(&self, i: usize) -> PathBuf {
        self.keyring_files().directory.path().join(name(i))
    }

    /// Starts a member with its files, and returns its messages.
    pub async fn start_member(&mut self, i: usize) -> Messages {
        let mut config = Config::lan(name(i));
        config.seeds = [0, 1].map(|seed| addr(seed).to_string()).into();
        config.encryption =
            Some(Encryption::from_file(self.keyring_file(i), vec![key(1)]).unwrap());
        (self.keyring_files().configure)(&mut config);
        let (builder, messages) = Builder::new(config).messages();
        let node = self.start_at(addr(i), builder).await;
        self.members.insert(i, node);
        messages
    }

    /// Stops a member without a leave.
    pub async fn crash(&mut self, i: usize) {
        self.members.remove(&i).unwrap().shutdown().await;
    }

    /// Stops a member after a leave.
    pub async fn stop(&mut self, i: usize) {
        self.members[&i].leave(Duration::from_secs(30)).await.unwrap();
        self.crash(i).await;
    }

    /// Starts a member while another one leaves, and waits for neither.
    pub async fn replace(&mut self, old: usize, new: usize) {
        let leaving = self.members.remove(&old).unwrap();
        tokio::spawn(async move {
            leaving.leave(Duration::from_secs(30)).await.unwrap();
            leaving.shutdown().await;
        });
        self.start_member(new).await;
    }

    /// Returns the handle for the keys at a member.
    pub fn keys(&self, i: usize) -> Keys<'_, TestTransport> {
        keys(&self.members[&i])
    }

    /// Returns the keys of a member, the primary first.
    pub fn held(&self, i: usize) -> Vec<Fingerprint> {
        held(&self.members[&i])
    }

    /// Returns the primary key of a member.
    pub fn primary(&self, i: usize) -> Fingerprint {
        self.held(i)[0]
    }

    /// Returns the keys in a member's keyring file.
    pub fn stored(&self, i: usize) -> Vec<Fingerprint> {
        KeyringFile::load(self.keyring_file(i))
            .unwrap()
            .keys
            .iter()
            .map(SecretKey::fingerprint)
            .collect()
    }

    /// Returns whether all running members have exactly these keys.
    pub fn all_hold(&self, keys: &[Fingerprint]) -> bool {
        self.members.keys().all(|i| self.held(*i) == keys)
    }

    /// Waits until the running members list each other, and no further ones.
    pub async fn until_whole(&self) {
        let count = self.members.len();
        let is_whole =
            |node: &TestNode| node.member_count() == count && node.alive_members().len() == count;
        self.until("the cluster is whole", 180, || self.members.values().all(is_whole)).await;
    }

    /// Waits for a condition, and panics after this number of seconds.
    pub async fn until(&self, what: &str, seconds: u64, mut holds: impl FnMut() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while !holds() {
            if Instant::now() > deadline {
                let states: Vec<_> = self
                    .members
                    .keys()
                    .map(|i| (i, self.held(*i), self.keys(*i).status().overdue))
                    .collect();
                panic!(
                    "not within {seconds} s: {what}\n{states:?}{}",
                    describe(&self.members.values().collect::<Vec<_>>())
                );
            }
            sleep(Duration::from_millis(250)).await;
        }
    }
}

//! A node of this library.

use std::net::SocketAddr;

use anyhow::Result;
use memberlist::net::NetTransport;
use memberlist::{Config, Memberlist, StateBatch};

use crate::node::{Entries, Identity, Node};
use crate::run::Library;

/// A node over UDP and TCP, with LAN settings.
#[derive(Clone)]
pub struct OurNode {
    node: Memberlist<NetTransport>,
    name: String,
}

impl Node for OurNode {
    type Id = String;

    fn id(member: &Identity) -> String {
        member.name.clone()
    }

    async fn start(_: Library, own: Identity, seed: SocketAddr) -> Result<Self> {
        let transport = NetTransport::bind_addr(own.address)?;
        let node = Memberlist::start(transport, Config::lan(own.name.as_str())).await?;
        if seed != own.address {
            node.join([seed.to_string()]).await?;
        }
        Ok(Self { node, name: own.name })
    }

    async fn write(&self, entries: Entries) -> Result<u64> {
        let batch = entries
            .into_iter()
            .fold(StateBatch::new(), |batch, (key, value)| batch.set(key, value));
        self.node.update_state(batch).await?;
        Ok(self.version(&self.name))
    }

    fn live_count(&self) -> usize {
        self.node.member_count()
    }

    fn version(&self, owner: &String) -> u64 {
        self.node.member_state(owner).version()
    }

    fn has_versions(&self, versions: &[(String, u64)]) -> bool {
        versions.iter().all(|(owner, least)| self.version(owner) >= *least)
    }

    fn first_difference(&self, versions: &[(String, u64)], maps: &[Entries]) -> Option<usize> {
        versions.iter().zip(maps).position(|((owner, _), entries)| {
            let expected = entries.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
            self.node.member_state(owner).iter().ne(expected)
        })
    }
}

//! The owner of a key among the ready members, by rendezvous hashing.

use std::hash::Hasher;

use memberlist_protocol::{Member, NodeId};
use memberlist_transport::Transport;
use siphasher::sip::SipHasher13;

use crate::handle::Memberlist;

/// Returns the claim of a member to a key. It must never change, since several releases can share a cluster.
fn weight(member: &NodeId, key: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(&[member.len() as u8]);
    hasher.write(member.as_bytes());
    hasher.write(key);
    hasher.finish()
}

impl<T: Transport> Memberlist<T> {
    /// Returns the owner of a key, among the live members whose [state](Self::member_state) has the key `flag`.
    ///
    /// Keys are divided evenly, by rendezvous hashing. If a member joins or goes, only its own keys get another owner. Nodes
    /// with the same members and flags compute the same owner, on all platforms and in all releases. Suspects keep their
    /// keys. Returns `None` if no member has the flag.
    ///
    /// Each call computes one hash for each member. [The manual](crate::guide::applications#a-sharded-service) has an example.
    pub fn owner_of(&self, key: impl AsRef<[u8]>, flag: &str) -> Option<Member> {
        let members = self.known_members();
        let mut owner: Option<(u64, &Member)> = None;
        for member in members.iter().filter(|member| member.state.is_live()) {
            let weight = weight(member.id(), key.as_ref());
            // The state is behind a lock, so it is read only for the few members that would win.
            if owner.is_none_or(|(highest, _)| weight > highest)
                && self.member_state(member.id()).contains_key(flag)
            {
                owner = Some((weight, member));
            }
        }
        owner.map(|(_, member)| member.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value comes from another implementation of SipHash-1-3, with a key of zeros.
    #[test]
    fn the_weight_never_changes() {
        assert_eq!(weight(&"db".parse().unwrap(), b"user/7"), 0xd32b_6717_1ea4_ea0b);
    }
}

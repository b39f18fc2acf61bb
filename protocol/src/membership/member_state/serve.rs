//! The answer to a pull. Any member can answer for any map, so an owner does not serve the whole cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{MAX_ENTRIES, MAX_RETIRED};
use crate::error::ExchangeError;
use crate::field_error::BodyError;
use crate::membership::Membership;
use crate::node::Peer;
use crate::stats::DropReason;
use crate::wire::member_state::{self, Delta, Head, Pull};

/// An answer gets no further map once it has this many bytes. So no pull occupies a node for long.
const ANSWER_BYTES: usize = 1 << 20;
/// The period of [`MAX_WORK`].
pub(super) const PERIOD: Duration = Duration::from_secs(1);
/// The bytes that a node serves in one period. Further pulls are rejected.
const MAX_WORK: u32 = 64 << 20;
/// The bytes that each pull counts beside its request and its answer.
const WORK_PER_PULL: usize = 64 << 10;

impl Membership {
    /// Answers a request with [`topics::MEMBER_STATE`](crate::wire::topics::MEMBER_STATE).
    ///
    /// # Errors
    /// Fails if the request is malformed or for another node, or if this node has left or serves too many pulls. Send the
    /// error to the peer.
    pub fn serve_member_state(
        &mut self,
        peer: &Peer,
        body: &[u8],
        now: Instant,
    ) -> Result<Bytes, ExchangeError> {
        let refused = |message: &str| ExchangeError::Refused {
            peer: peer.clone(),
            message: message.to_owned(),
        };
        if !self.replicates_maps() {
            return Err(refused("this node shares no member state"));
        }
        if !self.maps.served.allows(MAX_WORK, now) {
            self.count_drop(DropReason::TooManyPulls);
            return Err(refused("too many pulls of member state at this node; retry later"));
        }
        if Pull::read(body).is_ok_and(|(pull, _)| pull.delivers) && !self.is_at_a_members(peer) {
            self.count_drop(DropReason::NotAMember);
            return Err(refused("only members may deliver member state"));
        }
        let answer = self.answer_pull(body, now);
        self.maps.served.add(WORK_PER_PULL + body.len());
        match answer {
            Ok(Some(answer)) => {
                self.maps.served.add(answer.len());
                Ok(answer.into())
            }
            Ok(None) => {
                self.count_drop(DropReason::WrongNode);
                Err(refused(&format!("this is {}, not the requested member", self.local.id())))
            }
            Err(error) => {
                self.count_drop(error.reason());
                Err(refused(&error.to_string()))
            }
        }
    }

    /// Returns `None` if the pull is for another node.
    fn answer_pull(&mut self, body: &[u8], now: Instant) -> Result<Option<Vec<u8>>, BodyError> {
        let (pull, rest) = Pull::read(body)?;
        if !self.is_self(pull.server) {
            return Ok(None);
        }
        if pull.delivers {
            member_state::read_deltas(rest, MAX_ENTRIES).try_for_each(|delta| delta.map(drop))?;
            self.apply_deltas(rest, now, |_, _| {});
            return Ok(Some(vec![member_state::answer_flags(false)]));
        }
        let store = &self.maps.store;
        let listed = self.listed_versions(member_state::read_heads(rest))?;
        // Changes of maps that the client has come first, since it may have no room for further maps.
        let known =
            listed.iter().filter_map(|(member, since)| Some((*member, store.get(member)?, *since)));
        let others = store
            .iter()
            .filter(|(member, _)| pull.wants_all && !listed.contains_key(member.as_str()));
        let all = known.chain(others.map(|(member, copy)| (member.as_str(), copy, 0)));
        let mut out = vec![member_state::answer_flags(false)];
        for (member, copy, since) in all.filter(|(_, copy, since)| copy.state.version() > *since) {
            if out.len() >= ANSWER_BYTES {
                out[0] = member_state::answer_flags(true);
                break;
            }
            Delta::write((member, copy.run), copy.state.changes_since(since), usize::MAX, &mut out);
        }
        Ok(Some(out))
    }

    /// Returns the client's versions of those maps that this node has in the same run.
    fn listed_versions<'a>(
        &self,
        heads: impl Iterator<Item = Result<Head<'a>, BodyError>>,
    ) -> Result<BTreeMap<&'a str, u64>, BodyError> {
        let max_heads = self.config.max_members.saturating_mul(2).saturating_add(MAX_RETIRED);
        let mut listed = BTreeMap::new();
        for head in heads.take(max_heads) {
            let Head { member, run, version } = head?;
            if self.maps.store.get(member).is_some_and(|copy| copy.run == run) {
                listed.insert(member, version);
            }
        }
        Ok(listed)
    }
}

//! Chooses how broadcasts travel from this node.

use crate::membership::Membership;
use crate::wire::WireFormat;

/// How this node sends `Unique` and `Named` broadcasts.
///
/// The first route whose condition holds applies, so each one can rely on more than those before
/// it. Other broadcasts are never logged, and travel as on the `Unlogged` route at best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Route {
    /// Gossip is off or the broadcast budget is 0. Broadcasts only use the space that updates leave
    /// in other packets.
    Piggyback,
    /// The wire format isn't native, so members can get a broadcast without its number. Broadcasts
    /// go out in [rounds](super::rounds), and are [repeated](super::repeats).
    Unlogged,
    /// A live member can't [pull](super::pulls). The others log broadcasts, but they are still
    /// repeated, and must fit a packet.
    PartlyLogged,
    /// Our pulls keep failing, or the mesh is in its first join burst. Broadcasts may exceed a
    /// packet, but small ones are still repeated.
    Repeated,
    /// A live member doesn't forward along trees, or we don't [trust](Membership::trusts_trees)
    /// them. Catch-up recovers losses, so each broadcast gets just one round.
    Round,
    /// Our broadcasts follow our tree, in [fragments](super::fragments) if necessary. Those that
    /// follow another origin's tree only go to our children. On the other routes with rounds,
    /// they get a round as well.
    Tree,
}

impl Route {
    pub(crate) fn has_rounds(self) -> bool {
        self > Self::Piggyback
    }

    /// Returns whether every live member pulls the broadcasts that it misses.
    pub(crate) fn all_pull(self) -> bool {
        self > Self::PartlyLogged
    }
}

impl Membership {
    pub(crate) fn route(&self) -> Route {
        if !self.config.gossips() || self.config.user_broadcast_bytes_per_second == 0 {
            Route::Piggyback
        } else if self.config.wire_format != WireFormat::Native {
            Route::Unlogged
        } else if self.members.lacking.catch_up > 0 {
            Route::PartlyLogged
        } else if self.user.pulls.failures >= 2 || self.topology.is_forming(self.members.live()) {
            // If streams are blocked for us, they probably are for other members too.
            Route::Repeated
        } else if self.members.lacking.trees > 0 || !self.trusts_trees() {
            Route::Round
        } else {
            Route::Tree
        }
    }
}

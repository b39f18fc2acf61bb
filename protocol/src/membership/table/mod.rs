//! The member table, and the rules by which updates change it.
//!
//! [`Members`](members::Members) owns the records, their indexes and their digest, and the facts
//! about names that have no record. Invariant: a name has a record or a tombstone, never both, and
//! the indexes, the counts and the digest always match the records.
//!
//! | module | content |
//! |---|---|
//! | `members`, `zones`, `digest` | the records, the live members of each zone, and the view digest |
//! | `transition` | the rules for alive and dead messages |
//! | `suspicion`, `verify` | the timeout of a suspicion, and this node's own pings before a death |
//! | `stale` | suspicions and deaths from the other side of a healed partition |
//! | `extension` | extensions of records that were lost on the way |
//! | `reap`, `tombstones` | the removal of dead and left members, and what remains of them |
//! | `early_leaves` | leave messages about members that this node has never listed |

pub(crate) mod digest;
mod early_leaves;
pub(crate) mod extension;
pub(crate) mod members;
pub(super) mod reap;
pub(crate) mod stale;
pub(crate) mod suspicion;
pub(crate) mod tombstones;
pub(crate) mod transition;
mod verify;
pub(crate) mod zones;

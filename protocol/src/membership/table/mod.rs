//! The member table, and the rules by which updates change it.
//!
//! [`Members`](members::Members) owns the records, their indexes and their digest, and what we know
//! about names that have no record. Invariant: a name has a record or a tombstone, never both, and
//! the indexes, the counts and the digest always match the records.
//!
//! | module | content |
//! |---|---|
//! | `members`, `zones`, `digest` | the records, the live members of each zone, and the view digest |
//! | `transition` | the rules for alive and dead messages |
//! | `suspicion`, `verify` | suspicion timeouts, and this node's own pings before a death |
//! | `stale` | suspicions and deaths from the other side of a healed partition |
//! | `extension` | recovering stripped record extensions |
//! | `reap`, `tombstones` | removing dead and left members, and remembering them |
//! | `unlisted_leaves` | leave messages about members that this node has never listed |

pub(crate) mod digest;
pub(crate) mod extension;
pub(crate) mod members;
pub(super) mod reap;
pub(crate) mod stale;
pub(crate) mod suspicion;
pub(crate) mod tombstones;
pub(crate) mod transition;
mod unlisted_leaves;
mod verify;
pub(crate) mod zones;

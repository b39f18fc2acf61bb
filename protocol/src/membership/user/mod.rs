//! User broadcasts.

pub(crate) mod cross_zone;
pub(crate) mod queue;
pub(crate) mod receive;
pub(crate) mod rounds;
pub(crate) mod seen;

//! The settings of name lookups.

use std::net::SocketAddr;
use std::time::Duration;

/// The settings for resolving the host names of seeds.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Dns {
    /// The name servers to query, over UDP and TCP. Default: those of the system.
    ///
    /// A server gets a query only if the ones before it fail or are slow. With the default, the system's resolver is
    /// asked if these servers return no address for a seed.
    pub servers: Vec<SocketAddr>,
    /// The time limit of one lookup. Default: 10 s.
    ///
    /// A service needs several lookups: one for its SRV records, then one for the targets of each priority. A call of
    /// the system's resolver is a further lookup.
    pub timeout: Duration,
}

impl Default for Dns {
    fn default() -> Self {
        Self { servers: Vec::new(), timeout: Duration::from_secs(10) }
    }
}

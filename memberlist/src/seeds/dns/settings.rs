//! DNS configuration.

use std::net::SocketAddr;
use std::time::Duration;

/// Configuration for resolving seed host names.
///
/// A node tries three sources:
///
/// 1. It looks for the name in `/etc/hosts`.
/// 2. It queries the name servers from `/etc/resolv.conf` in order. The next server is queried only
///    if a server reports an error or stays silent, or after half the timeout. If a server answers
///    that the name does not exist, the later servers don't count. If a later server gives that
///    answer, the node still waits for the earlier ones, so that a public fallback server cannot
///    hide an internal name.
/// 3. If this gave no address, it asks the system's resolver, which may have more names, for
///    example through mDNS or a VPN.
///
/// Both files are reread for each lookup, so changes apply immediately. Setting
/// [`servers`](Self::servers) overrides the servers in step 2, disables the search list and skips
/// step 3.
///
/// Step 2 applies `search`, `domain` and `ndots` as glibc does, and uses the first name that has
/// records. If every server ignores or refuses a suffix, the remaining suffixes are skipped, but
/// the name is still tried as given. A name with a final dot gets no suffix. On Windows, the
/// primary DNS suffix comes before the search list. `LOCALDOMAIN` and `RES_OPTIONS` only affect
/// step 3.
///
/// Unlike glibc, the node skips a server while one of its queries has been unanswered or failing
/// for 1 s (by default, with two servers). Otherwise it only gives up on a server just before the
/// lookup would time out, so each suffix can cost up to that second. Once a server is skipped, the
/// next one's records can win, possibly under a later suffix. If a server returns an error for only
/// one IP version, the node combines addresses from two servers. So write a seed in full if it
/// exists under several suffixes, and set `servers` if the host's servers disagree about it.
///
/// IPv4 and IPv6 addresses need separate queries, and some networks never answer one of them. Once
/// the node has an address, it therefore waits only 500 ms for the other answers, or as long as the
/// first answer took if that is longer. An IPv6 address that arrives meanwhile for an earlier
/// suffix takes precedence. After NXDOMAIN, that suffix only gets 50 ms. If a server returns one IP
/// version and ignores the other, the next server doesn't fill the gap, because its addresses might
/// belong to another cluster. Its IPv6 addresses only count if no suffix yields an IPv4 address.
///
/// An unanswered query holds up to three sockets. A lookup runs one query per host, server and IP
/// version, and all of a node's lookups share 16 more for retries and later suffixes.
///
/// Each SRV record names a target host and a port. The node contacts the targets with the lowest
/// priority value, and the others only if none of these answers. Among targets of one priority, a
/// higher weight tends to come first. The target `.` means that the service is not offered.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Dns {
    /// The name servers to query, over UDP and TCP. Default: those of the system.
    ///
    /// A server gets a query only if the ones before it fail or are slow. With the default, the
    /// system's resolver is asked if these servers return no address for a seed.
    pub servers: Vec<SocketAddr>,
    /// The time limit of one lookup. Default: 10 s.
    ///
    /// A service needs several lookups: one for its SRV records, then one for the targets of each
    /// priority. A call of the system's resolver is a further lookup.
    pub timeout: Duration,
}

impl Default for Dns {
    fn default() -> Self {
        Self { servers: Vec::new(), timeout: Duration::from_secs(10) }
    }
}

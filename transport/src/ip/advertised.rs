//! Keeps the advertised address current as the machine's addresses change.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::advertise::{Choice, Past, Reach, choose_now, fixed_addr, not_in_network};
use super::interfaces::interfaces;
use super::watch::InterfaceWatch;
use super::{IpNet, Local};

/// After we return to a former address, how long members get to reach it before we may switch back.
const RETURN_GRACE: Duration = Duration::from_secs(20);

/// The address that a transport advertises, chosen by the rules of
/// [`advertise_addr`](super::advertise_addr).
///
/// If the address was picked from the machine's interfaces, [`renew`](Self::renew) picks again.
/// Each choice is logged with its reason.
///
/// A node checks the machine's addresses when Linux reports a change, before each join, and every
/// 30 s. It keeps its advertised address while the machine has it and members reach it, even if a
/// better kind of address appears. It changes the address in these cases:
///
/// - The machine has lost the address.
/// - No member has pinged the node for ten probe intervals, and the interface has no carrier.
/// - No member has pinged the node for that time, and its former address is available again. The
///   node then returns to that address.
/// - The node has no members, and the machine gets an address of a preferred kind.
///
/// Go nodes report an address change as a leave followed by a join.
#[derive(Debug)]
pub struct AdvertisedAddr {
    bound: Local,
    network: Option<IpNet>,
    /// Whether the address was configured explicitly, for example because the node is behind NAT.
    is_given: bool,
    state: RwLock<State>,
    watch: InterfaceWatch,
}

#[derive(Clone, Copy, Debug)]
struct State {
    addr: SocketAddr,
    /// Whether the address belongs to one of this machine's interfaces, which it doesn't behind
    /// NAT.
    is_local: bool,
    former: Option<IpAddr>,
    is_reached: Option<bool>,
    /// When we switched to `addr`, if that was a return to a former address.
    returned_at: Option<Instant>,
}

impl AdvertisedAddr {
    /// Chooses the address for a transport whose first socket is `bound`.
    ///
    /// # Errors
    /// Fails if the network interfaces can't be listed.
    pub fn new(wanted: Option<SocketAddr>, bound: Local) -> io::Result<Self> {
        Self::in_network(wanted, None, bound)
    }

    /// Like [`new`](Self::new), but chooses only addresses in `network`, unless `wanted` is given.
    /// If `network` is one of the machine's addresses with its prefix, that address is chosen.
    ///
    /// # Errors
    /// Also fails if the socket has no address in that network.
    pub fn in_network(
        wanted: Option<SocketAddr>,
        network: Option<IpNet>,
        bound: Local,
    ) -> io::Result<Self> {
        let addr = match (fixed_addr(wanted, bound), network) {
            (Some(addr), Some(network)) if wanted.is_none() && !network.contains(&addr.ip()) => {
                return Err(not_in_network(network, bound, "bind a wildcard such as 0.0.0.0"));
            }
            (Some(addr), _) => addr,
            (None, _) => {
                let choice = choose_now(bound, network, Past::default())?;
                let addr = SocketAddr::new(choice.ip, bound.addr.port());
                log(&choice, addr, None);
                addr
            }
        };

        let watch = InterfaceWatch::default();
        let is_local = wanted.is_none() || has_address(addr.ip());
        let state = RwLock::new(State {
            addr,
            is_local,
            former: None,
            is_reached: None,
            returned_at: None,
        });
        Ok(Self { bound, network, is_given: wanted.is_some(), state, watch })
    }

    /// Returns the current address.
    pub fn get(&self) -> SocketAddr {
        self.read().addr
    }

    /// Returns the current IP address if packets can be sent from it.
    pub fn source_ip(&self) -> Option<IpAddr> {
        let state = self.read();
        state.is_local.then(|| state.addr.ip())
    }

    /// Records whether members can reach the current address, for the next [`renew`](Self::renew).
    pub fn set_reached(&self, is_reached: Option<bool>) {
        let mut state = self.write();
        state.is_reached = is_reached;
        // Once a return has worked, forget the other address, or every partition would flip the
        // node back to it.
        if is_reached != Some(false) && state.returned_at.is_some() {
            state.returned_at = None;
            state.former = None;
        }
    }

    fn read(&self) -> State {
        *self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Re-evaluates the address, unless the config fixes it, and returns the result.
    ///
    /// - The current address is kept as long as the machine has it and members can reach it.
    /// - If none can, the node reverts to its former address as soon as that interface has a
    ///   carrier. Without a former address, it keeps the current one while its interface has a
    ///   carrier.
    /// - A node without members takes the best kind of address, and prefers the former one, then
    ///   the current one.
    ///
    /// # Errors
    /// Fails if the machine has lost the bound address or has none in the chosen network, or if its
    /// interfaces can't be listed.
    pub fn renew(&self) -> io::Result<SocketAddr> {
        let State { addr: current, former, is_reached, returned_at, .. } = self.read();
        // After a return, give members time to reach us, or we would switch straight back.
        let is_in_grace = returned_at.is_some_and(|at| at.elapsed() < RETURN_GRACE);
        let former = if is_in_grace { None } else { former };

        if self.is_given {
            // The address is fixed, but whether we can send from it may have changed.
            self.write().is_local = has_address(current.ip());
            return Ok(current);
        }
        // A socket bound to a specific address can't switch to another.
        if !self.bound.addr.ip().is_unspecified() {
            return self.check_bound();
        }

        let past = Past { current: Some(current.ip()), former, is_reached };
        let choice = choose_now(self.bound, self.network, past)?;
        let addr = SocketAddr::new(choice.ip, self.bound.addr.port());
        if addr != current {
            let returned_at = (former == Some(choice.ip)).then(Instant::now);
            *self.write() = State {
                addr,
                is_local: true,
                former: Some(current.ip()),
                is_reached: None,
                returned_at,
            };
            log(&choice, addr, Some(current));
        }
        Ok(addr)
    }

    fn check_bound(&self) -> io::Result<SocketAddr> {
        let addr = self.bound.addr;
        // All of 127.0.0.0/8 works, even though the OS only lists one address.
        if addr.ip().is_loopback() || interfaces()?.iter().any(|known| known.ip == addr.ip()) {
            return Ok(addr);
        }
        let message = format!("no interface of this machine has the bound address {}", addr.ip());
        Err(io::Error::new(io::ErrorKind::AddrNotAvailable, message))
    }

    /// Waits until this machine's addresses change. This method is cancel safe.
    ///
    /// This method never returns if the advertised address does not depend on the machine's
    /// addresses, or if the system does not report changes.
    pub async fn interfaces_changed(&self) {
        if self.is_given || self.bound.addr.ip().is_loopback() {
            std::future::pending().await
        } else {
            self.watch.changed().await
        }
    }
}

/// Returns `false` if the interfaces can't be listed, which leaves the OS to pick our source
/// address.
fn has_address(ip: IpAddr) -> bool {
    interfaces().is_ok_and(|all| all.iter().any(|interface| interface.ip == ip))
}

fn log(choice: &Choice, addr: SocketAddr, before: Option<SocketAddr>) {
    let interface = choice.interface.as_deref().unwrap_or_default();
    match (before, choice.reach) {
        (_, Reach::Local | Reach::Loopback) => {
            warn!(target: "memberlist", %addr, interface, reason = %choice,
                "advertising an address that other hosts cannot reach; it will be replaced when \
                 this machine gets a reachable one");
        }
        (None, _) => {
            info!(target: "memberlist", %addr, interface, reason = %choice,
                "advertising an address of this machine");
        }
        (Some(before), _) => {
            warn!(target: "memberlist", %addr, interface, reason = %choice, %before,
                "this machine's addresses have changed; advertising a new one");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertised(wanted: Option<&str>, bound: &str) -> AdvertisedAddr {
        let bound = Local { addr: bound.parse().unwrap(), dual_stack: false };
        AdvertisedAddr::new(wanted.map(|addr| addr.parse().unwrap()), bound).unwrap()
    }

    #[test]
    fn an_address_from_the_settings_stays() {
        for (wanted, bound) in [(Some("203.0.113.9:1"), "0.0.0.0:7946"), (None, "127.0.0.5:7946")] {
            let advertised = advertised(wanted, bound);
            assert_eq!(advertised.renew().unwrap(), advertised.get());
        }
    }

    #[test]
    fn a_network_limits_the_choice() {
        let choose = |network: &str, bound: &str| {
            let bound = Local { addr: bound.parse().unwrap(), dual_stack: false };
            let advertised = AdvertisedAddr::in_network(None, network.parse().ok(), bound);
            advertised.and_then(|it| it.renew()).map_or_else(|e| e.to_string(), |it| it.to_string())
        };
        assert_eq!(choose("127.0.0.0/8", "0.0.0.0:7"), "127.0.0.1:7");
        assert_eq!(choose("127.0.0.0/8", "127.0.0.5:7"), "127.0.0.5:7");
        for (network, bound, advice) in [
            ("203.0.113.0/24", "0.0.0.0:7", "127.0.0.1"),
            ("::1/128", "0.0.0.0:7", "this host has"),
            ("203.0.113.0/24", "127.0.0.1:7", "bind a wildcard"),
        ] {
            let error = choose(network, bound);
            assert!(error.contains(network) && error.contains(advice), "{error}");
        }
    }

    #[test]
    fn renewal_fails_if_the_machine_lost_the_bound_address() {
        let error = advertised(None, "203.0.113.9:7946").renew().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
    }

    #[test]
    fn a_return_is_final_once_members_reach_the_address() {
        let advertised = advertised(None, "0.0.0.0:7946");
        let home = advertised.get();
        let elsewhere: SocketAddr = "203.0.113.9:7946".parse().unwrap();
        let state = State { addr: elsewhere, former: Some(home.ip()), ..advertised.read() };
        *advertised.write() = state;
        assert_eq!(advertised.renew().unwrap(), home);
        advertised.set_reached(Some(false));
        assert_eq!(advertised.read().former, Some(elsewhere.ip()));
        advertised.set_reached(Some(true));
        assert_eq!(advertised.read().former, None);
    }

    #[test]
    fn renewal_replaces_an_address_that_the_machine_lacks() {
        let advertised = advertised(None, "0.0.0.0:7946");
        let addr = advertised.get();
        assert_eq!(advertised.renew().unwrap(), addr);
        advertised.write().addr = "203.0.113.9:7946".parse().unwrap();
        assert_eq!(advertised.renew().unwrap(), addr);
    }
}

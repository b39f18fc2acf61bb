//! Resolves host names with the resolver of the operating system.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use crate::seeds::detached;
use crate::seeds::in_flight::InFlight;
use crate::seeds::target::{Target, Weighted};

#[derive(Default)]
pub(crate) struct System {
    lookups: InFlight<String, Result<Vec<SocketAddr>, String>>,
}

impl System {
    pub(crate) async fn addresses(&self, target: &Target) -> Result<Vec<Weighted>, String> {
        let found = self.look_up(&target.host, |host| Ok((host, 0).to_socket_addrs()?.collect()));
        let with_port = |mut addr: SocketAddr| {
            addr.set_port(target.port);
            (addr, target.weight)
        };
        Ok(found.await?.into_iter().map(with_port).collect())
    }

    async fn look_up(
        &self,
        host: &str,
        call: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> Result<Vec<SocketAddr>, String> {
        let host = host.to_owned();
        let mut slot = self.lookups.slot(host.clone()).await;
        if let Some(shared) = &*slot {
            return shared.clone();
        }
        // The thread holds the slot, because it keeps running if this future is dropped.
        let fill = move || slot.insert(call(&host).map_err(|error| error.to_string())).clone();
        detached::run(fill).await.map_err(|error| error.to_string())?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_running_lookup_is_shared_even_if_its_caller_is_gone() {
        let system = System::default();
        let addrs = |port| vec![SocketAddr::from(([10, 0, 0, 1], port))];
        let (release, released) = mpsc::channel();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let slow = move |_: &str| {
            started.send(()).unwrap();
            released.recv().unwrap();
            Ok(addrs(1))
        };
        tokio::select! {
            _ = system.look_up("a", slow) => panic!("the lookup ended early"),
            _ = has_started => {}
        }

        let mut second = Box::pin(system.look_up("a", move |_| Ok(addrs(2))));
        assert_eq!(second.as_mut().now_or_never(), None);
        assert_eq!(system.look_up("b", move |_| Ok(addrs(3))).await, Ok(addrs(3)));
        release.send(()).unwrap();
        assert_eq!(second.await, Ok(addrs(1)));

        assert_eq!(system.look_up("a", move |_| Ok(addrs(4))).await, Ok(addrs(4)));
    }
}

//! Starts a member's node, pool and driver task.

use std::net::ToSocketAddrs;
use std::sync::Arc;

use memberlist::net::{BindError, NetTransport};
use memberlist::{Builder, Transport};
use rand::rngs::{StdRng, SysRng};
use rand::seq::IteratorRandom;
use rand::{SeedableRng, TryRng};

use crate::config::Config;
use crate::delegate::{Hooks, Shared};
use crate::driver::drive;
use crate::error::StartError;
use crate::handle::{Inner, Serf};
use crate::pool::Pool;
use crate::snapshot::{Snapshot, SnapshotFile};
use crate::subscription::Subscription;
use crate::tags;

/// How many snapshot members a restarted node rejoins through. Each costs a push/pull.
const MAX_REJOINED: usize = 16;

impl Serf {
    /// Starts a member that listens on `addr` over UDP and TCP.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start), and if the address cannot be used.
    pub async fn bind(addr: impl ToSocketAddrs, config: Config) -> Result<Self, StartError> {
        let mut bound = Err(BindError::NoBindAddress);
        for addr in addr.to_socket_addrs().map_err(memberlist::StartError::BindAddress)? {
            bound = NetTransport::bind_addr(addr);
            if bound.is_ok() {
                break;
            }
        }
        Self::start(bound.map_err(memberlist::StartError::from)?, config).await
    }
}

impl<T: Transport> Serf<T> {
    /// Starts a member on `transport`, and rejoins any members in its snapshot.
    ///
    /// # Errors
    /// Fails if the config is invalid, or the snapshot can't be read or written. A full disk only
    /// logs a warning.
    pub async fn start(transport: T, config: Config) -> Result<Self, StartError> {
        let (serf, []) = Self::start_subscribed(transport, config).await?;
        Ok(serf)
    }

    /// Starts a member with `N` subscriptions already in place.
    ///
    /// A member contacts its seeds immediately, so subscribing after [`start`](Self::start) can
    /// miss the first events.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start).
    pub async fn start_subscribed<const N: usize>(
        transport: T,
        config: Config,
    ) -> Result<(Self, [Subscription; N]), StartError> {
        let snapshot = match &config.snapshot {
            Some(path) => Snapshot::open(path, config.rejoin_after_leave)
                .map_err(|error| StartError::of_snapshot(path, error))?,
            None => Snapshot::default(),
        };
        let mut settings = config.memberlist.clone();
        settings.meta = tags::encode(&config.tags);
        let name = settings.name.clone();
        let seed = match transport.memory_process() {
            // Invert the seed, so that the pool and the node get different random sequences.
            Some(process) => !process.seed(),
            None => SysRng.try_next_u64().map_err(StartError::Randomness)?,
        };
        let mut pool = Pool::new(name, transport.advertise_addr(), config.tags.clone(), seed);
        let is_restart = snapshot != Snapshot::default();
        if is_restart {
            pool.restore_clocks(snapshot.clocks);
        }
        let others = snapshot.alive.iter().filter(|(name, _)| **name != settings.name);
        let others = others.map(|(_, addr)| addr.to_string());
        let others = others.sample(&mut StdRng::seed_from_u64(seed), MAX_REJOINED);
        let is_continued = !others.is_empty();
        pool.old_events.at_first_join = config.ignore_old_events;
        pool.old_events.is_catching_up = is_continued;
        settings.seeds.extend(others);
        if !settings.seeds.is_empty() {
            pool.hold_events();
        }
        let shared = Arc::new(Shared::new(pool, &config, transport.assured_packet_bytes()));
        if is_restart {
            shared.keep_for_first_subscriber();
        }
        let subscriptions = [(); N].map(|()| Subscription::to(&shared));
        let hooks = Hooks(Arc::clone(&shared));
        let node = Builder::new(settings).delegate(hooks).start(transport).await?;
        let keyring = node.keys().map(|keys| keys.keyring());
        let snapshot_file = SnapshotFile { content: snapshot, ..SnapshotFile::default() }.into();
        let serf = Self { inner: Arc::new(Inner { node, shared, keyring, config, snapshot_file }) };
        serf.update_own_member();
        let shared = Arc::clone(&serf.inner.shared);
        let driving = drive(Arc::downgrade(&serf.inner), shared, is_continued);
        tokio::spawn(serf.inner.node.supervised("Serf's queries and snapshot", driving));
        Ok((serf, subscriptions))
    }
}

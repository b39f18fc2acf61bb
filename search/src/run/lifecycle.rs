//! Starts and stops processes.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use memberlist::{Builder, Transport};

use super::plant::RefuseJoiner;
use super::{application, daily};
use crate::check::{self, World};
use crate::scenario::{Ending, LEAVE_TIMEOUT, TransportKind};
use crate::world::app_state::AppState;
use crate::world::pool::ProcessTransport;
use crate::world::transport::{Metered, Metering};
use crate::world::{Plant, Process};

impl World {
    /// Starts a process. `earlier` is the stopped process whose disk it gets.
    pub(super) async fn start(
        self: &Rc<Self>,
        slot: usize,
        name: String,
        addr: SocketAddr,
        earlier: Option<&Process>,
    ) {
        let settings = &self.scenario.settings;
        let mut config = settings.config(slot, &name);
        if self.plant == Some(Plant::ShortSuspicion) {
            config.protocol.suspicion_min_members = 0;
        }
        config.encryption = settings.has_keys.then(|| self.encryption(slot, &name, earlier));
        let id = self.processes().len();
        let calls_join = settings.is_daily && id % 3 == 2;
        if settings.is_daily && slot < settings.seeds {
            self.move_seed(slot, addr);
        }
        if !calls_join {
            config.seeds = self.seed_list();
        }

        let transport = self.network.bind(addr).expect("the address is free");
        let memory_process = transport.memory_process().expect("the transport is in memory");
        let transport = Metered::new(transport, Metering::new(Arc::clone(&self.meter), settings));
        let transport = match settings.transport {
            TransportKind::Memory => ProcessTransport::Direct(transport),
            TransportKind::Pool => ProcessTransport::pooled(transport),
            TransportKind::Quic => ProcessTransport::quic(transport),
        };
        let (builder, requests) = Builder::new(config).requests();
        let (mut builder, messages) = builder.messages();
        let app_state = Arc::new(AppState::new(self.plant == Some(Plant::LostMerge)));
        if RefuseJoiner::is_for(self, slot) {
            builder = builder.delegate(RefuseJoiner);
        } else if self.scenario.first_partition().is_some() {
            builder = builder.shared_delegate(app_state.clone());
        }
        let node = builder.start(transport).await.expect("the settings are valid");
        let is_established =
            earlier.is_some_and(|it| it.is_established.get() && self.keeps_keys(it));
        let process = Rc::new(Process {
            id,
            slot,
            name,
            addr,
            run_id: node.local_member().and_then(|own| own.node.run_id()),
            started: self.now(),
            stopped: Cell::new(None),
            shutdown_at: Cell::new(None),
            exited_at: Cell::new(None),
            trouble: RefCell::default(),
            last_heavy_write: Cell::new(None),
            is_established: Cell::new(is_established),
            app_state,
            node: RefCell::new(Some(node.clone())),
            tasks: RefCell::default(),
            memory_process,
        });
        self.log(format_args!("{process} starts in slot {slot}"));
        self.add(&process);
        if settings.is_daily {
            daily::start(self, &process, node.clone(), calls_join);
        }
        application::start(self, &process, node, messages, requests);
    }

    /// Gives all running processes the new address of a seed.
    fn move_seed(&self, slot: usize, addr: SocketAddr) {
        if self.seeds.borrow()[slot] == addr {
            return;
        }
        self.seeds.borrow_mut()[slot] = addr;
        for node in self.running().iter().filter_map(|process| process.node()) {
            node.set_seeds(self.seed_list()).expect("the seeds are valid");
        }
    }

    /// Ends a running process, and waits until its address is free.
    pub(super) async fn stop(&self, process: &Process, how: Ending) {
        let Some(node) = process.node() else { return };
        process.stopped.set(Some((self.now(), how)));
        self.log(format_args!("{process} {how}"));
        if how == Ending::Leave {
            let left = node.leave(LEAVE_TIMEOUT).await;
            self.log(format_args!("{process} has left: {left:?}"));
            match left {
                Ok(()) => self.checks.broadcasts.note_leave(self, process, node.member_count()),
                Err(error) => check::daily::note_failed_leave(self, process, &error),
            }

            // The shutdown closes the connections while the network still carries the process's
            // packets.
            process.shutdown_at.set(Some(self.now()));
            if self.plant != Some(Plant::NoShutdown) {
                node.shutdown().await;
            }
            process.exited_at.set(Some(self.now()));
        }
        match how {
            _ if self.plant == Some(Plant::Survival) && how == Ending::Crash => return,
            Ending::Leave | Ending::Crash => self.network.crash(process.addr),
            Ending::Vanish => self.network.vanish(process.addr),
        }
        process.node.take();
        drop(process.tasks.take());
        node.shutdown().await;
    }
}

//! Chooses the stream for each request of this node.
//!
//! One stream to a member carries any number of waiting requests. Only bytes that queue up add *extra* streams, since
//! the window of one stream limits its rate on a long path.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use memberlist_protocol::{Peer, RunId};
use memberlist_transport::{Transport, lock};
use tokio::task::JoinSet;

use super::client::ClientStream;
use super::entry::{Opening, PIECE_BYTES};
use crate::exchange::Shared;
use crate::exchange::request::{Call, Failure};

/// The number of streams to one member from which no extra stream is opened. With the 32 lanes, this leaves a quarter
/// of a QUIC connection's streams for the protocol.
const MAX_STREAMS: usize = 16;
/// The unsent bytes on each stream from which an extra stream is opened.
const MIN_BACKLOG_BYTES: usize = PIECE_BYTES;

/// A member's process. After a restart, the streams to the former one may be lost without an error.
type Process = (Peer, Option<RunId>);

/// The multiplexed streams of this node to all members.
#[derive(Default)]
pub(crate) struct RequestStreams(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    streams: HashMap<Process, Vec<Arc<ClientStream>>>,
    tasks: JoinSet<()>,
}

impl RequestStreams {
    /// Makes one attempt of a call. `may_add_extra` is false for a repetition, since the server rejects extra streams
    /// first.
    pub(in crate::exchange::request) async fn attempt<T: Transport>(
        &self,
        transport: &Arc<T>,
        shared: &Arc<Shared>,
        call: &Call,
        may_add_extra: bool,
    ) -> Result<Bytes, Failure> {
        let ticket = {
            let state = &mut *lock(&self.0);
            let process = (call.peer.clone(), call.run);
            let streams = state.streams.entry(process.clone()).or_default();
            let own_addr = transport.advertise_addr();
            let usable = streams
                .iter()
                .filter_map(|stream| Some((stream.backlog(&shared.context, own_addr)?, stream)));
            let best = usable.min_by_key(|(backlog, _)| *backlog);
            let wants_extra = may_add_extra
                && streams.len() < MAX_STREAMS
                && best.is_some_and(|(backlog, _)| backlog >= MIN_BACKLOG_BYTES);
            let mut spare = None;
            let is_extra = wants_extra && shared.context.reserve_descriptor(&mut spare);
            match best.filter(|_| !is_extra) {
                Some((_, stream)) => stream.add(call),
                None => {
                    let stream = ClientStream::new(call.peer.clone(), own_addr);
                    let ticket = stream.add(call);
                    streams.push(Arc::clone(&stream));
                    let from = shared.context.own.clone();
                    let opening = Opening { is_extra, from, to: call.to.clone() };
                    let transport = Arc::clone(transport);
                    let context = shared.context.clone();
                    let pool = Arc::downgrade(&self.0);
                    while state.tasks.try_join_next().is_some() {}
                    state.tasks.spawn(async move {
                        stream.run(&*transport, &context, opening, spare).await;
                        if let Some(pool) = pool.upgrade() {
                            lock(&pool).remove(&process, &stream);
                        }
                    });
                    ticket
                }
            }
        };
        ticket.result().await
    }

    /// Closes all streams.
    pub(crate) fn clear(&self) {
        *lock(&self.0) = State::default();
    }
}

impl State {
    fn remove(&mut self, process: &Process, stream: &Arc<ClientStream>) {
        let Some(streams) = self.streams.get_mut(process) else { return };
        streams.retain(|other| !Arc::ptr_eq(other, stream));
        if streams.is_empty() {
            self.streams.remove(process);
        }
    }
}

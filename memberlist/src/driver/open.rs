//! Opens the streams that the state machine requests. Each stream runs on its own task.

use std::sync::Arc;

use memberlist_protocol::{
    ExchangeError, OperationId, Peer, StreamRequest, StreamRequestKind, StreamResponse,
};
use memberlist_transport::Transport;
use tokio::sync::oneshot;
use tracing::{Instrument, debug_span};

use super::Driver;
use crate::command::{Command, join_cancelled};
use crate::exchange::app_state;
use crate::exchange::idle::watch;
use crate::handle::member_state;
use crate::stream::open::{catch_panic, check_process, push_pull, stream_ping, sync};

impl<T: Transport> Driver<T> {
    /// Opens an idle stream. Its task uses less memory than that of an exchange.
    fn open_watch(&mut self, id: OperationId, peer: Peer) {
        let sender = self.sender.clone();
        let (transport, context) = (Arc::clone(&self.transport), self.context.clone());
        let (stop, stopped) = oneshot::channel();
        self.watches.insert(id, stop);
        let task = async move {
            let result = watch(transport, context, peer, stopped).await;
            let response = result.unwrap_or_else(StreamResponse::Failed);
            if let Some(sender) = sender.upgrade() {
                // An error means that the node is shut down.
                let _ = sender.send(Command::StreamDone { id, response }.into()).await;
            }
        };
        self.streams.spawn(task.in_current_span());
    }

    pub(super) fn open_stream(&mut self, request: StreamRequest) {
        if request.kind == StreamRequestKind::Watch {
            return self.open_watch(request.id, request.to);
        }
        // The reference is weak, so that an exchange with a silent peer does not keep the node alive after its last
        // handle was dropped.
        let sender = self.sender.clone();
        let cancelled =
            self.waiting.running_joins.get(&request.id).map(|(running, _)| running.clone());
        let transport = Arc::clone(&self.transport);
        let context = self.context.clone();
        let (id, peer, dialect) = (request.id, request.to.clone(), request.dialect);
        let records = match request.kind {
            StreamRequestKind::PushPull { .. } => self.machine.local_state(),
            _ => Vec::new(),
        };
        let span = debug_span!("exchange", kind = kind_of(&request.kind), %peer);
        let task = async move {
            let exchange = async {
                match request.kind {
                    StreamRequestKind::PushPull { join } => {
                        push_pull(&*transport, &context, &peer, dialect, join, records).await
                    }
                    StreamRequestKind::Ping { sequence, timeout } => {
                        let source = transport.advertise_addr();
                        let to = (&peer, dialect);
                        stream_ping(&*transport, &context, to, sequence, source, timeout).await
                    }
                    StreamRequestKind::Sync { body } => {
                        sync(&*transport, &context, &peer, dialect, body).await
                    }
                    StreamRequestKind::MemberState { body } => {
                        member_state::pull(&*transport, &context, &peer, body).await
                    }
                    StreamRequestKind::Dial => {
                        check_process(&*transport, &peer, request.timeout).await
                    }
                    StreamRequestKind::UserState => {
                        app_state::exchange(&*transport, &context, &peer).await
                    }
                    _ => Err(ExchangeError::Cancelled),
                }
            };
            let exchange = catch_panic(exchange, |error| error.into_exchange_error(peer.clone()));
            let result = tokio::select! {
                biased;
                result = exchange => result,
                () = join_cancelled(cancelled) => Err(ExchangeError::Cancelled),
            };
            let response = result.unwrap_or_else(StreamResponse::Failed);
            if let Some(sender) = sender.upgrade() {
                // An error means that the node is shut down.
                let _ = sender.send(Command::StreamDone { id, response }.into()).await;
            }
        };
        // If the log level disables `span`, the task would lose the parent spans as well. So the task also gets the
        // current span.
        self.streams.spawn(task.instrument(span).in_current_span());
    }
}

/// Returns the name of the exchange for the log.
fn kind_of(request: &StreamRequestKind) -> &'static str {
    match request {
        StreamRequestKind::PushPull { join: true } => "join",
        StreamRequestKind::PushPull { join: false } => "push_pull",
        StreamRequestKind::Ping { .. } => "ping",
        StreamRequestKind::Sync { .. } => "sync",
        StreamRequestKind::UserState => "user_state",
        StreamRequestKind::MemberState { .. } => "member_state",
        StreamRequestKind::Dial => "crash_check",
        _ => "other",
    }
}

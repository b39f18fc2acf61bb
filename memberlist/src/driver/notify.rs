//! Calls the notifications of the delegate.
//!
//! Notifications may block, so they run on [other threads](crate::blocking). A blocked worker thread can delay the
//! sockets and timers of the whole runtime, even if other workers are idle. The other members would then suspect this
//! node. The calls are made one at a time, in order. They use a thread only while there are notifications.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use memberlist_transport::RateLimit;
use tokio::sync::mpsc;

use crate::blocking::ApplicationCalls;
use crate::delegate::Delegate;
use crate::events::subscription::NoticeStream;
use crate::events::{Notice, StateSource};
use crate::exchange::reliable::inbox::Delivery;
use crate::exchange::shared::Shared;
use crate::log::macros::error;

/// Calls the delegate for each message.
pub(crate) async fn notify_messages(
    mut messages: mpsc::Receiver<Box<Delivery>>,
    delegate: Arc<dyn Delegate>,
) {
    let panics = Arc::<RateLimit>::default();
    let calls = ApplicationCalls::new();
    while let Some(first) = messages.recv().await {
        let (delegate, panics) = (Arc::clone(&delegate), Arc::clone(&panics));
        let notifying = calls.run(move || {
            let mut next = Some(first);
            while let Some(delivery) = next {
                catch_panic(&panics, || delegate.notify_message(delivery.message));
                next = messages.try_recv().ok();
            }
            messages
        });
        // `None` means that the runtime is shutting down.
        let Some(back) = notifying.await else { return };
        messages = back;
    }
}

/// Drops all messages, because there is no delegate.
pub(crate) async fn drop_messages(mut messages: mpsc::Receiver<Box<Delivery>>) {
    while messages.recv().await.is_some() {}
}

/// Calls the delegate for everything except messages.
pub(crate) async fn notify_rest(
    mut notices: NoticeStream,
    delegate: Arc<dyn Delegate>,
    shared: Arc<Shared>,
) {
    let panics = Arc::<RateLimit>::default();
    let calls = ApplicationCalls::new();
    while let Some(first) = notices.next().await {
        let (delegate, shared) = (Arc::clone(&delegate), Arc::clone(&shared));
        let panics = Arc::clone(&panics);
        let notifying = calls.run(move || {
            let mut next = Some(first);
            while let Some(notice) = next {
                let whose = match &notice {
                    Notice::UserState { from, .. } => from.clone(),
                    _ => None,
                };
                if let (false, Some(peer)) =
                    (catch_panic(&panics, || notify(&*delegate, notice)), whose)
                {
                    shared.app_states.forget(&peer);
                }
                next = notices.try_next();
            }
            notices
        });
        let Some(back) = notifying.await else { return };
        notices = back;
    }
}

fn notify(delegate: &dyn Delegate, notice: Notice) {
    match notice {
        Notice::Event(event) => delegate.notify_event(&event),
        Notice::PingCompleted { node, rtt, payload } => {
            delegate.notify_ping_complete(&node, rtt, &payload);
        }
        Notice::UserState { state, source: StateSource::Seed, .. } => {
            delegate.merge_seed_state(state)
        }
        Notice::UserState { state, source, .. } => {
            delegate.merge_remote_state(state, source == StateSource::Joiner);
        }
        // The caller waits until the sender is dropped.
        Notice::Fence(sender) => drop(sender),
    }
}

/// Calls the delegate and catches a panic, so that later notifications are still delivered. Returns whether
/// the call succeeded.
fn catch_panic(panics: &RateLimit, call: impl FnOnce()) -> bool {
    let succeeded = catch_unwind(AssertUnwindSafe(call)).is_ok();
    if !succeeded {
        if let Some(more) = panics.allow() {
            error!(more, "the application's delegate panicked in a notification");
        }
    }
    succeeded
}

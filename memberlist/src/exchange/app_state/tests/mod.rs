use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_protocol::NodeId;
use memberlist_protocol::user_state::{Answer, Digest};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::MessageFrames;
use memberlist_transport::ReadWrite;
use memberlist_transport::memory::MemoryNetwork;
use tokio::io::duplex;

use super::*;
use crate::delegate::Delegate;
use crate::events::queue::{Capacity, OtherLimits};
use crate::events::subscription::NoticeStream;
use crate::events::{Notice, StateSource};

mod exchanges;
mod hostile;

/// An application with a state that the test can change.
#[derive(Clone, Default)]
struct App(Arc<Mutex<Bytes>>);

impl App {
    fn set(&self, state: impl Into<Bytes>) {
        *self.0.lock().unwrap() = state.into();
    }
}

impl Delegate for App {
    fn local_state(&self, join: bool) -> Bytes {
        assert!(!join);
        self.0.lock().unwrap().clone()
    }
}

/// One side of an exchange, without a node.
struct Side {
    shared: Arc<Shared>,
    app: App,
    notices: NoticeStream,
}

impl Side {
    fn new(name: &str, state: impl Into<Bytes>) -> Self {
        Self::with_room(name, state, 40 << 20)
    }

    fn with_room(name: &str, state: impl Into<Bytes>, user_state_bytes: usize) -> Self {
        let app = App::default();
        app.set(state);
        let shared = Arc::new(Shared::testing(name, app.clone()));
        let others = Some(OtherLimits { pings: 0, user_state_bytes });
        let mut notices = shared.hub.subscribe(Capacity { events: 8, others });
        // The first notification is a snapshot.
        notices.try_next().unwrap();
        Self { shared, app, notices }
    }

    fn settings(&mut self) -> &mut Shared {
        Arc::get_mut(&mut self.shared).unwrap()
    }

    /// Returns the states that the delegate received since the last call.
    fn merged(&mut self) -> Vec<Bytes> {
        let notices = std::iter::from_fn(|| self.notices.try_next());
        let state = |notice| match notice {
            Notice::UserState { state, source: StateSource::Member, .. } => state,
            other => panic!("{other:?}"),
        };
        notices.map(state).collect()
    }

    fn held(&self, name: &str) -> Option<Digest> {
        self.shared.app_states.held(&id(name))
    }

    /// Opens a channel from this side.
    fn dial<S: ReadWrite + 'static>(&self, stream: S) -> Channel {
        Channel::dialled(Box::new(stream), self.shared.context.clone(), Dialect::Native, None)
    }
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn peer(name: &str) -> Peer {
    Peer::named("10.0.0.1:7946".parse().unwrap(), id(name))
}

/// A peer without a verified name.
fn unverified() -> Peer {
    Peer::from("10.0.0.9:1234".parse::<SocketAddr>().unwrap())
}

fn request(body: impl Into<Bytes>) -> MessageFrames {
    MessageFrames::request(TOPIC, body.into())
}

/// Answers one request as a node does.
async fn answer<S>(stream: S, shared: Arc<Shared>, from: Peer) -> Result<(), ChannelError>
where
    S: ReadWrite + 'static,
{
    let mut channel = Channel::accepted(Box::new(stream), shared.context.clone());
    let StreamItem::Request { topic: TOPIC, body } = channel.receive().await? else { panic!() };
    let served = serve(&mut channel, &shared, &from, &body).await;
    if let Err(ChannelError::Content(error)) = &served {
        channel.refuse(&error.to_string()).await?;
        channel.finish_refused().await?;
    }
    served.map(drop)
}

/// A delegate that panics at every state.
struct Panics;

impl Delegate for Panics {
    fn merge_remote_state(&self, _: Bytes, _: bool) {
        std::panic::resume_unwind(Box::new("while merging a state"));
    }
}

#[tokio::test]
async fn a_state_is_sent_again_after_the_delegate_panicked() {
    let Side { shared, notices, .. } = Side::new("a", "");
    let states = &shared.app_states;
    let (peer, state) = (id("b"), Bytes::from_static(b"state"));
    let digest = Digest::of(&state).unwrap();
    assert!(states.merge(&peer, digest, state));
    assert_eq!(states.held(&peer), Some(digest));
    tokio::spawn(crate::driver::notify::notify_rest(
        notices,
        Arc::new(Panics),
        Arc::clone(&shared),
    ));
    let forgotten = async {
        while states.held(&peer).is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), forgotten).await.expect("the digest is removed");
}

#[tokio::test]
async fn a_state_of_a_push_pull_counts_as_merged() {
    let mut b = Side::new("b", "of b");
    let shared = Arc::clone(&b.shared);
    let states = &shared.app_states;
    let pushed = |state: &'static str| {
        let state = Bytes::from_static(state.as_bytes());
        states.merge_pushed(Some(id("a")), state, StateSource::Member).unwrap()
    };
    let (earlier, last) = (pushed("of a, earlier"), pushed("of a"));
    assert_eq!(b.held("a"), None, "the digest is not computed yet");
    states.remember(last);
    // The digest of an older state is ignored.
    states.remember(earlier);
    assert_eq!(b.held("a"), Digest::of(b"of a"));
    assert_eq!(b.merged().len(), 2);
    assert!(states.merge(&id("a"), Digest::of(b"of a").unwrap(), "of a".into()));
    assert!(b.merged().is_empty(), "an unchanged state is not merged again");
    // The state of a join is not remembered, so it is sent once more.
    assert!(states.merge_pushed(Some(id("a")), "of a".into(), StateSource::Joiner).is_none());
    assert_eq!(b.held("a"), None);
    b.notices.try_next().unwrap();
    // A state without a sender, and a state without room.
    let mut full = Side::with_room("b", "", USER_STATE_ROOM);
    let shared = Arc::clone(&full.shared);
    let states = &shared.app_states;
    assert!(states.merge_pushed(None, "whose?".into(), StateSource::Member).is_none());
    assert!(states.merge_pushed(Some(id("a")), "of a".into(), StateSource::Member).is_none());
    assert_eq!((full.held("a"), full.merged()), (None, vec![Bytes::from("whose?")]));
}

/// Room for one short state.
const USER_STATE_ROOM: usize = 200;

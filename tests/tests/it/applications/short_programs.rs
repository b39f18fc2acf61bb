//! Short programs, as a new user writes them.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use memberlist::{
    Builder, Bytes, Config, Delegate, Encryption, Event, Memberlist, StartError, WaitError,
};
use memberlist_tests::cluster::{any_port, with_reader};

const BOUND: Duration = Duration::from_secs(60);

async fn node(name: &str) -> Memberlist {
    Memberlist::bind(any_port(), Config::local(name)).await.unwrap()
}

#[tokio::test]
async fn addresses_that_cannot_be_bound_are_errors() {
    let bind = |addr: String| Memberlist::bind(addr, Config::local("b"));
    let invalid = bind("127.0.0.1".to_owned()).await;
    assert!(matches!(invalid, Err(StartError::BindAddress(_))), "{invalid:?}");
    let a = node("a").await;
    let taken = bind(a.addr().to_string()).await;
    assert!(matches!(taken, Err(StartError::Bind(_))), "{taken:?}");
}

#[tokio::test]
async fn seeds_can_be_addresses_or_texts() {
    let (seed, node) = (node("seed").await, node("node").await);
    let addr: SocketAddr = seed.addr();
    let text = addr.to_string();
    let all = [
        node.join(addr).await,
        node.join(&addr).await,
        node.join([addr]).await,
        node.join(&[addr][..]).await,
        node.join(text.as_str()).await,
        node.join(&text).await,
        node.join(text.clone()).await,
        node.join([text.as_str()]).await,
        node.join(vec![text.clone()]).await,
        node.join(&vec![text]).await,
    ];
    for results in all {
        assert!(results.unwrap()[0].is_joined());
    }
}

#[tokio::test]
async fn members_can_be_awaited_and_watched() {
    let a = node("a").await;
    let b: Memberlist = with_reader(Config::local("b")).bind(any_port()).await.unwrap();
    let short = Duration::from_millis(10);
    let too_few = a.wait_for_members(2, short).await;
    assert_eq!(too_few, Err(WaitError::TooFew { found: 1, wanted: 2, waited: short }));

    let mut watch = a.watch_members();
    assert_eq!(watch.changed().await.unwrap().len(), 1);
    b.join(a.addr()).await.unwrap();
    a.wait_for_members(2, BOUND).await.unwrap();
    let members = watch.changed().await.unwrap();
    assert!(members[1].id() == b.name() && b.name() == members[1].id());
    assert_eq!(watch.current(), members);
    a.send_reliable(members[1].id(), "hello").await.unwrap();

    b.shutdown().await;
    // The member may be suspect first.
    while watch.next().await.unwrap().len() > 1 {}
    a.shutdown().await;
    assert_eq!(watch.changed().await, None);
    assert!(matches!(a.wait_for_members(2, BOUND).await, Err(WaitError::Closed(_))));
}

#[tokio::test]
async fn events_and_messages_are_streams() {
    let (builder, messages) = Builder::new(Config::local("a")).messages();
    let a: Memberlist = builder.bind(any_port()).await.unwrap();
    let b = node("b").await;
    let joined = a.subscribe().filter_map(async |event| match event {
        Event::Joined(member) => Some(member.id().to_string()),
        _ => None,
    });
    let joined = std::pin::pin!(joined);
    let first = async { joined.into_future().await.0 };
    let join = async {
        tokio::task::yield_now().await;
        b.join(a.addr()).await.unwrap();
    };
    let (first, ()) = tokio::join!(first, join);
    assert_eq!(first.as_deref(), Some("b"));
    b.send_reliable("a", "one").await.unwrap();
    b.send_reliable("a", "two").await.unwrap();
    let texts: Vec<_> = messages.take(2).map(|message| message.payload).collect().await;
    assert_eq!(texts, ["one", "two"]);
    assert_eq!(a.drops(), memberlist::Drops::default());
}

/// Has a state, and records the states that it receives.
#[derive(Clone)]
struct States(&'static str, Arc<Mutex<Vec<Bytes>>>);

impl Delegate for States {
    fn local_state(&self, _join: bool) -> Bytes {
        self.0.into()
    }

    fn merge_remote_state(&self, state: Bytes, _join: bool) {
        self.1.lock().unwrap().push(state);
    }
}

/// The own address may be among the seeds. An application that waits for the data of the cluster
/// must not get its own.
#[tokio::test]
async fn a_node_receives_no_state_of_its_own() {
    let states = States("of a", Arc::default());
    let own = Builder::new(Config::local("a")).delegate(states.clone());
    let a = own.bind(any_port()).await.unwrap();
    assert!(a.join(a.addr()).await.unwrap()[0].is_own());
    let other = Builder::new(Config::local("b")).delegate(States("of b", Arc::default()));
    let b = other.bind(any_port()).await.unwrap();
    b.join(a.addr()).await.unwrap();
    // States are delivered in order, so its own one would be the first.
    let received = async {
        while states.1.lock().unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(BOUND, received).await.unwrap();
    assert_eq!(states.1.lock().unwrap()[0], "of b");
}

#[tokio::test]
async fn a_node_can_be_encrypted_in_one_line() {
    let mut config = Config::local("a");
    config.encryption = Some(Encryption::from_base64("MDEyMzQ1Njc4OWFiY2RlZg==").unwrap());
    let a = Memberlist::bind(any_port(), config).await.unwrap();
    assert_eq!(a.keys().unwrap().local().len(), 1);
    let error = Encryption::from_base64("not a key").unwrap_err();
    assert!(!error.to_string().contains("not a key"), "{error}");
}

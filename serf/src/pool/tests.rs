//! Pools that exchange messages, without I/O.

use memberlist::protocol::{NodeId, Versions};

use tokio::sync::mpsc;

use super::answers::NewQuery;
use super::queries::{Answer, Filters};
use super::state::Sender;
use super::*;

fn addr(i: usize) -> SocketAddr {
    ([10, 0, 0, i as u8 + 1], 7946).into()
}

fn name(i: usize) -> String {
    format!("n{i}")
}

/// Some members that list each other.
struct Net {
    pools: Vec<Pool>,
    now: Instant,
}

impl Net {
    fn new(n: usize) -> Self {
        let tags = |i: usize| Tags::from([("role".to_owned(), format!("r{i}"))]);
        let pools = (0..n).map(|i| Pool::new(name(i), addr(i), tags(i), i as u64)).collect();
        let mut net = Self { pools, now: Instant::now() };
        for i in 0..n {
            (0..n).for_each(|of| net.set(i, of, NodeState::Alive));
            net.events(i);
        }
        net
    }

    /// Changes the state of a member in the member list of another one.
    fn set(&mut self, at: usize, of: usize, state: NodeState) {
        let versions = Versions::new((1, 5, 2), (2, 5, 4));
        let id = NodeId::new(&name(of)).unwrap();
        let node = Node::new(id, addr(of), crate::tags::encode(&Tags::new()), versions);
        self.pools[at].update_member(&node, state, self.now);
    }

    fn events(&mut self, i: usize) -> Vec<Event> {
        self.pools[i].take_events()
    }

    /// Delivers all messages until nothing is left.
    fn settle(&mut self) {
        loop {
            let mut sent = Vec::new();
            for from in 0..self.pools.len() {
                let gossip = self.pools[from].broadcasts(2, 10_000, 1);
                for to in (0..self.pools.len()).filter(|to| *to != from) {
                    sent.extend(gossip.iter().map(|message| (to, message.clone())));
                }
                for action in self.pools[from].take_actions() {
                    if let Action::Send { to, message } = action {
                        let to = (0..self.pools.len()).find(|i| addr(*i) == to).unwrap();
                        sent.push((to, message));
                    }
                }
            }
            if sent.is_empty() {
                return;
            }
            for (to, message) in sent {
                self.pools[to].receive(&message, self.now);
            }
        }
    }

    fn status(&self, at: usize, of: usize) -> Status {
        self.pools[at].members.get(&name(of)).unwrap().member.status
    }
}

#[test]
fn each_member_gets_an_event_once() {
    let mut net = Net::new(5);
    net.pools[0].send_event("deploy", "v7".into(), false, net.now);
    net.settle();
    for i in 0..5 {
        let events = net.events(i);
        let [Event::User(event)] = &events[..] else { panic!("{events:?}") };
        assert_eq!(
            (event.name.as_str(), &event.payload[..], event.time),
            ("deploy", &b"v7"[..], 1)
        );
    }
}

#[test]
fn a_member_refutes_a_removal_with_the_time_of_its_join() {
    let mut net = Net::new(3);
    let now = net.now;
    net.pools[1].announce_join(now);
    net.pools[0].force_leave("n1", false, now);
    net.settle();
    for at in 0..3 {
        assert_eq!(net.status(at, 1), Status::Alive, "at {at}");
    }
}

#[test]
fn queries_are_answered_by_the_selected_members() {
    let mut net = Net::new(5);
    let (sender, mut answers) = mpsc::channel(20);
    let tags = Tags::from([("role".to_owned(), "^r[123]$".to_owned())]);
    let filters = Filters { tags, ..Filters::default() };
    let query = NewQuery {
        name: "load",
        payload: Bytes::new(),
        filters: &filters,
        relay_factor: 1,
        wants_receipts: true,
        timeout: Duration::from_secs(1),
        max_bytes: 1024,
    };
    net.pools[0].start_query(query, sender, net.now).unwrap();
    net.settle();
    for i in 0..5 {
        for event in net.events(i) {
            let Event::Query(query) = event else { panic!("{event:?}") };
            net.pools[i].answer(&query, 0, name(i).into());
        }
    }
    net.settle();
    let mut received = Vec::new();
    while let Ok(answer) = answers.try_recv() {
        received.push(answer);
    }
    let receipts = received.iter().filter(|answer| matches!(answer, Answer::Receipt { .. }));
    assert_eq!((receipts.count(), received.len()), (3, 6), "{received:?}");
}

#[test]
fn a_member_that_announces_its_end_has_left_and_another_one_has_failed() {
    let mut net = Net::new(3);
    let now = net.now;
    net.pools[1].leave(now);
    net.settle();
    assert_eq!(net.status(0, 1), Status::Leaving);
    net.set(0, 1, NodeState::Left);
    net.set(0, 2, NodeState::Dead);
    assert_eq!((net.status(0, 1), net.status(0, 2)), (Status::Left, Status::Failed));
}

#[test]
fn a_live_member_refutes_its_removal() {
    let mut net = Net::new(3);
    let now = net.now;
    net.pools[0].force_leave("n2", true, now);
    net.settle();
    assert_eq!([0, 1, 2].map(|at| net.status(at, 2)), [Status::Alive; 3]);
}

#[test]
fn a_failed_member_can_be_removed() {
    let mut net = Net::new(3);
    for at in 0..2 {
        net.set(at, 2, NodeState::Dead);
    }
    let now = net.now;
    net.pools[0].force_leave("n2", false, now);
    net.pools[2].take_actions();
    for message in net.pools[0].broadcasts(2, 1000, 1) {
        net.pools[1].receive(&message, now);
    }
    assert_eq!(net.status(1, 2), Status::Left);
    net.pools[1].force_leave("n2", true, now);
    assert!(net.pools[1].members.get("n2").is_none());
}

#[test]
fn a_new_member_gets_earlier_events_with_the_state() {
    let mut net = Net::new(2);
    for text in ["one", "two"] {
        net.pools[0].send_event(text, Bytes::new(), false, net.now);
    }
    let (state, now) = (net.pools[0].local_state(), net.now);
    net.pools[1].merge_state(&state, Sender::Member, now);
    assert_eq!(net.events(1).len(), 2);
    let mut late = Pool::new(name(9), addr(9), Tags::new(), 9);
    late.old_events.at_first_join = true;
    late.merge_state(&state, Sender::Seed, now);
    assert_eq!(late.take_events(), []);
    assert_eq!(net.pools[1].local_state(), net.pools[1].local_state());
}

#[test]
fn malformed_messages_are_counted() {
    let mut net = Net::new(1);
    let now = net.now;
    for message in [&b""[..], b"\x0b\x80", b"\x02\x80", b"\x03\x81"] {
        net.pools[0].receive(&Bytes::copy_from_slice(message), now);
    }
    net.pools[0].merge_state(b"\x03\x80", Sender::Member, now);
    assert_eq!(net.pools[0].drops().malformed, 5);
}

#[test]
fn a_query_without_a_valid_address_is_counted_and_not_delivered() {
    for (ip, port, is_valid) in
        [(&[10, 0, 0, 2][..], 1, true), (&[10, 0, 0, 2], 0, false), (&[10], 1, false)]
    {
        let mut net = Net::new(1);
        let query = wire::Query { addr: ip.into(), port, time: 1, ..wire::Query::default() };
        net.pools[0].receive(&wire::Message::Query(query).encode(), net.now);
        assert_eq!(net.events(0).len(), usize::from(is_valid), "{ip:?}, port {port}");
        assert_eq!(net.pools[0].drops().malformed, u64::from(!is_valid));
    }
}

#[test]
fn a_node_that_joins_this_one_first_does_not_make_old_events_run() {
    let mut net = Net::new(3);
    net.pools[0].send_event("old", Bytes::new(), false, net.now);
    let [seed, joiner] = [0, 1].map(|i| net.pools[i].local_state());
    net.pools[2].old_events.at_first_join = true;
    net.pools[2].merge_state(&joiner, Sender::Joiner, net.now);
    net.pools[2].merge_state(&seed, Sender::Seed, net.now);
    assert_eq!(net.events(2), []);

    // A later join of the seeds heals a split. The events of the other side are new.
    net.pools[0].send_event("missed", Bytes::new(), false, net.now);
    let seed = net.pools[0].local_state();
    net.pools[2].merge_state(&seed, Sender::Seed, net.now);
    assert!(matches!(&net.events(2)[..], [Event::User(event)] if event.name == "missed"));
}

#[test]
fn gossip_that_overtakes_the_state_of_the_seed_runs_no_old_event() {
    for (sender, expected) in [(Sender::Seed, 0), (Sender::Joiner, 1), (Sender::Member, 1)] {
        let mut net = Net::new(2);
        net.pools[1].old_events.at_first_join = true;
        net.pools[0].send_event("old", Bytes::new(), false, net.now);
        net.settle();
        let state = net.pools[0].local_state();
        net.pools[1].merge_state(&state, sender, net.now);
        assert_eq!(net.events(1).len(), expected, "{sender:?}");

        net.pools[0].send_event("new", Bytes::new(), false, net.now);
        net.settle();
        assert!(matches!(&net.events(1)[..], [Event::User(event)] if event.name == "new"));
    }
}

#[test]
fn a_name_that_is_not_utf_8_is_passed_on_unchanged() {
    let mut net = Net::new(2);
    let name = Bytes::from_static(b"caf\xe9");
    let event = raw::UserEvent { time: 1, name, ..raw::UserEvent::default() };
    for pool in &mut net.pools {
        pool.receive(&wire::encode(&[raw::USER_EVENT], &event), net.now);
    }
    let state = net.pools[0].local_state();
    assert!(state.windows(4).any(|bytes| bytes == b"caf\xe9"));
    net.pools[1].merge_state(&state, Sender::Member, net.now);
    assert_eq!(net.events(1).len(), 1);
}

#[test]
fn a_returned_member_replaces_its_old_leave_message_at_a_seed_that_never_listed_it() {
    let mut net = Net::new(1);
    net.pools.push(Pool::new(name(1), addr(1), Tags::new(), 1));
    let leave = wire::Leave { time: 9, node: name(1), prune: false };
    net.pools[0].receive(&Message::Leave(leave).encode(), net.now);
    net.pools[0].broadcasts(2, 1000, 1);
    let state = net.pools[0].local_state();
    for (at, of) in [(1, 1), (1, 0), (0, 1)] {
        net.set(at, of, NodeState::Alive);
    }
    net.pools[1].merge_state(&state, Sender::Seed, net.now);
    net.settle();
    net.set(0, 1, NodeState::Dead);
    assert_eq!(net.status(0, 1), Status::Failed);
}

#[test]
fn a_member_that_has_missed_its_removal_refutes_it_after_an_exchange() {
    let mut net = Net::new(2);
    net.settle();
    net.pools[0].force_leave("n1", false, net.now);
    net.pools[0].broadcasts(2, 1000, 1);
    let state = net.pools[0].local_state();
    net.pools[1].merge_state(&state, Sender::Member, net.now);
    net.settle();
    assert_eq!(net.status(0, 1), Status::Alive);
}

#[test]
fn a_removal_of_the_own_name_has_no_effect() {
    let mut net = Net::new(2);
    net.pools[0].force_leave("n0", true, net.now);
    net.settle();
    assert_eq!([0, 1].map(|at| net.status(at, 0)), [Status::Alive; 2]);
    assert!(!net.pools[0].is_leaving());
}

#[test]
fn a_refuted_prune_does_not_hide_a_later_failure() {
    let mut net = Net::new(2);
    net.pools[0].force_leave("n1", true, net.now);
    net.settle();
    net.set(0, 1, NodeState::Dead);
    assert_eq!(net.status(0, 1), Status::Failed);
}

#[test]
fn reconnects_to_a_removed_member_end_whenever_its_failure_is_known() {
    for fails_first in [true, false] {
        let mut net = Net::new(2);
        if fails_first {
            net.set(0, 1, NodeState::Dead);
        }
        net.pools[0].force_leave("n1", false, net.now);
        net.set(0, 1, NodeState::Dead);
        assert!(net.pools[0].take_actions().contains(&Action::Abandon(name(1))));
    }
}

#[test]
fn the_state_of_a_leaving_member_does_not_outdate_its_leave_message() {
    let mut net = Net::new(2);
    net.settle();
    net.pools[1].leave(net.now);
    let state = net.pools[1].local_state();
    net.pools[0].merge_state(&state, Sender::Member, net.now);
    net.settle();
    net.set(0, 1, NodeState::Left);
    assert_eq!(net.status(0, 1), Status::Left);
}

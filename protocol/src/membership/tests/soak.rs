//! Clusters with random failures, which must agree after the failures have ended.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const NODES: usize = 8;

/// What a node was last made to do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Stay,
    Leave,
    Crash,
    Pause,
}

/// Runs two minutes of losses, partitions, crashes, pauses, leave messages and updates.
fn run_failures(net: &mut Net, rng: &mut StdRng) -> [Order; NODES] {
    let mut orders = [Order::Stay; NODES];
    for _ in 0..24 {
        net.run(ms(rng.random_range(1..10_000)));
        let i = rng.random_range(0..NODES);
        // Node 0 always stays, so that the others can join again.
        match (orders[i], rng.random_range(0..5)) {
            (Order::Stay, 0) if i > 0 => {
                net.call(i, |machine, now| machine.leave(now));
                orders[i] = Order::Leave;
            }
            (Order::Stay, 1) if i > 0 => {
                net.crash(i);
                orders[i] = Order::Crash;
            }
            (Order::Stay, 2) => {
                net.pause(i);
                orders[i] = Order::Pause;
            }
            (Order::Stay, _) => {
                let meta = vec![rng.random(); 4].into();
                net.call(i, |machine, now| machine.update_meta(meta, now)).unwrap();
            }
            (was, 0..3) => recover(net, i, was, &mut orders),
            _ => {}
        }
        disturb(net, rng);
    }
    orders
}

fn recover(net: &mut Net, i: usize, was: Order, orders: &mut [Order; NODES]) {
    match was {
        Order::Stay => return,
        Order::Leave => net.call(i, Membership::rejoin),
        Order::Crash => net.restart(i),
        Order::Pause => net.resume(i),
    }
    if was != Order::Pause {
        net.call(i, |machine, _| machine.join(peer(0)));
    }
    orders[i] = Order::Stay;
}

/// Replaces the rule for losses by another random one.
fn disturb(net: &mut Net, rng: &mut StdRng) {
    let side: u8 = rng.random();
    let (loss, mut dice) = (rng.random_range(0.0..0.5), StdRng::seed_from_u64(rng.random()));
    match rng.random_range(0..4) {
        0 => net.lose_nothing(),
        1 => net.lose(move |from, to, _| (side >> from & 1) != (side >> to & 1)),
        2 => net.lose(move |_, _, _| dice.random::<f64>() < loss),
        _ => net
            .lose(move |from, to, kind| kind != Kind::Stream && side >> from & side >> to & 1 == 1),
    }
}

fn survives(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut net = Net::cluster(NODES, Config::lan(), seed);
    let orders = run_failures(&mut net, &mut rng);
    net.lose_nothing();
    // Nodes that left or crashed stay away.
    for (i, was) in orders.iter().enumerate() {
        match was {
            Order::Pause => net.resume(i),
            Order::Leave => net.crash(i),
            Order::Stay | Order::Crash => {}
        }
    }
    // An application retries a failed join.
    for i in 1..NODES {
        if net.hosts[i].machine.known_members() == 1 {
            net.call(i, |machine, _| machine.join(peer(0)));
        }
    }
    let there: Vec<usize> =
        (0..NODES).filter(|i| matches!(orders[*i], Order::Stay | Order::Pause)).collect();
    let agree = |net: &Net| {
        let who = |i: &usize| net.hosts[*i].machine.own();
        there.iter().all(|at| {
            let machine = &net.hosts[*at].machine;
            let alive = |i: &usize| {
                machine.member(&name(*i)).is_some_and(|member| {
                    member.state == NodeState::Alive && member.node == who(i).node
                })
            };
            machine.live_members() == there.len() && there.iter().all(alive)
        })
    };
    let took = net.until(secs(180), agree);
    assert!(took.is_some(), "seed {seed}: {:#?}", views(&net, &there));
    // The cluster must stay in this state.
    net.run(secs(60));
    assert!(agree(&net), "seed {seed}: {:#?}", views(&net, &there));
    // A crashed host keeps whatever was pending at its crash.
    for i in there {
        let pending = net.hosts[i].machine.pending();
        assert!(pending.timers < 20 && pending.pings < 20, "seed {seed}, n{i}: {pending:?}");
    }
}

/// Returns the states in the tables of these nodes, for the message of a failure.
fn views(net: &Net, at: &[usize]) -> Vec<(String, Vec<String>)> {
    let view = |i: &usize| {
        let members = net.hosts[*i].machine.members();
        let lines = members.map(|m| format!("{} {} {}", m.id(), m.state, m.incarnation));
        (name(*i), lines.collect())
    };
    at.iter().map(view).collect()
}

#[test]
#[ignore = "slow"]
fn the_remaining_nodes_agree_after_any_trouble() {
    (0..10).for_each(survives);
}

#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn long_searches_end_in_agreement() {
    (10..100).for_each(survives);
}

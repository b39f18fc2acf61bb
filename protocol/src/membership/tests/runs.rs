//! Run ids show each restart at every member.

use super::*;

fn shows_current_run(net: &Net, of: usize) -> bool {
    let run = |host: &net::Host| host.machine.member(&name(of)).and_then(|member| member.run_id());
    net.hosts.iter().all(|host| run(host).is_some() && run(host) == run(&net.hosts[of]))
}

#[test]
fn a_quick_restart_changes_the_run_id_and_causes_no_other_event() {
    for (seed, joins) in [(1, true), (2, false)] {
        let mut net = Net::complete(8, Config::lan(), false, seed);
        net.run(secs(3));
        let before = net.hosts[3].machine.own().run_id();
        net.restart(3);
        if joins {
            net.call(3, |machine, _| machine.join(peer(0)));
        }
        assert_ne!(net.hosts[3].machine.own().run_id(), before);
        assert!(net.until(secs(3), |net| shows_current_run(net, 3)).is_some());
        let is_about_it = |event: &Event| match event {
            Event::Joined(member) | Event::Updated(member) | Event::Gone(member) => {
                member.id() == "n3"
            }
            _ => false,
        };
        assert!(!net.hosts[0].events.iter().any(|(_, event)| is_about_it(event)));
        let restarted = &net.hosts[3].machine;
        assert_eq!((restarted.health_score(), restarted.stats().refutations), (0, 0));
    }
}

/// Neither process exchanges a state with a member that lists its earlier run, and the view digests
/// are equal.
#[test]
fn two_nodes_that_restart_together_show_their_new_runs() {
    for seed in 0..8 {
        let mut net = Net::complete(8, Config::lan(), false, seed * 100);
        net.restart(1);
        net.restart(2);
        net.call(1, |machine, _| machine.join(peer(2)));
        net.run(ms(50));
        net.call(2, |machine, _| machine.join(peer(0)));
        let shown =
            net.until(secs(3), |net| shows_current_run(net, 1) && shows_current_run(net, 2));
        assert!(shown.is_some(), "seed {seed}");
    }
}

#[test]
fn a_member_without_extensions_is_asked_three_times() {
    let mut net = Net::cluster(2, Config::lan(), 1);
    net.without_extensions = vec![1];
    net.run(secs(120));
    let asks = |(from, sent): &&(usize, Sent)| {
        *from == 0 && matches!(sent.messages()[0], Message::Alive(alive) if alive.node == "n1")
    };
    assert_eq!(net.log.iter().filter(asks).count(), 3);
}

/// Until the new process has refuted, a late copy of the earlier run's proven death would apply to
/// it.
#[test]
fn a_member_receives_the_death_of_its_run_at_another_address_at_once() {
    // In a small cluster, the buddy system sends each suspicion to its member in any case.
    let mut one = SingleNode::with_members(quiet(), 100);
    let mut earlier = record(1, 2, NodeState::Dead);
    earlier.node.addr = addr(9);
    one.machine.testing_merge(&earlier, one.now);
    one.drain();
    let sent = one.sent();
    assert_eq!(sent.len(), 1);
    assert_eq!((sent[0].to.addr, sent[0].messages()), (addr(1), vec![suspect("n1", 2, "n0")]));
}

//! Groups that lose their uplink again and again. Only the side without a majority is marked as not
//! steady.

use super::*;

/// Cuts the first `group` members off from the others for this time, and then lets all links work
/// for a minute.
fn cut_off(net: &mut Net, group: usize, time: Duration) {
    net.lose(move |from, to, _| (from < group) != (to < group));
    net.run(time);
    net.lose_nothing();
    net.run(secs(60));
}

fn marked(net: &Net) -> Vec<usize> {
    (0..net.hosts.len()).filter(|i| !net.hosts[*i].machine.own().is_steady()).collect()
}

fn running(members: usize, config: Config) -> Net {
    let mut net = Net::complete(members, config, false, 1);
    net.run(secs(5));
    net
}

#[test]
#[ignore = "slow"]
fn only_the_side_without_a_majority_is_marked() {
    let cases = [(12, 2, 30), (12, 2, 150), (12, 5, 30), (5, 2, 15), (20, 6, 12), (6, 1, 170)];
    for (members, group, seconds) in cases {
        let mut net = running(members, Config::lan());
        for _ in 0..3 {
            cut_off(&mut net, group, secs(seconds));
        }
        assert_eq!(marked(&net), Vec::from_iter(0..group), "{group} of {members}, {seconds} s");
        assert!(net.hosts[group..].iter().all(|host| host.machine.health(net.now).is_healthy()));
    }
}

#[test]
#[ignore = "slow"]
fn the_majority_stays_steady_in_cuts_that_end_before_a_death() {
    for (config, seconds) in [(Config::lan(), 3), (Config::lan(), 6), (Config::wan(), 20)] {
        let mut net = running(12, config);
        for _ in 0..6 {
            cut_off(&mut net, 3, secs(seconds));
        }
        assert!(marked(&net).iter().all(|i| *i < 3), "{seconds} s: {:?}", marked(&net));
    }
}

#[test]
#[ignore = "slow"]
fn the_majority_stays_steady_if_each_cut_follows_the_last_within_seconds() {
    // With the `local` preset, the members that returned are dead again before the reunion is over.
    for (config, members, group, up) in [(Config::lan(), 23, 8, 4), (Config::local(), 9, 4, 2)] {
        let mut net = running(members, config);
        for _ in 0..8 {
            net.lose(move |from, to, _| (from < group) != (to < group));
            net.run(secs(12));
            net.lose_nothing();
            net.run(secs(up));
        }
        assert_eq!(marked(&net), Vec::from_iter(0..group), "{group} of {members}");
    }
}

#[test]
#[ignore = "slow"]
fn the_majority_stays_steady_in_cuts_of_one_direction() {
    for is_sending_blocked in [false, true] {
        let mut net = running(12, Config::lan());
        for _ in 0..3 {
            net.lose(move |from, to, kind| {
                // A stream needs both directions.
                let is_blocked = kind == Kind::Stream || (from < 3) == is_sending_blocked;
                (from < 3) != (to < 3) && is_blocked
            });
            net.run(secs(30));
            net.lose_nothing();
            net.run(secs(60));
        }
        assert_eq!(marked(&net), [0, 1, 2], "sending is blocked: {is_sending_blocked}");
    }
}

#[test]
fn a_member_that_returns_late_does_not_change_the_sides() {
    let mut net = running(12, Config::lan());
    for _ in 0..3 {
        net.lose(|from, to, _| (from < 3) != (to < 3));
        net.run(secs(25));
        net.lose(|from, to, _| from == 0 || to == 0);
        net.run(secs(20));
        net.lose_nothing();
        net.run(secs(60));
    }
    assert_eq!(marked(&net), [0, 1, 2]);
}

#[test]
fn two_equal_sides_are_both_marked() {
    let mut net = running(8, Config::lan());
    for _ in 0..3 {
        cut_off(&mut net, 4, secs(30));
    }
    assert_eq!(marked(&net), Vec::from_iter(0..8));
}

#[test]
fn members_that_flap_alone_do_not_excuse_each_other() {
    let mut net = running(12, Config::lan());
    // The outages overlap, so each member returns while another one is missing.
    for step in 0..12 {
        let is_down = move |member| member < 3 && member != step % 3;
        net.lose(move |from, to, _| is_down(from) || is_down(to));
        net.run(secs(15));
    }
    assert_eq!(marked(&net), [0, 1, 2]);
}

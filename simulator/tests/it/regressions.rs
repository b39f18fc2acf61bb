//! Seeds that once broke an invariant. Each cause also has a test in `protocol`.
//!
//! The run of a seed changes with the protocol, so a passing seed proves little by itself. It is cheap to keep
//! testing these seeds.

use memberlist_simulator::explore::{Scenario, run};
use memberlist_simulator::parallel::{Stop, default_jobs, map};

fn all_hold(seeds: &[u64]) {
    let hold = |&seed: &u64| (seed, run(&Scenario::new(seed), false).violation);
    let outcomes = map(default_jobs(), seeds, &Stop::default(), hold, |_| {});
    assert_eq!(outcomes.len(), seeds.len());
    for (seed, violation) in outcomes.into_iter().flatten() {
        assert_eq!(violation, None, "seed {seed}");
    }
}

/// A restarted process left the cluster before it had received the incarnation of its earlier start. So members
/// ignored its leave message.
#[test]
fn a_leave_message_below_the_incarnation_of_an_earlier_start_is_accepted() {
    all_hold(&[1099, 11553, 11782, 13102, 13617, 14633, 18198, 19667]);
}

/// A process that had left declared members dead whose refutations it could not receive. Or it still sent old deaths
/// when other members found it again.
#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn a_member_that_has_left_spreads_no_deaths() {
    all_hold(&[2118, 6000, 8203, 9808, 10839, 13970, 17436]);
}

/// A returning process brought back members that all others had reaped long ago.
#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn a_returning_member_brings_back_no_dead_ones() {
    all_hold(&[13992, 17654]);
}

/// A member that was cut off still had the leave message of another member's earlier start at another address.
#[test]
fn a_leave_message_from_an_earlier_address_is_ignored() {
    all_hold(&[14807]);
}

/// A restarted process received suspicions and no pings, until it was declared dead.
#[test]
fn a_restarted_process_that_is_only_suspected_returns() {
    all_hold(&[3492]);
}

/// These seeds were found with the others, and the same fixes made them pass.
#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn members_can_leave_and_return() {
    all_hold(&[
        322, 1039, 2606, 2975, 3023, 3272, 3515, 4001, 7763, 7833, 8838, 9079, 9179, 10735, 12392,
        12487, 12641, 14281, 14294, 14311, 15205, 16461, 18691, 19328,
    ]);
}

/// The last member kept the proof of a crash until others joined. It then hit a new process with the same name.
#[test]
fn an_old_proof_of_a_crash_kills_no_new_process() {
    all_hold(&[2744]);
}

/// Two members with a mesh had missed a leave, and the others had reaped the member.
#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn a_missed_leave_is_repaired_after_the_member_is_reaped() {
    all_hold(&[4456]);
}

/// Both predecessors of a member in its zone's ring had no zone.
#[test]
#[ignore = "200 nodes; `.ci/full simulate` includes it"]
fn members_without_a_zone_interrupt_no_broadcast() {
    all_hold(&[2581]);
}

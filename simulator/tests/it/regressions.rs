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

#[test]
fn seeds_that_once_failed_pass() {
    all_hold(&[1099, 2744, 3492, 11553, 11782, 13102, 13617, 14633, 14807, 18198, 19667]);
}

#[test]
#[ignore = "long runs; `.ci/full simulate` includes them"]
fn long_seeds_that_once_failed_pass() {
    all_hold(&[
        322, 1039, 2118, 2581, 2606, 2975, 3023, 3272, 3515, 4001, 4456, 6000, 7763, 7833, 8203,
        8838, 9079, 9179, 9808, 10735, 10839, 12392, 12487, 12641, 13970, 13992, 14281, 14294,
        14311, 15205, 16461, 17436, 17654, 18691, 19328,
    ]);
}

//! The example `singleton` in clusters of several sizes, in virtual time.

#[allow(dead_code, clippy::print_stdout, reason = "only the example's own binary calls `main`")]
#[path = "../../../../examples/singleton.rs"]
mod example;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_job_with_a_lease_never_has_two_runners() {
    for (seed, (size, minority)) in (1..).zip([(5, 2), (3, 1), (5, 1), (9, 4)]) {
        let runners = example::trial(size, minority, seed).await;
        assert!(runners.is_ok(), "{minority} of {size} members cut off: {runners:?}");
    }
}

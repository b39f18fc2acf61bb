//! Churn: a minute of virtual time over several seeds, and a minute over real sockets when asked
//! for with `cargo test --workspace --test it failures::stress -- --ignored`.

use std::time::Duration;

use memberlist_tests::Setup;

use crate::failures::churn::churn;

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "current_thread", start_paused = true)]
#[ignore = "slow"]
async fn churn_in_virtual_time() {
    for seed in 0..3 {
        churn(Setup::Memory, MINUTE, seed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes more than a minute"]
async fn churn_over_sockets() {
    churn(Setup::Net, MINUTE, 1).await;
}

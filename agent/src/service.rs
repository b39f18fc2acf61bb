//! Reports the state of the agent to the service manager that has started it, such as systemd.
//!
//! Without a service manager, nothing is sent.

use memberlist::{AnyTransport, Memberlist};
use sd_notify::NotifyState;
use tracing::warn;

/// Reports that the agent is ready after its first attempt to join the seeds.
///
/// So services that need the cluster start when this node lists the other members. The agent is also ready if no seed
/// answered, since it may be the first node.
pub(crate) fn report_ready(node: Memberlist<AnyTransport>) {
    tokio::spawn(async move {
        if node.seed_results().await.is_ok() {
            let status = format!("live members: {}", node.member_count());
            notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
        }
    });
}

/// Reports that the agent leaves the cluster and stops.
pub(crate) fn report_stopping() {
    notify(&[NotifyState::Stopping]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        warn!(%error, "could not report the state to the service manager");
    }
}

//! Adds keys and certificates to the findings of the state machine, for which a lockout looks like a cut route.

use std::net::SocketAddr;
use std::time::Instant;

use memberlist_protocol::{Explanation, Finding, Health, NodeState};
use memberlist_transport::Transport;

use super::Driver;

impl<T: Transport> Driver<T> {
    pub(super) fn explain(&self, name: &str, now: Instant) -> Option<Explanation> {
        let mut explanation = self.context.large_packets.explain(self.machine.explain(name, now)?);
        let member = explanation.member.as_ref();
        let is_alive = member.is_some_and(|member| member.state == NodeState::Alive);
        let addr = member
            .map(|member| member.addr())
            .or(explanation.tombstone.as_ref().map(|it| it.node.addr));
        if let Some(addr) =
            addr.filter(|_| !is_alive || explanation.findings.iter().any(Finding::blames_network))
        {
            replace_causes(
                &mut explanation.findings,
                self.lockout(Some(addr)).or_else(|| self.own_certificate()),
            );
        }
        Some(explanation)
    }

    /// A lockout counts against the smaller side, so that one outdated member does not make all others unhealthy.
    pub(super) fn health(&self, now: Instant) -> Health {
        let mut health = self.machine.health(now);
        let count = |state| {
            let members = self.machine.members().map(|it| it.state);
            let reaped = self.machine.tombstones().map(|it| it.state);
            members.chain(reaped).filter(|it| *it == state).count()
        };
        let failed = count(NodeState::Suspect) + count(NodeState::Dead);
        let is_outside = count(NodeState::Alive) <= failed.max(1)
            || health.findings.iter().any(Finding::blames_network);
        let cause = self.own_certificate().or_else(|| self.lockout(None).filter(|_| is_outside));
        replace_causes(&mut health.findings, cause);
        health
    }

    fn own_certificate(&self) -> Option<Finding> {
        self.transport.certificate_status()?.problem.map(|text| Finding::Certificate(text.into()))
    }

    /// Returns the latest key mismatch or certificate rejection with this peer, or with any.
    fn lockout(&self, peer: Option<SocketAddr>) -> Option<Finding> {
        let key = self
            .context
            .layers
            .sealing
            .describe_mismatch(|addr| peer.is_none_or(|peer| peer == addr));
        key.map(|text| Finding::WrongKey(text.into())).or_else(|| {
            let mut rejections = self.transport.certificate_status()?.rejections.into_iter();
            let (ip, text) =
                rejections.rfind(|(ip, _)| peer.is_none_or(|peer| peer.ip() == *ip))?;
            Some(Finding::Certificate(format!("a connection with {ip} failed: {text}").into()))
        })
    }
}

fn replace_causes(findings: &mut Vec<Finding>, cause: Option<Finding>) {
    if let Some(cause) = cause {
        findings.retain(|finding| !finding.blames_network());
        findings.insert(0, cause);
    }
}

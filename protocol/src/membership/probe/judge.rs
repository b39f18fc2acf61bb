//! Decides what an unanswered probe means. See the [parent module](super) for the rationale.

/// The number of failed probes in a row that a suspicion needs, if other packets are lost too. Each
/// point of the health score adds one, since a degraded node is probably the cause.
const PROBES_IF_LOSSY: u32 = 3;

/// The circumstances of a probe without an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    /// Whether another node has answered meanwhile.
    pub(super) had_answer: bool,
    /// Whether the silence counts: another node has answered, or this node does not wait for that
    /// (see `isolation`).
    pub(super) is_trusted: bool,
    /// The health score, or 0 if contact checks have shown that this node is not the cause.
    pub(super) health_score: u32,
    /// Whether the contact check of this probe was answered. Where only streams pass, an exchange
    /// replaces it.
    pub(super) has_contact: bool,
    /// Whether this node is not [steady](crate::Member::is_steady), and a packet has answered it
    /// during the probe.
    pub(super) has_bad_link: bool,
    /// The number of relays that were asked for a nack.
    pub(super) relays: u32,
    /// The number of these relays that sent none.
    pub(super) silent_relays: u32,
    /// The number of failed probes of the member in a row, including this one.
    pub(super) in_a_row: u32,
    /// Whether a recent ping or probe got no answer from a running member. A short pause or packet
    /// loss can cause that again, so a suspicion needs one more failed probe.
    pub(super) had_false_alarm: bool,
    /// Whether the next round can probe the member again. That needs ring probes, and a member that
    /// is not suspect.
    pub(super) can_repeat: bool,
    pub(super) has_mass_failure: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The probe shows nothing about the member.
    Isolated,
    ProbeAgain,
    Suspect,
}

/// Returns the verdict, and the change of this node's health score.
pub(super) fn judge(silence: &Silence) -> (Verdict, i32) {
    let caution = u32::from(silence.had_false_alarm);
    // A flapping link can drop any number of consecutive probes while delivering other replies, so
    // such probes never justify a suspicion.
    let all_relays_are_silent = silence.silent_relays == silence.relays;
    let blames_own_link = silence.has_bad_link && !silence.has_contact && all_relays_are_silent;
    let needed = match silence {
        Silence { can_repeat: false, .. } => 1,
        Silence { silent_relays: 1.., had_answer: true, .. } if blames_own_link => u32::MAX,
        // If one relay times out while other replies arrive, packet loss may explain the silence.
        Silence { silent_relays: 1.., had_answer: true, .. } => {
            PROBES_IF_LOSSY + silence.health_score + caution
        }
        _ => 1 + caution,
    };

    let verdict = if !silence.is_trusted {
        Verdict::Isolated
    } else if silence.in_a_row < needed {
        Verdict::ProbeAgain
    } else {
        Verdict::Suspect
    };

    let health_change = if silence.has_contact {
        // The contact check shows that this node works. The silent relays may have failed too, so
        // they do not raise the score. In a mass failure, few probes can succeed and lower the
        // score, so the check counts as a success.
        -i32::from(silence.has_mass_failure)
    } else if silence.relays > 0 {
        // Healthy relays send a nack, so a missing one is a sign that this node is slow.
        silence.silent_relays as i32
    } else {
        // Without such relays, each failed probe counts, as in Go.
        1
    };
    (verdict, health_change)
}

#[cfg(test)]
mod tests {
    use super::Verdict::*;
    use super::*;

    const LOST_HOST: Silence = Silence {
        had_answer: true,
        is_trusted: true,
        health_score: 0,
        has_contact: true,
        has_bad_link: false,
        relays: 3,
        silent_relays: 0,
        in_a_row: 1,
        had_false_alarm: false,
        can_repeat: true,
        has_mass_failure: false,
    };
    const LOSSY: Silence = Silence { silent_relays: 2, has_contact: false, ..LOST_HOST };
    const FLAPPING: Silence =
        Silence { has_bad_link: true, silent_relays: 3, in_a_row: 99, ..LOSSY };

    #[test]
    fn silence_counts_only_if_an_answer_could_have_arrived() {
        let table = [
            (LOST_HOST, Suspect, 0),
            (Silence { had_false_alarm: true, ..LOST_HOST }, ProbeAgain, 0),
            (Silence { had_false_alarm: true, in_a_row: 2, ..LOST_HOST }, Suspect, 0),
            (LOSSY, ProbeAgain, 2),
            (Silence { in_a_row: 2, ..LOSSY }, ProbeAgain, 2),
            (Silence { in_a_row: 3, ..LOSSY }, Suspect, 2),
            (Silence { in_a_row: 3, had_false_alarm: true, ..LOSSY }, ProbeAgain, 2),
            (Silence { in_a_row: 4, had_false_alarm: true, ..LOSSY }, Suspect, 2),
            (Silence { in_a_row: 4, health_score: 2, ..LOSSY }, ProbeAgain, 2),
            (Silence { in_a_row: 5, health_score: 2, ..LOSSY }, Suspect, 2),
            (FLAPPING, ProbeAgain, 3),
            (Silence { has_bad_link: false, ..FLAPPING }, Suspect, 3),
            (Silence { silent_relays: 2, ..FLAPPING }, Suspect, 2),
            (Silence { has_contact: true, ..FLAPPING }, Suspect, 0),
            (Silence { had_answer: false, ..FLAPPING }, Suspect, 3),
            (Silence { had_answer: false, ..LOSSY }, Suspect, 2),
            (Silence { can_repeat: false, ..LOSSY }, Suspect, 2),
            (Silence { has_contact: true, ..LOSSY }, ProbeAgain, 0),
            (Silence { has_contact: true, has_mass_failure: true, ..LOSSY }, ProbeAgain, -1),
            (Silence { is_trusted: false, silent_relays: 3, in_a_row: 3, ..LOSSY }, Isolated, 3),
            (Silence { relays: 0, has_contact: false, ..LOST_HOST }, Suspect, 1),
        ];
        for (silence, verdict, health_change) in table {
            assert_eq!(judge(&silence), (verdict, health_change), "{silence:?}");
        }
    }
}

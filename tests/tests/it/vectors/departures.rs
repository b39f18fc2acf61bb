//! All intended differences from Go. Each one is tested like any other expectation, and has its own
//! examples.

use memberlist_protocol::{MAX_INCARNATION, MAX_INCARNATION_JUMP, NodeState};
use serde_json::{Value, json};

use super::transitions::{Given, Inputs, KNOWN, Subject};

/// An intended difference.
pub(crate) struct Departure {
    applies: fn(&Inputs) -> bool,
    pub(crate) reason: &'static str,
    /// Turns Go's expectation into ours.
    pub(crate) instead: fn(&Inputs, &mut Value),
    /// Initial state and message of cases that show it.
    pub(crate) examples: &'static [(&'static str, &'static str)],
}

pub(crate) const ALL: &[Departure] = &[
    Departure {
        applies: |inputs| {
            inputs.subject == Subject::Other(Some(NodeState::Left))
                && is_claim_of_name(inputs)
                && in_range(inputs)
                && inputs.message.incarnation() <= KNOWN
        },
        reason: "a forged leave message must not give the name to the next process that claims it",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!(["name_taken"]);
        },
        examples: &[("left", "alive(new addr inc=5)"), ("left", "alive(new port inc=1)")],
    },
    Departure {
        applies: |inputs| {
            is_claim_from_the_dead(inputs)
                && inputs.message.incarnation() > KNOWN
                && !is_jump(inputs)
        },
        reason: "a crashed process returns at another address without a wait: its incarnation is above that of \
                 its death only if a member has found the old address vacant",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["state"] = json!("alive");
            expect["incarnation"] = json!(inputs.message.incarnation());
            expect["addr"] = json!(inputs.claimed_addr().to_string());
            expect["events"] = json!(["join bar"]);
            expect["queued"] = json!(1);
            expect["state_change_updated"] = json!(true);
            expect["dropped"] = json!([]);
        },
        examples: &[("dead", "alive(new addr inc=6)"), ("dead", "alive(new port inc=7)")],
    },
    Departure {
        applies: |inputs| is_claim_from_the_dead(inputs) && inputs.message.incarnation() <= KNOWN,
        reason: "a process that returns at another address does not conflict with its own death",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!(["name_taken"]);
        },
        examples: &[("dead", "alive(new addr inc=5)"), ("dead", "alive(new port inc=1)")],
    },
    Departure {
        applies: |inputs| {
            let live = [Some(NodeState::Alive), Some(NodeState::Suspect)];
            let is_other = matches!(inputs.subject, Subject::Other(state) if live.contains(&state));
            is_other && is_claim_of_name(inputs) && in_range(inputs)
        },
        reason: "a conflict is reported only when the known member has answered at its address",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!(["address_conflict"]);
        },
        examples: &[("alive", "alive(new addr inc=6)"), ("suspect", "alive(new port inc=5)")],
    },
    Departure {
        applies: |inputs| {
            let is_own = matches!(inputs.subject, Subject::Own { leaving: false });
            is_own
                && is_claim_of_name(inputs)
                && in_range(inputs)
                && inputs.message.incarnation() < KNOWN
        },
        reason: "an update about an earlier process of this node at another address is outdated",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!([]);
        },
        examples: &[("self", "alive(other addr inc=4)")],
    },
    Departure {
        applies: |inputs| {
            is_own_leave(inputs)
                && inputs.subject == Subject::Own { leaving: false }
                && inputs.message.incarnation() >= KNOWN
                && in_range(inputs)
                && !is_jump(inputs)
        },
        reason: "the leave message of an earlier process says nothing about the health of this one",
        instead: |_, expect| expect["health_score"] = json!(0),
        examples: &[("self", "dead(inc=5 from=foo)"), ("self", "pushpull(state=left inc=6)")],
    },
    Departure {
        applies: |inputs| is_incompatible(inputs) && !matches!(inputs.subject, Subject::Own { .. }),
        reason: "a member with an incompatible protocol version would make every push/pull fail",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!(["incompatible"]);
        },
        examples: &[
            ("unknown", "alive(vsn pcur outside range inc=5)"),
            ("alive", "alive(vsn pcur outside range inc=6)"),
        ],
    },
    Departure {
        applies: |inputs| {
            let incarnation = inputs.message.incarnation();
            let judged = match (&inputs.message, inputs.subject) {
                (Given::PushPull { state: None, .. }, _) => false,
                (_, Subject::Own { leaving: true }) => false,
                (Given::Alive { .. }, _) => true,
                (Given::PushPull { state, .. }, Subject::Other(None)) => {
                    *state == Some(NodeState::Alive)
                }
                // Other messages about unknown nodes are ignored, and so are old incarnations of
                // known ones.
                (_, Subject::Other(None)) => false,
                _ => incarnation > KNOWN || is_alive(inputs),
            };
            judged && !is_refused_before(inputs) && !in_range(inputs)
        },
        reason: "no live node has incarnation 0, and above 2^31 - 1 a node could not refute",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!(["incarnation_out_of_range"]);
        },
        examples: &[
            ("unknown", "alive(same addr, same meta inc=0)"),
            ("alive", "suspect(inc=2147483648 from=o1)"),
            ("alive", "dead(inc=4294967295 from=bar)"),
            ("suspect", "alive(new addr inc=0)"),
            ("left", "alive(new addr inc=4294967295)"),
            ("unknown", "pushpull(state=alive inc=4294967295)"),
            ("self", "dead(inc=4294967295 from=o1)"),
            ("self", "alive(identical inc=4294967295)"),
        ],
    },
    Departure {
        applies: |inputs| {
            let judged = match (&inputs.message, inputs.subject) {
                (Given::PushPull { state: None, .. }, _) => false,
                (_, Subject::Own { leaving: true } | Subject::Other(None)) => false,
                // Go reports a conflict there, and changes nothing either.
                (_, Subject::Other(Some(NodeState::Dead | NodeState::Left))) => true,
                _ => !is_claim_of_name(inputs),
            };
            judged && is_jump(inputs) && !is_refused_before(inputs) && in_range(inputs)
        },
        reason: "one packet must not bring a node near the highest incarnation, at which it cannot refute",
        instead: |inputs, expect| {
            *expect = inputs.unchanged();
            expect["dropped"] = json!(["incarnation_jump"]);
        },
        examples: &[
            ("alive", "alive(same addr, new meta inc=2147483647)"),
            ("alive", "suspect(inc=2147483647 from=o1)"),
            ("dead", "pushpull(state=alive inc=2147483647)"),
            ("left", "alive(new addr inc=2147483647)"),
            ("self", "suspect(inc=2147483647 from=o1)"),
        ],
    },
];

/// Returns the departures that apply to a case.
pub(crate) fn of(inputs: &Inputs) -> impl Iterator<Item = &'static Departure> {
    ALL.iter().filter(|departure| (departure.applies)(inputs))
}

fn in_range(inputs: &Inputs) -> bool {
    (1..=MAX_INCARNATION).contains(&inputs.message.incarnation())
}

fn is_jump(inputs: &Inputs) -> bool {
    // A node refutes with the next incarnation, which other nodes must accept as well.
    let own = matches!(inputs.subject, Subject::Own { .. });
    let highest = inputs.message.incarnation().saturating_add(u32::from(own));
    highest.saturating_sub(KNOWN.max(1 << 29)) > MAX_INCARNATION_JUMP
}

/// Returns whether a message claims a dead member's name for another address before Go allows it.
fn is_claim_from_the_dead(inputs: &Inputs) -> bool {
    inputs.subject == Subject::Other(Some(NodeState::Dead))
        && is_claim_of_name(inputs)
        && in_range(inputs)
        && !inputs.is_reclaimable()
}

fn is_alive(inputs: &Inputs) -> bool {
    let alive = Some(NodeState::Alive);
    match &inputs.message {
        Given::Alive { .. } => true,
        Given::PushPull { state, .. } => *state == alive,
        _ => false,
    }
}

fn is_own_leave(inputs: &Inputs) -> bool {
    match &inputs.message {
        Given::Dead { from, .. } => from == "foo",
        Given::PushPull { state, .. } => *state == Some(NodeState::Left),
        _ => false,
    }
}

fn is_claim_of_name(inputs: &Inputs) -> bool {
    let moved = ["new addr", "new port", "other addr"];
    matches!(&inputs.message, Given::Alive { what, .. } if moved.contains(&what.as_str()))
}

/// Returns whether the current protocol version is outside the node's own range.
fn is_incompatible(inputs: &Inputs) -> bool {
    matches!(&inputs.message, Given::Alive { what, .. } if what == "vsn pcur outside range")
}

fn is_refused_before(inputs: &Inputs) -> bool {
    let own = matches!(inputs.subject, Subject::Own { .. });
    has_bad_versions(inputs) || (is_incompatible(inputs) && !own)
}

/// Returns whether Go rejects the message as well, before all other checks.
fn has_bad_versions(inputs: &Inputs) -> bool {
    let bad = ["vsn pmin 0", "vsn pmax 0", "vsn pmin>pmax"];
    matches!(&inputs.message, Given::Alive { what, .. } if bad.contains(&what.as_str()))
}

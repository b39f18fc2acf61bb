//! What a seed decides: the settings of a cluster, and the steps that happen to it.
//!
//! Steps name members by their *slot*. A slot has at most one process at a time, and keeps its
//! number when the process restarts with another name or address. Each step ends by itself, so any
//! subset of the steps is a scenario too.
//!
//! A new kind of step needs a variant of [`Action`], a class in [`draw`], and arms in [`describe`]
//! and `run/steps.rs`.

mod daily;
mod describe;
mod draw;
mod links;
mod load;
mod settings;

use std::ops::RangeInclusive;
use std::time::Duration;

pub(crate) use self::links::{Effect, LinkFault, Reach, Slots};
pub(crate) use self::settings::{Preset, Settings, TransportKind};

/// A period of a run, in times since its start.
pub(crate) type Period = RangeInclusive<Duration>;

/// The largest change of member state that counts as small.
pub(crate) const SMALL_BYTES: usize = 2_000;
/// A writer with shorter intervals may delay its own changes.
const HEAVY_WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The time limit of a leave.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest cut that causes no death with the WAN preset.
pub(crate) const WAN_OUTAGE: Duration = Duration::from_secs(30);
/// A partition of this many probe intervals fails a probe.
const NOTICED_AFTER_PROBES: u32 = 3;
pub(crate) const SLOW_READ_TIME: Duration = Duration::from_millis(20);
/// The time of the three edits that replace a join key.
pub(crate) const REPLACEMENT_TIME: Duration = Duration::from_secs(15);

/// The input of one run.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) settings: Settings,
    /// The steps in the order of their start.
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// The position in the seed's complete scenario.
    pub(crate) number: usize,
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
    pub(crate) action: Action,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Link(LinkFault),
    /// Limits the rate at which a host sends.
    Throttle {
        slot: usize,
        bytes_per_second: u64,
    },
    /// Freezes a process with its application.
    Pause {
        slot: usize,
    },
    /// The application reads neither messages nor requests.
    Stall {
        slot: usize,
    },
    /// The application needs [`SLOW_READ_TIME`] for each message.
    SlowRead {
        slot: usize,
    },
    /// Ends processes. With `restart`, new ones start at the end of the step.
    Stop {
        slots: Slots,
        how: Ending,
        restart: Option<Restart>,
    },
    /// Starts processes in empty slots.
    Join {
        slots: Slots,
    },
    /// Runs a second process with the name of slot `of`, in an empty slot.
    Twin {
        slot: usize,
        of: usize,
    },
    /// Writes one key of the member state `times` times, evenly over the step.
    Write {
        slots: Slots,
        bytes: usize,
        times: u32,
    },
    /// Each process updates its meta `times` times, evenly over the step.
    UpdateMeta {
        slots: Slots,
        times: u32,
    },
    Calls(Calls),
    /// Each sender broadcasts `times` times, evenly over the step.
    Broadcast {
        slots: Slots,
        bytes: usize,
        times: u32,
    },
    /// Each sender broadcasts as fast as its node accepts, until the step ends or it has sent
    /// `most` broadcasts.
    Flood {
        slots: Slots,
        bytes: usize,
        most: usize,
    },
    Keys {
        slot: usize,
        command: KeyCommand,
        key: u8,
        is_forced: bool,
    },
    /// Replaces the join key in three edits, and then excludes the process of a slot that has got
    /// none of them.
    ReplaceJoinKey {
        excluded: Option<usize>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// The process sends a leave message, and exits.
    Leave,
    /// The process is killed, and its host keeps running.
    Crash,
    /// The host loses its power.
    Vanish,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart {
    pub(crate) keeps_name: bool,
    pub(crate) address: Address,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Address {
    Same,
    New,
    /// The free address of another stopped process, if there is one.
    Reused,
}

/// Each sender calls each other receiver `times` times, evenly over the step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calls {
    pub(crate) kind: CallKind,
    pub(crate) from: Slots,
    pub(crate) to: Slots,
    pub(crate) times: u32,
    pub(crate) bytes: usize,
    /// The time after which the caller drops the future.
    pub(crate) dropped_after: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallKind {
    Message,
    Request { timeout: Duration, handler: Handler },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Handler {
    /// Answers after this time.
    Works(Duration),
    /// Sends a request back to the sender, and answers when that request has ended.
    Nested,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyCommand {
    Install,
    Activate,
    Remove,
    RotateTo,
    /// Activates the key at this position in the process's keyring, which may be a generated one.
    ActivateHeld,
    RemoveHeld,
    /// Rotates to a generated key, with a grace period of the key's number times 20 s.
    Rotate,
    /// Gives up all failed members.
    GiveUp,
}

impl Scenario {
    /// Sorts and numbers the steps.
    fn with_steps(seed: u64, settings: Settings, mut steps: Vec<Step>) -> Self {
        steps.sort_by_key(|step| step.at);
        for (number, step) in steps.iter_mut().enumerate() {
            step.number = number;
        }
        Self { seed, settings, steps }
    }

    /// Returns the time at which the last step has ended.
    pub(crate) fn end(&self) -> Duration {
        self.steps.iter().map(Step::end).max().unwrap_or_default()
    }

    /// Returns the steps that last for some part of the period.
    pub(crate) fn during(&self, period: &Period) -> impl Iterator<Item = &Step> + use<'_> {
        let (from, until) = (*period.start(), *period.end());
        self.steps.iter().filter(move |step| step.at <= until && from <= step.end())
    }

    /// Returns whether any link or host has a fault in the period.
    pub(crate) fn has_faults(&self, period: &Period) -> bool {
        !self.victims(period).is_empty()
    }

    /// Returns the first fault, if it's a partition in the native format that lasts long enough
    /// for probes to fail.
    pub(crate) fn first_partition(&self) -> Option<&Step> {
        let step = self.steps.iter().find(|step| step.is_fault())?;
        let is_long = step.lasts >= self.settings.protocol().probe_interval * NOTICED_AFTER_PROBES;
        (step.is_partition() && is_long && self.settings.is_native()).then_some(step)
    }

    /// Returns the slots whose link or host has a fault in the period.
    pub(crate) fn victims(&self, period: &Period) -> Slots {
        self.during(period).flat_map(|step| step.victims(&self.settings).iter()).collect()
    }

    /// Returns the time of the first step after `since` that stops the process of a slot.
    pub(crate) fn next_stop(&self, slot: usize, since: Duration) -> Option<Duration> {
        let stops =
            |step: &Step| matches!(step.action, Action::Stop { slots, .. } if slots.contains(slot));
        self.steps.iter().find(|step| step.at > since && stops(step)).map(|step| step.at)
    }

    pub(crate) fn is_paused(&self, slot: usize, period: &Period) -> bool {
        self.during(period).any(|it| matches!(it.action, Action::Pause { slot: s } if s == slot))
    }

    pub(crate) fn reads_slowly(&self, slot: usize, period: &Period) -> bool {
        self.during(period).any(|it| matches!(it.action, Action::SlowRead { slot: s } if s == slot))
    }

    pub(crate) fn delays_messages(&self, slot: usize, period: &Period) -> bool {
        self.is_stalled(slot, period) || self.reads_slowly(slot, period)
    }

    pub(crate) fn is_stalled(&self, slot: usize, period: &Period) -> bool {
        self.during(period).any(|it| matches!(it.action, Action::Stall { slot: s } if s == slot))
    }
}

impl Step {
    pub(crate) fn end(&self) -> Duration {
        self.at + self.lasts
    }

    /// Returns the slots whose link or host has a fault during the step.
    fn victims(&self, settings: &Settings) -> Slots {
        match self.action {
            Action::Link(fault) => fault.victims(settings),
            Action::Throttle { slot, .. } | Action::Pause { slot } => Slots::one(slot),
            _ => Slots::NONE,
        }
    }

    /// Returns whether the step is a fault of a link or a host.
    pub(crate) fn is_fault(&self) -> bool {
        matches!(self.action, Action::Link(_) | Action::Throttle { .. } | Action::Pause { .. })
    }

    /// Returns whether the step cuts the cluster in two, in both directions.
    pub(crate) fn is_partition(&self) -> bool {
        let Action::Link(fault) = self.action else { return false };
        fault.effect == Effect::Cut && fault.both_ways && fault.from == fault.to.others()
    }

    /// Returns whether the step writes values that are not small, or writes at a high rate.
    pub(crate) fn is_heavy_write(&self) -> bool {
        let Action::Write { bytes, times, .. } = self.action else { return false };
        bytes > SMALL_BYTES || (times > 1 && self.lasts / (times - 1) < HEAVY_WRITE_INTERVAL)
    }

    /// Returns whether the step has begun and not yet ended.
    pub(crate) fn is_active(&self, now: Duration) -> bool {
        (self.at..self.end()).contains(&now)
    }
}

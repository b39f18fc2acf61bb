//! The bugs that a run can have on purpose. The module `run::plant` introduces them.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Plant {
    /// A killed process keeps running.
    Survival,
    /// A member loses all its links.
    Cut,
    /// The faults of links have no effect, but the seed reports the deaths of a flapping member.
    IgnoredCut,
    /// A member pauses right after a partition has ended.
    PauseAtReunion,
    /// A member loses its streams.
    NoStreams,
    /// The links of a member are slower than the scenario says.
    SlowLinks,
    /// A member never admits the joiner.
    Refusal,
    /// The application waits only for members, and not until its node has settled.
    PrematureSettling,
    DoubleDelivery,
    LostDelivery,
    /// Calls and key commands return minutes too late.
    LateReturn,
    /// A member replaces its key by one that no other member has.
    ForeignKey,
    /// A member gets the first key back after the rotation.
    RestoredKey,
    /// A member keeps tasks, streams and memory, and sends for ever.
    Leak,
    Panic,
    /// Two processes with one name cannot reach each other.
    SeparateTwins,
    /// A member has no keyring file, and so blocks the schedule.
    NoKeyringFile,
    /// A rotation ends with a key of a member that was given up.
    ReusedKey,
    /// A member encrypts with another key than the others, which all of them have.
    SecondPrimary,
    /// The excluded host gets the new join key.
    LeakedJoinKey,
    /// The same as `ForeignKey`, at the seed of an ordinary day.
    BadDay,
    /// A process of an ordinary day exits after its leave, without a shutdown.
    NoShutdown,
    /// A small WAN cluster has the suspicion timeout that its size alone would give it.
    ShortSuspicion,
    /// The applications ignore the states of their peers.
    LostMerge,
    /// A member that has every broadcast is told that it has missed some.
    FalseLoss,
}

use std::time::{SystemTime, UNIX_EPOCH};

use memberlist::{Config, Member, Memberlist, Transport};

/// Writes the start time into the meta. Pass `SystemTime::now()`.
pub fn announce_start(config: &mut Config, started: SystemTime) {
    let millis = started.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    config.meta = millis.to_string().into();
}

/// Returns the live member with the earliest start time. The lowest name wins a tie.
pub fn oldest<T: Transport>(node: &Memberlist<T>) -> Option<Member> {
    let started = |member: &Member| String::from_utf8_lossy(member.meta()).parse::<u64>().ok();
    let candidates = node.members().into_iter().filter(|member| started(member).is_some());
    candidates.min_by_key(|member| (started(member), member.name().to_owned()))
}

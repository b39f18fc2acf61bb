//! Reports as aligned plain text.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use super::keys::{JoinKeyRow, KeyRow, KeysReport};
use super::report::{Counts, Diagnosis, MemberReport, NodeReport, Report};
use super::sanitize::{clean, line};

impl NodeReport {
    fn text(&self, event: &str) -> String {
        let mut rest = self.addr.to_string();
        if self.addr != self.advertise {
            rest.push_str(&format!(", advertised as {}", self.advertise));
        }
        rest.push_str(&format!("  over {}", self.transport));
        if self.wire != "native" {
            rest.push_str(&format!("  wire {}", self.wire));
        }
        let mut rest = with_zone(rest, self.zone.as_deref());
        if !self.label.is_empty() {
            rest.push_str(&format!("  label {:?}", self.label));
        }
        if let Some(key) = &self.key {
            rest.push_str(&format!("  key {key}"));
        }
        if let Some(plaintext) = self.plaintext {
            rest.push_str(&format!(" ({})", plaintext.text()));
        }
        if let Some(http) = self.http {
            rest.push_str(&format!("  http {http}"));
        }
        line(event, &self.name, &with_tags_or_meta(rest, self.tags.as_ref(), &self.meta))
    }
}

impl Report {
    #[expect(clippy::too_many_lines, reason = "a table with one arm for each variant")]
    pub(super) fn text(&self) -> String {
        match self {
            Self::Ready(node) => node.text("ready"),
            Self::Leaving { name, signal } => {
                line("leaving", name, &format!("after {signal}; repeat it to exit at once"))
            }
            Self::Stopped { name } => line("stopped", name, ""),
            Self::Error { error, .. } => line("error", "", error),

            Self::Join(member) => member.text("join"),
            Self::Leave(member) => member.text("leave"),
            Self::Dead(member) => member.text("dead"),
            Self::Suspect(member) => member.text("suspect"),
            Self::Alive(member) => member.text("alive"),
            Self::Update(member) => member.text("update"),
            Self::Forgotten { name } => line("forgotten", name, ""),
            Self::NameLost { name, owner } => line(
                "name_lost",
                name,
                &format!("the process at {owner} keeps this name; this node is silent"),
            ),
            Self::BroadcastsMissed => line(
                "broadcasts_missed",
                "",
                "this node was cut off, or its output was read too slowly",
            ),
            Self::Conflict { name, addr, other } => {
                let claim = format!("the member at {addr} has this name; {other} uses it too");
                line("conflict", name, &claim)
            }
            Self::Refuted { accusation, by, .. } => {
                let text = match accusation.as_str() {
                    "left" => "this node rejoined after leaving".to_owned(),
                    "alive" => "other members had an outdated record of this node".to_owned(),
                    state => format!("reported this node as {state}; this node refuted it"),
                };
                line("refuted", by.as_deref().unwrap_or("a member"), &text)
            }
            Self::PrimaryKey { key } => line("key", "", &format!("encrypts with key {key}")),
            Self::Awareness { score } => line("awareness", "", &format!("health score {score}")),
            Self::Snapshot { missed, members } => {
                let title = format!("{missed} events were missed; the current members are");
                table(line("snapshot", "", &title), members, &[])
            }
            Self::Message { name, addr, is_relayed, reliable, text, .. } => {
                let addr = if *is_relayed { format!("via {addr}") } else { addr.to_string() };
                let how = if *reliable { "reliable" } else { "packet" };
                let name = name.as_deref().unwrap_or_default();
                line("message", name, &format!("{addr:<21}  {how:<8}  {text}"))
            }

            Self::UserEvent { name, text, .. } => line("event", name, text),
            Self::Query { name, by, text, .. } => line("query", name, &format!("{by:<16}  {text}")),

            Self::State { join, text, .. } => {
                let when = if *join { "join" } else { "exchange" };
                line("state", "", &format!("{when:<8}  {text}"))
            }

            Self::Info { node, version, uptime_s, state, members, score, credentials } => {
                let rest = format!(
                    "{state}, live members: {members}, health score {score}, up for {}, version {version}",
                    humantime::format_duration(Duration::from_secs(*uptime_s))
                );
                let lines =
                    [rest].into_iter().chain(credentials.lines()).map(|text| line("", "", &text));
                format!("{}\n{}", node.text("info"), lines.collect::<Vec<_>>().join("\n"))
            }
            Self::Members { members, gone } => {
                let title = format!("{} live, {} left or failed", members.len(), gone.len());
                table(line("members", "", &title), members, gone)
            }
            Self::Joined { seeds, members } => {
                let seeds = seeds.join(", ");
                let rest = match members {
                    1 => format!("only this node itself answered at {seeds}"),
                    _ => format!("a cluster of {members} members, through {seeds}"),
                };
                line("joined", "", &rest)
            }
            Self::Broadcast { bytes } => line("broadcast", "", &format!("{bytes} bytes")),
            Self::Sent { name, bytes, reliable } => {
                let how = if *reliable { "" } else { ", best effort" };
                line("sent", name, &format!("{bytes} bytes{how}"))
            }
            Self::Pong { name, addr, rtt_ms } => {
                let addr = addr.map(|addr| addr.to_string()).unwrap_or_default();
                line("pong", name, &format!("{addr:<21}  {rtt_ms:.3} ms"))
            }
            Self::Meta { name, meta } => line("meta", name, meta),
            Self::MemberState(state) => state.text(),
            Self::Explain(diagnosis) => diagnosis.text("explain"),
            Self::Health(diagnosis) => diagnosis.text("health"),
            Self::Stats(counts) => counts.text(),
            Self::Settings { settings } => {
                let setting = |(field, value): (&String, &serde_json::Value)| {
                    line("setting", "", &format!("{field} {value}"))
                };
                settings.iter().map(setting).collect::<Vec<_>>().join("\n")
            }
            Self::Set { field, value } => line("set", "", &format!("{field} {value}")),
            Self::Keys(keys) => keys.text(),
            Self::Tls { cert, starts_at: Some(time), .. } => {
                line("tls", "scheduled", &format!("{cert} takes effect at {time}"))
            }
            Self::Tls { cert, error, .. } => match error {
                None => line("tls", "reloaded", &format!("new connections use {cert}")),
                Some(error) => {
                    let rest = format!("{error}; the previous certificates stay in use");
                    line("tls", "not reloaded", &rest)
                }
            },
            Self::Answer { name, text, .. } => line("answer", name, text),
            Self::Answered { answers, members } => {
                line("answered", "", &format!("by {answers} of {members} members"))
            }
            Self::Reachability { reached, missing, unexpected } => {
                let mut rest = format!("{reached} of {} members", reached + missing.len());
                for (what, names) in [("missing", missing), ("no live members", unexpected)] {
                    if !names.is_empty() {
                        rest.push_str(&format!("; {what}: {}", names.join(", ")));
                    }
                }
                line("reached", "", &rest)
            }
            Self::Rtt { one, other, rtt_ms } => {
                line("rtt", one, &format!("{other:<16}  {rtt_ms:.3} ms, estimated"))
            }
            Self::Tags { tags } => line("tags", "", &tag_list(tags)),
            Self::ForceLeave { name } => {
                line("removed", name, "it will rejoin if it is still alive")
            }
            Self::Left { name } => line("left", name, "still running; \"join ADDR\" returns"),
            Self::Help { commands } => {
                let lines = commands.iter().map(|(command, what)| line("help", command, what));
                lines.collect::<Vec<_>>().join("\n")
            }
        }
    }
}

impl KeysReport {
    /// Returns the report as a table of several lines.
    fn text(&self) -> String {
        let key = self.key.as_ref().map(|key| format!("{key}  ")).unwrap_or_default();
        let did = if self.step == "list" { "answered" } else { "did it" };
        let title = format!("{key}{} of {} members {did}", self.done, self.members);
        let mut text = line("keys", self.step, &title);
        if let Some(note) = self.note {
            let _ = write!(text, "; {note}");
        }
        text.push_str("\n  fingerprint       bits  held by  seals with it");
        for row in &self.keys {
            let KeyRow { fingerprint, bits, held_by, primary_of, removed_in_s, .. } = row;
            let _ =
                write!(text, "\n  {fingerprint:<16}  {bits:>4}  {held_by:>7}  {primary_of:>13}");
            match removed_in_s.map(std::time::Duration::from_secs) {
                Some(left) if left.is_zero() => text.push_str("  due for removal"),
                Some(left) => text += &format!("  removed in {}", humantime::format_duration(left)),
                None => {}
            }
        }
        for JoinKeyRow { fingerprint, held_by, missing_at } in &self.join_keys {
            let _ = write!(text, "\n  join key {fingerprint}, held by {held_by}");
            if !missing_at.is_empty() {
                let _ = write!(text, "; missing at {}", clean(&missing_at.join(", ")));
            }
        }
        if self.resumed {
            text.push_str("\n  note    this finished an earlier rotation, and made no new key; `keys rotate` now makes one");
        }
        for row in &self.keys {
            for name in &row.still_admits {
                let _ = write!(
                    text,
                    "\n  warning {}: was given up, but key {} still admits it",
                    clean(name),
                    row.fingerprint
                );
            }
        }
        for (name, why) in &self.failures {
            let _ = write!(text, "\n  failed  {}: {}", clean(name), clean(why));
        }
        for name in &self.absent {
            let _ = write!(text, "\n  away    {}: not asked", clean(name));
        }
        text + &self.warnings()
    }

    /// Returns the lines that ask for an action, each after a line break.
    fn warnings(&self) -> String {
        let mut text = String::new();
        let warnings = [
            (
                &self.missed_exclusion,
                "has missed this command; unless it is the excluded host, give it only this join key, and repeat the command after its return",
            ),
            (
                &self.blocking,
                "has failed, and keeps old keys from being removed; see `keys give-up`",
            ),
            (&self.locked_out, "has failed, and is locked out unless it has a remaining key"),
            (
                &self.left,
                "has left recently, and needs a copy of the keyring to return; `keys rotate --grace 1d` avoids that",
            ),
            (
                &self.unsaved,
                "cannot store its keys, so a restart undoes changes; give it a writable --keyring",
            ),
            (
                &self.stale,
                "its keyring file is stale, since it has a removed or replaced key; copy a current file to it",
            ),
        ];
        for (names, warning) in warnings {
            for name in names {
                let _ = write!(text, "\n  warning {}: {warning}", clean(name));
            }
        }
        if let Some(plaintext) = self.plaintext {
            let _ = write!(
                text,
                "\n  warning this node {}; once all members have reached this step, restart them without {}",
                plaintext.text(),
                plaintext.next_flag()
            );
        }
        if let Some(reason) = &self.overdue {
            let _ = write!(text, "\n  overdue {}", clean(reason));
        }
        text
    }
}

impl Diagnosis {
    /// Returns the text with all lines after the first one indented.
    fn text(&self, word: &str) -> String {
        let mut lines = self.text.iter().map(|text| clean(text));
        let mut all = line(word, &self.name, &lines.next().unwrap_or_default());
        lines.for_each(|text| all.push_str(&format!("\n  {text}")));
        all
    }
}

const UNSTEADY: &str = "  (not steady)";

impl MemberReport {
    fn text(&self, word: &str) -> String {
        let rest = with_zone(format!("{:<21}", self.addr), self.zone.as_deref());
        let mut rest = with_tags_or_meta(rest, self.tags.as_ref(), &self.meta);
        if !self.steady {
            rest.push_str(UNSTEADY);
        }
        if let Some(reason) = &self.reason {
            rest.push_str(&format!("  {reason}"));
        }
        line(word, &self.name, &rest)
    }
}

impl Counts {
    fn text(&self) -> String {
        let title = format!("health score {}, {} live members", self.score, self.members);
        let mut text = line("stats", &self.name, &title);
        for (word, counts) in [("counted", &self.counts), ("dropped", &self.drops)] {
            for (what, count) in counts {
                let _ = write!(text, "\n{}", line(word, "", &format!("{count:>8} {what}")));
            }
        }
        text
    }
}

/// Formats a list of members as a table below a title.
fn table(title: String, members: &[MemberReport], gone: &[MemberReport]) -> String {
    let all = || members.iter().chain(gone);
    let width = |of: fn(&MemberReport) -> usize| all().map(of).max().unwrap_or(0);
    let names = width(|member| clean(&member.name).chars().count());
    let addrs = width(|member| member.addr.to_string().len());
    let zones =
        width(|member| member.zone.as_ref().map_or(0, |zone| clean(zone).chars().count() + 2));
    let mut text = title;
    for member in all() {
        let name = clean(&member.name);
        let addr = member.addr.to_string();
        let meta = member.tags.as_ref().map_or_else(|| clean(&member.meta), tag_list);
        let zone = clean(member.zone.as_deref().unwrap_or_default());
        let row =
            format!("  {name:<names$}  {addr:<addrs$}  {:<7}  {zone:<zones$}{meta}", member.state);
        text.push('\n');
        text.push_str(row.trim_end());
        if !member.steady {
            text.push_str(UNSTEADY);
        }
    }
    text
}

fn with_zone(text: String, zone: Option<&str>) -> String {
    match zone {
        Some(zone) => format!("{text}  zone {zone}"),
        None => text,
    }
}

fn with_tags_or_meta(
    mut text: String,
    tags: Option<&BTreeMap<String, String>>,
    meta: &str,
) -> String {
    match tags {
        Some(tags) if tags.is_empty() => {}
        Some(tags) => text.push_str(&format!("  tags {}", tag_list(tags))),
        None if !meta.is_empty() => text.push_str(&format!("  meta {meta:?}")),
        None => {}
    }
    text
}

/// Formats tags like `serf members`.
fn tag_list(tags: &BTreeMap<String, String>) -> String {
    let tag = |(key, value): (&String, &String)| format!("{}={}", clean(key), clean(value));
    tags.iter().map(tag).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use memberlist::Member;

    use super::*;

    #[test]
    fn a_zone_cannot_reverse_the_table() {
        let member = Member::new("a".parse().unwrap(), ([10, 0, 0, 1], 7946).into());
        let report = MemberReport { zone: Some("eu\u{202e}1".to_owned()), ..(&member).into() };
        let text = table(String::new(), &[report], &[]);
        assert!(text.ends_with(r"eu\u{202e}1"), "{text}");
    }
}

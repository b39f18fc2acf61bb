//! Serializes a node's health (cargo feature `serde`).

use serde::{Serialize, Serializer};

use super::explain::Health;

#[derive(Serialize)]
#[serde(rename = "Health")]
struct Written {
    score: u32,
    max_score: u32,
    probe_interval_seconds: f64,
    changes: Vec<Change>,
    stalls: Vec<Stall>,
    last_packet_seconds_ago: Option<f64>,
    findings: Vec<String>,
}

#[derive(Serialize)]
struct Change {
    seconds_ago: f64,
    score: u32,
    cause: String,
}

#[derive(Serialize)]
struct Stall {
    seconds_ago: f64,
    late_seconds: f64,
}

/// Writes times as seconds before [`asked_at`](Health::asked_at), and causes and findings as text.
impl Serialize for Health {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ago = |time| self.asked_at.saturating_duration_since(time).as_secs_f64();
        let changes = self.changes.iter().map(|change| Change {
            seconds_ago: ago(change.at),
            score: change.score,
            cause: change.cause.to_string(),
        });
        let stalls = self.stalls.iter().map(|stall| Stall {
            seconds_ago: ago(stall.ended),
            late_seconds: stall.late.as_secs_f64(),
        });

        let written = Written {
            score: self.score,
            max_score: self.max_score,
            probe_interval_seconds: self.probe_interval.as_secs_f64(),
            changes: changes.collect(),
            stalls: stalls.collect(),
            last_packet_seconds_ago: self.last_packet.map(ago),
            findings: self.findings.iter().map(ToString::to_string).collect(),
        };
        written.serialize(serializer)
    }
}

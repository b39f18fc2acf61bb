//! The state of the keys and certificates, for `info`.

use std::time::Duration;

use memberlist::{Memberlist, Transport};
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct Credentials {
    #[serde(skip_serializing_if = "Option::is_none")]
    keyring: Option<Keyring>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<Tls>,
}

#[derive(Serialize)]
struct Keyring {
    primary_age_s: u64,
    primary_messages: u64,
    next_step_in_s: Option<u64>,
    overdue: Option<String>,
    unsaved: bool,
    reload_error: Option<String>,
}

#[derive(Serialize)]
struct Tls {
    expires: Option<String>,
    ca_expires: Option<String>,
    problem: Option<String>,
    reload_error: Option<String>,
}

impl Credentials {
    pub(crate) fn of(node: &Memberlist<impl Transport>) -> Self {
        let date = |time| humantime::format_rfc3339_seconds(time).to_string();
        let keyring = node.keys().map(|keys| keys.status()).map(|status| Keyring {
            primary_age_s: status.primary_age.as_secs(),
            primary_messages: status.primary_messages,
            next_step_in_s: status.next_step_in.map(|time| time.as_secs()),
            overdue: status.overdue,
            unsaved: status.is_unsaved,
            reload_error: status.reload_error,
        });
        let tls = node.transport().certificate_status().map(|status| Tls {
            expires: status.expires_at.map(date),
            ca_expires: status.ca_expires_at.map(date),
            problem: status.problem,
            reload_error: status.reload_error,
        });
        Self { keyring, tls }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let labelled = |label: &str, text: &Option<String>| {
            text.as_ref().map(|text| format!("{label} {text}"))
        };
        let mut lines = Vec::new();
        if let Some(keyring) = &self.keyring {
            let age = humantime::format_duration(Duration::from_secs(keyring.primary_age_s));
            lines.push(format!("the key has been primary for {age}"));
            lines.push(format!(
                "the cluster has encrypted about {} messages with it",
                keyring.primary_messages
            ));
            let next = keyring
                .next_step_in_s
                .map(|time| humantime::format_duration(Duration::from_secs(time)).to_string());
            lines.extend(labelled("the next key rotation step is due in", &next));
            lines.extend(labelled("the key rotation is overdue:", &keyring.overdue));
            lines.extend(
                keyring
                    .unsaved
                    .then(|| "the keyring is not saved; a restart undoes its changes".to_owned()),
            );
            lines.extend(labelled("the keyring file is not in effect:", &keyring.reload_error));
        }
        if let Some(tls) = &self.tls {
            lines.extend(labelled("the certificate expires at", &tls.expires));
            lines.extend(labelled("the CA expires at", &tls.ca_expires));
            lines.extend(tls.problem.clone());
            lines.extend(labelled("the last certificate reload failed:", &tls.reload_error));
        }
        lines
    }
}

//! Finds the entries of the table `agent` that override another value in the same file.

use memberlist::SettingsFile;
use memberlist::any_transport::Advertise;
use serde_json::Value;

use super::address::parse_bind;

/// Returns a warning for each such entry. No warning repeats a value, which may be a key.
pub(super) fn find(file: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (flag, value) in file["agent"].as_object().into_iter().flatten() {
        let Some(overriding) = effect(flag, value) else { continue };

        for setting in settings_of(flag) {
            let mut written = setting.split('.').fold(file, |table, name| &table[name]);
            if setting == "transport.bind_addrs" {
                // The list stays if it starts with the entry's address.
                written = &written[0];
            }

            let written = normal_form(flag, written);
            if !written.is_empty() && written != normal_form(flag, &overriding) {
                warnings.push(format!(
                    "`agent.{flag}` and `{setting}` disagree, and `agent.{flag}` wins in this file; keep the intended value, but only outside `agent`"
                ));
            }
        }
    }
    warnings
}

/// Returns all settings that an entry overrides.
fn settings_of(flag: &str) -> impl Iterator<Item = &'static str> {
    let further: &[&'static str] = match flag {
        "advertise" => &["transport.advertise_network"],
        "bind" => &["transport.bind_addrs"],
        "join_key_file" => &["encryption.join_keys"],
        "tls_dir" => &["transport.tls.ca", "transport.tls.cert", "transport.tls.key"],
        "zone" => &["zone"],
        _ => &[],
    };
    SettingsFile::setting_of_flag(flag).into_iter().chain(further.iter().copied())
}

/// Returns the value that an entry gives to its setting, or `None` if the entry overrides nothing.
fn effect(flag: &str, value: &Value) -> Option<Value> {
    let can_switch_off = flag.starts_with("bind_name") || flag.ends_with("_crashes");
    match flag {
        // These seeds add to the others.
        "join" => None,
        _ if value == false && !can_switch_off => None,
        _ if value.as_array().is_some_and(Vec::is_empty) => None,
        "no_require_label" => Some("optional".into()),
        _ if flag.starts_with("no_") => Some(false.into()),
        _ => Some(value.clone()),
    }
}

/// Returns the same string for two spellings of one value.
fn normal_form(flag: &str, value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Array(items) => {
            Vec::from_iter(items.iter().map(|item| normal_form(flag, item))).join(":")
        }
        Value::String(text) => respelled(flag, text).unwrap_or_else(|| text.clone()),
        other => other.to_string(),
    }
}

fn respelled(flag: &str, text: &str) -> Option<String> {
    match flag {
        "bind" => Some(parse_bind(text).ok()?.to_string()),
        "advertise" => Some(format!("{:?}", text.parse::<Advertise>().ok()?)),
        "grace_period" | "rotate_every" => {
            Some(format!("{:?}", humantime::parse_duration(text).ok()?))
        }
        "join_key_file" | "keyring" | "tls_ca" | "tls_cert" | "tls_crl" | "tls_dir" | "tls_key" => {
            let path = std::path::absolute(text).ok()?;
            Some(path.components().as_path().display().to_string())
        }
        "no_require_label" | "preset" | "transport" | "wire" => Some(text.to_lowercase()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::args::Args;
    use crate::cli::given::name_in_file;

    #[test]
    fn only_different_values_conflict() {
        for (entry, setting, conflicts) in [
            ("rotate_every = '9h'", "encryption.rotate_every = '1h'", 1),
            ("rotate_every = '60m'", "encryption.rotate_every = '1h'", 0),
            ("bind = '10.0.0.1'", "transport.bind_addr = '10.0.0.1:7946'", 0),
            ("bind = '::1'", "transport.bind_addrs = ['[::1]:7946', '10.0.0.1']", 0),
            ("bind = '::1'", "transport.bind_addrs = ['10.0.0.1']", 1),
            ("transport = 'TCP'", "transport.kind = 'tcp'", 0),
            ("tls_dir = 'a'", "transport.tls.ca = 'b'", 1),
            ("tls_dir = 'a'", "transport.tls.dir = './a/'", 0),
            ("keyring = 'a'", "encryption.keyring_file = 'b'", 1),
            ("join = 'a'", "seeds = ['b']", 0),
            ("zone = 'a'", "zone = 'b'", 1),
            ("no_compress = true", "protocol.compression = true", 1),
            ("no_compress = false", "protocol.compression = false", 0),
            ("bind_name = false", "transport.tls.bind_names = true", 1),
            ("transport = 'quic'", "", 0),
        ] {
            let file = toml::from_str(&format!("agent.{entry}\n{setting}")).unwrap();
            assert_eq!(find(&file).len(), conflicts, "{entry}, {setting}");
        }
    }

    /// A program warns of each flag that has a setting.
    #[test]
    fn each_flag_has_a_setting_unless_only_the_agent_or_serf_uses_it() {
        let mut flags = Vec::from_iter(Args::command().get_arguments().filter_map(name_in_file));
        flags.retain(|flag| SettingsFile::setting_of_flag(flag).is_none());
        flags.sort();
        assert_eq!(
            flags.join(" "),
            "classical_key_exchange event_handler http http_public json max_answer_bytes max_event_bytes \
             max_query_bytes no_name_resolution recommended_metric_names replay snapshot socket state tombstone_timeout"
        );
    }
}

//! Validates the transport-independent settings. `handle::builder::check` validates the rest at
//! startup.

use memberlist_protocol::wire::stream::StreamLimits;
use memberlist_protocol::{ConfigError, ConfigFault, NodeId};
use memberlist_security::Label;

use super::Config;
use crate::seeds::address::{JoinAddress, split_lists};

/// Returns a fault for each failed check, given as the field, whether it is valid, and its rule.
fn faults(checks: &[(&'static str, bool, &'static str)]) -> Vec<ConfigFault> {
    let broken = checks.iter().filter(|(_, holds, _)| !holds);
    broken.map(|&(field, _, rule)| ConfigFault { field, rule }).collect()
}

fn limit_errors(config: &Config) -> Vec<ConfigFault> {
    let limits = stream_limits(config);
    let checks = [
        (
            "seed_retry_interval",
            (1..=86_400).contains(&config.seed_retry_interval.as_secs()),
            "must be between 1 s and 1 day",
        ),
        (
            "seed_check_interval",
            config.seed_check_interval.is_zero()
                || (1..=86_400).contains(&config.seed_check_interval.as_secs()),
            "must be 0, or between 1 s and 1 day",
        ),
        ("join_concurrency", config.join_concurrency >= 1, "must be at least 1"),
        ("max_inbound_streams", config.max_inbound_streams >= 1, "must be at least 1"),
        ("message_capacity", config.message_capacity >= 1, "must be at least 1"),
        ("event_capacity", config.event_capacity >= 1, "must be at least 1"),
        (
            "max_buffered_stream_bytes",
            config.max_buffered_stream_bytes >= limits.max_message_bytes,
            "must be at least the largest message, 40 MiB",
        ),
        (
            "max_waiting_state_bytes",
            config.max_waiting_state_bytes > limits.max_user_bytes,
            "must be more than the largest user state, 20 MiB",
        ),
    ];
    faults(&checks)
}

impl Config {
    /// Checks all settings that can be checked without a transport, including those of the
    /// protocol.
    ///
    /// # Errors
    /// Returns all errors, not only the first one.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut errors = self.own_errors();
        errors.extend(self.protocol.validate().err().into_iter().flat_map(|error| error.faults));
        if errors.is_empty() { Ok(()) } else { Err(ConfigError { faults: errors }) }
    }

    /// Like `validate`, but without the protocol settings.
    pub(crate) fn own_errors(&self) -> Vec<ConfigFault> {
        let mut errors = limit_errors(self);
        let is_empty = |seed: &String| seed.trim().is_empty();
        let is_readable =
            |seed: &String| is_empty(seed) || JoinAddress::parse(seed, self.default_port).is_ok();
        let are_readable = split_lists(&self.seeds).iter().all(is_readable);
        errors.extend(faults(&[
            ("seeds", !self.seeds.iter().any(is_empty), "must not have an empty entry"),
            ("seeds", are_readable, "must be written as [name/]host[:port]"),
            ("name", NodeId::new(&self.name).is_ok(), "must have 1 to 255 bytes"),
            ("label", Label::new(&self.label).is_ok(), "must have at most 255 bytes"),
        ]));
        #[cfg(feature = "encryption")]
        if let Some(encryption) = &self.encryption {
            errors.extend(encryption.errors(self.protocol.wire_format));
        }
        errors
    }
}

#[cfg(feature = "encryption")]
impl super::Encryption {
    pub(super) fn errors(&self, format: memberlist_protocol::WireFormat) -> Vec<ConfigFault> {
        join_key_errors(self, format).into_iter().chain(schedule_errors(self, format)).collect()
    }
}

#[cfg(feature = "encryption")]
fn join_key_errors(
    encryption: &super::Encryption,
    format: memberlist_protocol::WireFormat,
) -> Option<ConfigFault> {
    let field = "encryption.join_keys";
    let join_keys = &encryption.join_keys;
    let ring = encryption.keyring.frozen();
    let rule = if join_keys.is_empty() && encryption.join_key_file.is_none() {
        return None;
    } else if join_keys.is_empty() {
        "must have the keys of `join_key_file`; set both with `with_join_key_file`"
    } else if encryption.join_key_file.is_some()
        && encryption.join_key_file == encryption.keyring_file
    {
        "must not come from the `keyring_file`, which each rotation overwrites"
    } else if format != memberlist_protocol::WireFormat::Native {
        "needs the native wire format, since Go nodes and Serf agents send no keys to new members"
    } else if join_keys.iter().any(|key| ring.install(key.clone()).is_err()) {
        "must fit into the keyring, which has room for 64 keys"
    } else {
        return None;
    };
    Some(ConfigFault { field, rule })
}

#[cfg(feature = "encryption")]
fn schedule_errors(
    encryption: &super::Encryption,
    format: memberlist_protocol::WireFormat,
) -> Vec<ConfigFault> {
    let (every, grace) = ("encryption.rotate_every", "encryption.grace_period");
    let Some(interval) = encryption.rotate_every else {
        let error = ConfigFault { field: grace, rule: "needs `rotate_every`" };
        return encryption.grace_period.map(|_| error).into_iter().collect();
    };
    let checks = [
        (every, interval.as_secs() >= 10, "must be at least 10 s"),
        (
            every,
            encryption.keyring_file.is_some() || !encryption.join_keys.is_empty(),
            "needs a `keyring_file` or a join key, or a restart would lock the node out",
        ),
        (
            every,
            format != memberlist_protocol::WireFormat::Hashicorp,
            "needs key requests, which HashiCorp's wire format does not have",
        ),
        (
            grace,
            encryption.grace_for(interval) <= interval.saturating_mul(32),
            "must be at most 32 times `rotate_every`",
        ),
    ];
    faults(&checks)
}

pub(crate) fn stream_limits(config: &Config) -> StreamLimits {
    let mut limits = StreamLimits::default();
    limits.max_meta_bytes = config.protocol.max_meta_bytes;
    limits
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn invalid_fields(config: &Config) -> Vec<&'static str> {
        config.own_errors().into_iter().map(|fault| fault.field).collect()
    }

    #[test]
    fn seed_checks_are_off_or_between_a_second_and_a_day_apart() {
        for (millis, is_valid) in [(0, true), (999, false), (1000, true), (86_401_000, false)] {
            let seed_check_interval = Duration::from_millis(millis);
            let config = Config { seed_check_interval, ..Config::lan("a") };
            assert_eq!(invalid_fields(&config).is_empty(), is_valid, "{millis} ms");
        }
    }

    #[test]
    fn an_empty_seed_is_one_error() {
        let config = Config { seeds: vec![" ".to_owned()], ..Config::lan("a") };
        assert_eq!(invalid_fields(&config), ["seeds"]);
    }

    #[cfg(feature = "encryption")]
    #[test]
    fn join_keys_must_be_loaded_and_fit_into_the_keyring() {
        use memberlist_security::{Keyring, SecretKey};

        let key = |byte| SecretKey::from_bytes(&[byte; 16]).unwrap();
        for (count, has_file, is_valid) in
            [(0, true, false), (1, true, true), (63, false, true), (64, false, false)]
        {
            let mut encryption = crate::config::Encryption::new(Keyring::new(key(0)));
            encryption.join_keys = (1..=count).map(key).collect();
            encryption.join_key_file = has_file.then(|| "join.key".into());
            let config = Config { encryption: Some(encryption), ..Config::lan("a") };

            let expected: &[&str] = if is_valid { &[] } else { &["encryption.join_keys"] };
            assert_eq!(invalid_fields(&config), expected, "{count} keys");
        }
    }
}

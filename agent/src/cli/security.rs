//! Keys, labels and compression on the command line.
//!
//! No error repeats a key. Errors name a key by its position or its fingerprint.

use std::convert::Infallible;
use std::fmt;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use memberlist::security::{KeySize, RandomnessError, SecretKey};
use memberlist::{Config, EncryptionTable, InboundLabel};

use crate::node::log::print_error;

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Keys, labels, compression")]
pub(crate) struct Security {
    /// A cluster key from "memberlist-agent keygen". Can be repeated: the first key encrypts, all
    /// keys decrypt. Visible to other local users in the process list. With an existing keyring
    /// file, --keyring is enough
    #[arg(long = "key", value_name = "BASE64", num_args = 1..)]
    keys: Vec<KeyText>,

    /// The file that stores the keys, as a Serf-style JSON list in base64. If it is missing or
    /// empty, the agent creates it from --key. Otherwise the file takes precedence
    #[arg(long, value_name = "FILE")]
    keyring: Option<PathBuf>,

    /// A file with the join key, from "memberlist-agent keygen". New members use it to fetch the
    /// current key, and rotations never remove it. The agent reloads the file when it changes, and
    /// never writes it
    #[arg(long, value_name = "FILE")]
    join_key_file: Option<PathBuf>,

    /// Replace the key at this age, such as 30d (at least 10s), and before it has encrypted too
    /// many messages. Needs --join-key-file, or a --keyring that the agent can write
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    rotate_every: Option<Duration>,

    /// How long a scheduled rotation keeps the previous key for members that have left
    /// [default: 1d, or half of --rotate-every if that is shorter]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    grace_period: Option<Duration>,

    /// Allow running without keys or certificates on an address other than loopback. Anyone who can
    /// reach the node then controls the cluster
    #[arg(long)]
    insecure: bool,

    /// Send without encryption, while a running cluster is being encrypted
    #[arg(long)]
    no_encrypt_outgoing: bool,

    /// Accept unencrypted traffic, while a running cluster is being encrypted
    #[arg(long)]
    no_verify_incoming: bool,

    /// Accept the encryption of old Go nodes (protocol version 1), which does not authenticate the
    /// version
    #[arg(long)]
    accept_v0: bool,

    /// The name of the cluster, the same on all its nodes. Nodes with different labels ignore each
    /// other
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,

    /// Omit the label, while adding one to a running cluster
    #[arg(long)]
    no_label_outgoing: bool,

    /// Accept unlabelled traffic, while adding a label to a running cluster
    #[arg(long)]
    no_require_label: bool,

    /// Send without compression. Compressed traffic is accepted
    #[arg(long)]
    no_compress: bool,
}

/// The text of a key. It is never printed.
#[derive(Clone)]
struct KeyText(String);

impl FromStr for KeyText {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyText(..)")
    }
}

impl Security {
    /// Checks that the flags fit each other. With a settings file, they may also depend on its
    /// contents. Opens no file.
    pub(crate) fn check(&self, has_file: bool) -> Result<(), String> {
        // The agent would create a file whose name is the secret, or print it in an error.
        if self.keyring.as_deref().is_some_and(EncryptionTable::is_pasted_key) {
            return Err(
                "--keyring needs the path of a file; give a key itself with --key".to_owned()
            );
        }
        if self.join_key_file.as_deref().is_some_and(EncryptionTable::is_pasted_key) {
            return Err("--join-key-file needs the path of a file, not a key".to_owned());
        }
        if has_file {
            return Ok(());
        }

        let keyless = self.is_keyless();
        let labelless = self.label.as_deref().unwrap_or_default().is_empty();
        let is_scheduled = self.rotate_every.is_some();
        let survives_restarts = self.keyring.is_some() || self.join_key_file.is_some();
        let key_flags = "--join-key-file, --key or --keyring";
        let switches = [
            (is_scheduled && !survives_restarts, "--rotate-every", "--keyring or --join-key-file"),
            (self.grace_period.is_some() && !is_scheduled, "--grace-period", "--rotate-every"),
            (self.no_encrypt_outgoing && keyless, "--no-encrypt-outgoing", key_flags),
            (self.no_verify_incoming && keyless, "--no-verify-incoming", key_flags),
            (self.accept_v0 && keyless, "--accept-v0", key_flags),
            (self.no_label_outgoing && labelless, "--no-label-outgoing", "--label"),
            (self.no_require_label && labelless, "--no-require-label", "--label"),
        ];
        match switches.iter().find(|(alone, ..)| *alone) {
            Some((_, switch, needs)) => Err(format!("{switch} has no effect without {needs}")),
            None => Ok(()),
        }
    }

    /// Applies the flags to the library's tables. Opens no file.
    pub(crate) fn apply(
        &self,
        config: &mut Config,
        encryption: &mut Option<EncryptionTable>,
    ) -> Result<(), String> {
        config.insecure |= self.insecure;
        config.protocol.compression &= !self.no_compress;
        if let Some(label) = &self.label {
            config.label = label.clone();
        }
        config.label_outgoing &= !self.no_label_outgoing;
        if self.no_require_label {
            config.inbound_label = InboundLabel::Optional;
        }

        let needs_keys = !self.is_keyless() || self.rotate_every.or(self.grace_period).is_some();
        if needs_keys || encryption.is_some() {
            self.apply_to_encryption(encryption.get_or_insert_default())?;
        }
        Ok(())
    }

    fn apply_to_encryption(&self, table: &mut EncryptionTable) -> Result<(), String> {
        if self.has_key() {
            table.keys = self.keys()?;
        }
        if let Some(path) = &self.keyring {
            table.keyring_file = Some(path.clone());
        }
        if let Some(path) = &self.join_key_file {
            table.join_key_file = Some(path.clone());
            table.join_keys.clear();
        }

        if self.no_encrypt_outgoing {
            table.encrypt_outgoing = Some(false);
        }
        if self.no_verify_incoming {
            table.verify_incoming = Some(false);
        }
        if self.accept_v0 {
            table.accept_v0 = Some(true);
        }
        table.rotate_every = self.rotate_every.or(table.rotate_every);
        table.grace_period = self.grace_period.or(table.grace_period);
        Ok(())
    }

    /// Returns whether no flag gives the node keys.
    fn is_keyless(&self) -> bool {
        self.keys.is_empty() && self.keyring.is_none() && self.join_key_file.is_none()
    }

    pub(crate) fn has_key(&self) -> bool {
        !self.keys.is_empty()
    }

    pub(super) fn keys(&self) -> Result<Vec<SecretKey>, String> {
        let key = |(at, text): (usize, &KeyText)| {
            SecretKey::from_base64(&text.0)
                .map_err(|error| format!("--key number {}, read as base64: {error}", at + 1))
        };
        self.keys.iter().enumerate().map(key).collect()
    }
}

/// Prints a new key for a cluster, in base64.
///
/// If the output is a new file, only its owner can read it afterwards.
#[derive(Parser, Debug)]
#[command(bin_name = "memberlist-agent keygen")]
pub(crate) struct Keygen {
    /// The length of the key in bits
    #[arg(long, value_enum, default_value_t = Bits::Bits256)]
    bits: Bits,
}

#[derive(Clone, Copy, ValueEnum, Debug)]
enum Bits {
    #[value(name = "128")]
    Bits128,
    #[value(name = "192")]
    Bits192,
    #[value(name = "256")]
    Bits256,
}

impl Keygen {
    pub(crate) fn print(&self) -> Result<ExitCode, String> {
        let size = match self.bits {
            Bits::Bits128 => KeySize::Bits128,
            Bits::Bits192 => KeySize::Bits192,
            Bits::Bits256 => KeySize::Bits256,
        };
        let key = SecretKey::generate(size).map_err(|error: RandomnessError| error.to_string())?;
        #[cfg(unix)]
        if let Err(error) = make_output_private() {
            print_error(&format!(
                "warning: could not stop other users from reading the key file: {error}; run `chmod 600` on it"
            ));
        }

        let mut output = std::io::stdout().lock();
        writeln!(output, "{}", key.to_base64().as_str())
            .and_then(|()| output.flush())
            .map_err(|error| format!("could not write the key: {error}"))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Sets mode 0600 on an empty output file that all users can read. Any other file keeps its mode,
/// because its owner has chosen who reads it, such as a service's group.
#[cfg(unix)]
fn make_output_private() -> std::io::Result<()> {
    use std::fs::{File, Permissions};
    use std::os::fd::AsFd;
    use std::os::unix::fs::PermissionsExt;

    let output = File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = output.metadata()?;
    let is_new_file = metadata.is_file() && metadata.len() == 0;
    if is_new_file && metadata.permissions().mode() & 0o004 != 0 {
        output.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}

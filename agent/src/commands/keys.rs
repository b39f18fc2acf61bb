//! The `keys` commands.

use memberlist::security::{Fingerprint, KeyError, Keyring, SecretKey};
use memberlist::{KeyFailure, Keys, KeysError, Memberlist, Transport};
use memberlist_serf::{KeyCommand, Serf, Status};

use crate::output::keys::KeysReport;
use crate::output::report::Report;

/// A `keys` command.
#[derive(Debug)]
pub(crate) enum KeysCommand {
    List,
    Install(SecretKey),
    Activate {
        key: Fingerprint,
        force: bool,
    },
    Remove {
        key: Fingerprint,
        force: bool,
    },
    Rotate {
        key: Option<SecretKey>,
        force: bool,
    },
    /// With `--here`: changes this node only.
    Here(HereStep),
}

/// A change to the keyring of this node only.
#[derive(Debug)]
pub(crate) enum HereStep {
    Install(SecretKey),
    Activate(Fingerprint),
    Remove(Fingerprint),
}

impl KeysCommand {
    /// Parses the words after `keys`. Errors do not repeat them, because one may be a key.
    pub(crate) fn parse(rest: &str) -> Result<Self, String> {
        let (flags, words): (Vec<&str>, Vec<&str>) =
            rest.split_whitespace().partition(|word| ["--force", "--here"].contains(word));
        let (force, here) = (flags.contains(&"--force"), flags.contains(&"--here"));
        if here {
            return HereStep::parse(&words, force).map(Self::Here);
        }
        let (command, forcible) = match words[..] {
            ["list"] => (Self::List, false),
            ["install", key] => (Self::Install(parse_key(key)?), false),
            ["activate", key] => (Self::Activate { key: parse_fingerprint(key)?, force }, true),
            ["remove", key] => (Self::Remove { key: parse_fingerprint(key)?, force }, true),
            ["rotate"] => (Self::Rotate { key: None, force }, true),
            ["rotate", key] => (Self::Rotate { key: Some(parse_key(key)?), force }, true),
            ["install"] => return Err("keys install needs one KEY".to_owned()),
            ["activate" | "remove"] => {
                return Err("keys activate and keys remove need one fingerprint or KEY".to_owned());
            }
            ["list" | "install" | "activate" | "remove" | "rotate", ..] => {
                return Err("this keys command has too many words".to_owned());
            }
            _ => return Err("keys needs list, install, activate, remove or rotate".to_owned()),
        };
        match force && !forcible {
            true => {
                Err("--force works only with keys activate, keys remove and keys rotate".to_owned())
            }
            false => Ok(command),
        }
    }

    /// Executes the command on every live member, or with `--here` on this node.
    pub(crate) async fn execute(self, node: &Memberlist<impl Transport>) -> Report {
        let Some(keys) = node.keys() else {
            let text = "this node has no keys; start it with --key or --keyring";
            return Report::error(Some("keys"), text);
        };
        match self.run(keys).await {
            Ok(report) => Report::Keys(report),
            Err(StepError(text)) => Report::error(Some("keys"), text),
        }
    }

    /// Executes the command on every member of a Serf pool, or with `--here` on this node.
    pub(crate) async fn execute_in_pool<T: Transport>(self, pool: &Serf<T>) -> Report {
        let Some(keyring) = pool.keyring() else { return self.execute(pool.memberlist()).await };
        let find = |wanted: Fingerprint| {
            let found = keyring.keys().into_iter().find(|key| key.fingerprint() == wanted);
            found.ok_or("this node does not have the key; use the key instead of its fingerprint")
        };
        let (step, key) = match self {
            Self::Here(_) => return self.execute(pool.memberlist()).await,
            Self::List => ("list", Ok(KeyCommand::List)),
            Self::Install(key) => ("install", Ok(KeyCommand::Install(key))),
            Self::Activate { key, .. } => ("activate", find(key).map(KeyCommand::Use)),
            Self::Remove { key, force: false } if !failed_members(pool).is_empty() => {
                return kept_key(pool, key);
            }
            Self::Remove { key, .. } => ("remove", find(key).map(KeyCommand::Remove)),
            Self::Rotate { key: Some(key), force } => {
                return rotate(pool, keyring, key, force).await;
            }
            // New members need the key, and no command shows it.
            Self::Rotate { key: None, .. } => {
                let text =
                    "in a Serf pool, rotate needs a KEY; `memberlist-agent keygen` prints one";
                return Report::error(Some("keys"), text);
            }
        };
        match key {
            Ok(command) => in_pool(pool, step, &command).await,
            Err(error) => Report::error(Some("keys"), error),
        }
    }

    async fn run<T: Transport>(self, keys: Keys<'_, T>) -> Result<KeysReport, StepError> {
        let mut note = None;
        let (step, key, report) = match self {
            Self::List => ("list", None, keys.list().await),
            Self::Install(key) => ("install", Some(key.fingerprint()), keys.install(key).await),
            Self::Activate { key, force } => {
                ("activate", Some(key), checked_unless(force, keys).activate(key).await?)
            }
            Self::Remove { key, force } => {
                // The key is removed even if no member reports it: one may have received it just now.
                let before = keys.list().await;
                let unknown = before.is_complete() && !before.keys().contains_key(&key);
                note = unknown.then_some("no member had this key");
                ("remove", Some(key), checked_unless(force, keys).remove(key).await?)
            }
            Self::Rotate { key: None, force } => {
                let (key, report) = checked_unless(force, keys).rotate().await?;
                ("rotate", Some(key), report)
            }
            Self::Rotate { key: Some(key), force } => (
                "rotate",
                Some(key.fingerprint()),
                checked_unless(force, keys).rotate_to(key).await?,
            ),
            Self::Here(step) => return Ok(step.execute(keys).await?),
        };
        if matches!(step, "rotate" | "remove") && !report.absent.is_empty() {
            note.get_or_insert("members that have left may need a copy of the keyring to return");
        }
        let mut report = KeysReport::new(step, key, &report);
        report.note = note;
        Ok(report)
    }
}

/// Sends a request about keys to the members of a Serf pool. The report has the keys after it.
async fn in_pool<T: Transport>(pool: &Serf<T>, step: &'static str, command: &KeyCommand) -> Report {
    let done = match pool.keys(command).await {
        Ok(done) => done,
        Err(error) => return Report::error(Some("keys"), error),
    };
    let listed = match command {
        KeyCommand::List => Ok(done.clone()),
        _ => pool.keys(&KeyCommand::List).await,
    };
    match listed {
        Ok(listed) => Report::Keys(KeysReport::of_pool(step, command, &done, &listed)),
        Err(error) => Report::error(Some("keys"), error),
    }
}

fn failed_members<T: Transport>(pool: &Serf<T>) -> Vec<String> {
    let failed = pool.members().into_iter().filter(|member| member.status == Status::Failed);
    failed.map(|member| member.name).collect()
}

/// Members of a Serf pool do not send keys to returning members, so a change must wait for them.
fn kept_key<T: Transport>(pool: &Serf<T>, key: Fingerprint) -> Report {
    let text = format!(
        "kept key {key}, because the change would lock out the failed members {}; repeat it after their return, or with --force",
        failed_members(pool).join(", ")
    );
    Report::error(Some("keys"), text)
}

/// Replaces all keys of a Serf pool by one. Stops at the first step that a member does not complete.
async fn rotate<T: Transport>(
    pool: &Serf<T>,
    keyring: &Keyring,
    key: SecretKey,
    force: bool,
) -> Report {
    if !force && !failed_members(pool).is_empty() {
        return kept_key(pool, keyring.primary());
    }
    let new = key.fingerprint();
    let old = keyring.keys().into_iter().filter(|old| old.fingerprint() != new);
    let mut last = in_pool(pool, "rotate", &KeyCommand::Install(key.clone())).await;
    for command in [KeyCommand::Use(key)].into_iter().chain(old.map(KeyCommand::Remove)) {
        match &last {
            Report::Keys(report) if report.done == report.members => {}
            _ => break,
        }
        last = in_pool(pool, "rotate", &command).await;
    }
    if let Report::Keys(report) = &mut last {
        report.key = Some(new.to_string());
    }
    last
}

impl HereStep {
    fn parse(words: &[&str], force: bool) -> Result<Self, String> {
        match *words {
            _ if force => {
                Err("--force has no effect with --here, because --here skips all checks".to_owned())
            }
            ["install", key] => Ok(Self::Install(parse_key(key)?)),
            ["activate", key] => Ok(Self::Activate(parse_fingerprint(key)?)),
            ["remove", key] => Ok(Self::Remove(parse_fingerprint(key)?)),
            _ => Err("--here works only with install, activate or remove, and one key".to_owned()),
        }
    }

    async fn execute<T: Transport>(self, keys: Keys<'_, T>) -> Result<KeysReport, KeyFailure> {
        let (step, key, held) = match self {
            Self::Install(key) => ("install", key.fingerprint(), keys.install_here(key).await?),
            Self::Activate(key) => ("activate", key, keys.activate_here(key).await?),
            Self::Remove(key) => ("remove", key, keys.remove_here(key).await?),
        };
        Ok(KeysReport::of_this_node(step, key, &held))
    }
}

/// The error text of a failed step.
struct StepError(String);

impl From<KeysError> for StepError {
    fn from(error: KeysError) -> Self {
        Self(error.to_string())
    }
}

impl From<KeyFailure> for StepError {
    fn from(error: KeyFailure) -> Self {
        Self(error.to_string())
    }
}

/// Skips the safety checks if the step is forced. Without them, a step can cut members off.
fn checked_unless<T: Transport>(forced: bool, keys: Keys<'_, T>) -> Keys<'_, T> {
    if forced { keys.forced() } else { keys }
}

fn parse_key(text: &str) -> Result<SecretKey, String> {
    SecretKey::from_base64(text).map_err(|error: KeyError| format!("read as base64: {error}"))
}

/// Parses a fingerprint. A whole key is accepted too, and gives its fingerprint.
fn parse_fingerprint(text: &str) -> Result<Fingerprint, String> {
    let key = || SecretKey::from_base64(text).map(|key| key.fingerprint());
    text.parse().or_else(|_| key()).map_err(|_: KeyError| {
        "this is neither a fingerprint of 16 hexadecimal digits nor a key in base64".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_repeat_no_key() {
        let key = SecretKey::from_bytes(&[7; 32]).unwrap();
        let text = key.to_base64();
        let (text, cut) = (text.as_str(), &text[1..]);
        for line in [
            text.to_owned(),
            format!("instal {text}"),
            format!("install {cut}"),
            format!("install {text} {text}"),
            format!("activate {cut}"),
            format!("remove {text} {text}"),
            format!("rotate {cut}"),
            format!("install --force {text}"),
            format!("list {text}"),
        ] {
            let error = KeysCommand::parse(&line).unwrap_err();
            assert!(!error.contains(&cut[..8]), "{error}");
        }
    }

    #[test]
    fn a_key_is_named_by_its_fingerprint_or_itself() {
        let key = SecretKey::from_bytes(&[7; 32]).unwrap();
        let name = key.fingerprint();
        for (text, forced) in [
            (format!("remove {name}"), false),
            (format!("remove {} --force", key.to_base64().as_str()), true),
            (format!(" --force  remove {name}"), true),
        ] {
            let command = KeysCommand::parse(&text).unwrap();
            let KeysCommand::Remove { key, force } = command else { panic!("{command:?}") };
            assert_eq!((key, force), (name, forced));
        }
    }
}

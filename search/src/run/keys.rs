//! The operator's part in encryption: keyring files for new processes, and key commands.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use memberlist::security::{Fingerprint, Keyring, KeyringFileError, SecretKey};
use memberlist::{Encryption, KeyReport, Keys, KeysError};

use crate::check::World;
use crate::check::keys::Command;
use crate::scenario::{Action, KeyCommand};
use crate::world::pool::ProcessTransport;
use crate::world::{Plant, Process};

/// The time that a member needs to get the new key after its return, with a lost seed check.
const RETURN_TIME: Duration = Duration::from_secs(15);

pub(super) fn key(number: u8) -> SecretKey {
    SecretKey::from_bytes(&[number; 32]).expect("32 bytes are a key")
}

impl World {
    /// Returns the keys of a new process, and its schedule.
    pub(super) fn encryption(
        &self,
        slot: usize,
        name: &str,
        earlier: Option<&Process>,
    ) -> Encryption {
        let settings = &self.scenario.settings;
        if self.plant == Some(Plant::NoKeyringFile) && slot == 1 {
            return Encryption::new(Keyring::new(key(0)));
        }

        let mut encryption = match (settings.has_join_key, settings.has_keyring_files) {
            (true, true) => self.join_key_and_file(slot, name),
            (true, false) => self.only_join_keys(),
            (false, true) => self.keyring_file(slot, name, earlier),
            (false, false) => Encryption::new(Keyring::new(key(0))),
        };
        encryption.rotate_every = settings.rotate_every;
        encryption
    }

    fn only_join_keys(&self) -> Encryption {
        let numbers = self.join_keys.borrow();
        let mut encryption = Encryption::from_join_key(key(numbers[0]));
        encryption.join_keys = numbers.iter().copied().map(key).collect();
        encryption
    }

    fn keyring_path(&self, slot: usize, name: &str) -> PathBuf {
        self.keyrings.path().join(format!("{slot}-{name}"))
    }

    /// Returns the join key, and the keys that an earlier process with this name has stored.
    fn join_key_and_file(&self, slot: usize, name: &str) -> Encryption {
        let path = self.keyring_path(slot, name);
        let mut encryption = match Encryption::from_file(&path, Vec::new()) {
            Err(KeyringFileError::Missing { .. } | KeyringFileError::Empty { .. }) => {
                self.only_join_keys()
            }
            stored => stored.expect("the keyring file is valid"),
        };
        encryption.keyring_file = Some(path);
        encryption.join_keys = self.only_join_keys().join_keys;
        encryption
    }

    /// Returns whether the keyring file of a stopped process must still admit its successor.
    ///
    /// After a leave, that holds within the grace period of a schedule, if nothing else interferes.
    pub(super) fn keeps_keys(&self, earlier: &Process) -> bool {
        // On an ordinary day, each grace period is longer than a restart.
        if !earlier.has_left() || self.scenario.settings.is_daily {
            return true;
        }
        let Some((left_at, _)) = earlier.stopped.get() else { return true };
        let Some(grace) = self.scenario.settings.grace_period() else { return false };

        let period = left_at..=self.now() + RETURN_TIME;
        let is_disturbing = |action: &Action| !matches!(action, Action::Calls(_));
        let disturbances = self.scenario.during(&period).filter(|it| is_disturbing(&it.action));
        // The leave itself is one.
        let is_undisturbed = disturbances.count() == 1;
        let has_seed = self.running().iter().any(|it| self.is_seed(it) && it.is_established.get());
        is_undisturbed && has_seed && *period.end() - left_at < grace
    }

    /// Returns the keyring file of an earlier process, if that [keeps its keys](Self::keeps_keys).
    ///
    /// Any other process gets a copy of a current keyring, as the manual asks. The oldest process
    /// has one.
    fn keyring_file(&self, slot: usize, name: &str, earlier: Option<&Process>) -> Encryption {
        let file = |slot: usize, name: &str| self.keyring_path(slot, name);
        let processes = self.processes();
        let oldest = processes.iter().find(|it| it.is_running()).or(processes.last());
        let source = oldest.filter(|it| it.slot != slot || it.name != name);
        let needs_copy = earlier.is_none_or(|earlier| !self.keeps_keys(earlier));
        if let (Some(source), true) = (source, needs_copy) {
            std::fs::copy(file(source.slot, &source.name), file(slot, name))
                .expect("the keyring file can be copied");
            // No running member could send the primary key to a member that returns.
            let successors = |slot, name| file(slot, &format!("{name}.rotation"));
            if !source.is_running() && successors(source.slot, source.name.as_str()).exists() {
                std::fs::copy(
                    successors(source.slot, source.name.as_str()),
                    successors(slot, name),
                )
                .expect("the file of the successors can be copied");
            }
        }
        let first_keys = if processes.is_empty() { vec![key(0)] } else { Vec::new() };
        Encryption::from_file(file(slot, name), first_keys).expect("the keyring file is valid")
    }
}

/// Records the end of a command, also if its process is killed.
struct OpenCommand<'a> {
    world: &'a World,
    number: usize,
    result: Option<Result<KeyReport, KeysError>>,
}

impl Drop for OpenCommand<'_> {
    fn drop(&mut self) {
        self.world.checks.keys.end(self.world, self.number, self.result.take());
    }
}

pub(super) async fn command(
    world: Rc<World>,
    process: Rc<Process>,
    command: KeyCommand,
    number: u8,
    is_forced: bool,
) {
    let Some(node) = process.node() else { return };
    // A rotation at a node that has not joined yet is a mistake, and no ordinary step.
    if world.scenario.settings.is_daily && node.member_count() == 1 {
        return;
    }

    let keys = node.keys().expect("the cluster has keys");
    let keys = if is_forced { keys.forced() } else { keys };
    let held: Vec<_> = keys.local().iter().map(|held| held.fingerprint).collect();
    let name = match command {
        KeyCommand::ActivateHeld | KeyCommand::RemoveHeld => held[usize::from(number) % held.len()],
        KeyCommand::Rotate | KeyCommand::GiveUp => held[0],
        _ => key(number).fingerprint(),
    };
    world.log(format_args!("{process} begins {command:?} of key {name}, forced: {is_forced}"));
    let record = Command::new(&world, &process, command, name, is_forced);
    let mut open =
        OpenCommand { world: &world, number: world.checks.keys.begin(record), result: None };

    let result = match command {
        KeyCommand::Install => Ok(keys.install(key(number)).await),
        KeyCommand::Activate | KeyCommand::ActivateHeld => keys.activate(name).await,
        KeyCommand::Remove | KeyCommand::RemoveHeld => keys.remove(name).await,
        KeyCommand::RotateTo => keys.with_grace(Duration::ZERO).rotate_to(key(number)).await,
        KeyCommand::Rotate => {
            let keys = keys.with_grace(Duration::from_secs(20) * number.into());
            rotate(&world, &process, keys).await
        }
        KeyCommand::GiveUp => give_up(&world, &process, keys, &held).await,
    };
    if world.plant == Some(Plant::LateReturn) {
        tokio::time::sleep(Duration::from_secs(1_000)).await;
    }
    let outcome = result.as_ref().map(KeyReport::is_complete).map_err(ToString::to_string);
    world.log(format_args!("{process} ends {command:?} of key {name}; complete: {outcome:?}"));
    open.result = Some(result);
}

async fn rotate(
    world: &World,
    process: &Process,
    keys: Keys<'_, ProcessTransport>,
) -> Result<KeyReport, KeysError> {
    let exposed = world.checks.keys.exposed_at(process);
    let (mut new, report) = keys.rotate().await?;
    if world.plant == Some(Plant::ReusedKey) {
        new = key(0).fingerprint();
    }
    crate::check::keys::check_new_key(world, process, new, &exposed);
    for (old, grace) in &report.expiring {
        world.checks.steps.note_grace(process, *old, world.now() + *grace);
    }
    Ok(report)
}

async fn give_up(
    world: &World,
    process: &Process,
    keys: Keys<'_, ProcessTransport>,
    held: &[Fingerprint],
) -> Result<KeyReport, KeysError> {
    let failed = keys.list().await.failed;
    let report = keys.give_up(&failed).await?;
    if !failed.is_empty() {
        world.checks.keys.note_exposed(process, held);
    }
    Ok(report)
}

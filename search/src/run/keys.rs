//! The operator's part in encryption: keyring files for new processes, and key commands.
//!
//! All keys are numbered, because generated keys would differ from run to run.

use std::rc::Rc;
use std::time::Duration;

use memberlist::security::SecretKey;
use memberlist::{Encryption, KeyReport, KeysError};

use super::World;
use super::process::Process;
use crate::check::keys::Command;
use crate::scenario::KeyCommand;

pub(super) fn key(number: u8) -> SecretKey {
    SecretKey::from_bytes(&[number; 32]).expect("32 bytes are a key")
}

impl World {
    /// Returns the keys of a new process. It keeps the files of an earlier process that did not leave.
    ///
    /// Any other process gets a copy of a current keyring, as the manual asks. The oldest process has one.
    pub(super) fn encryption(
        &self,
        slot: usize,
        name: &str,
        earlier: Option<&Process>,
    ) -> Encryption {
        let file = |slot: usize, name: &str| self.keyrings.path().join(format!("{slot}-{name}"));
        let processes = self.processes();
        let oldest = processes.iter().find(|it| it.is_running()).or(processes.last());
        let source = oldest.filter(|it| it.slot != slot || it.name != name);
        if let Some(source) = source.filter(|_| earlier.is_none_or(Process::has_left)) {
            std::fs::copy(file(source.slot, &source.name), file(slot, name))
                .expect("the keyring file can be copied");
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
    let keys = node.keys().expect("the cluster has keys");
    let keys = if is_forced { keys.forced() } else { keys };
    let name = key(number).fingerprint();
    world.log(format_args!("{process} begins {command:?} of key {name}, forced: {is_forced}"));
    let record = Command::new(&world, &process, command, name, is_forced);
    let mut open =
        OpenCommand { world: &world, number: world.checks.keys.begin(record), result: None };
    let result = match command {
        KeyCommand::Install => Ok(keys.install(key(number)).await),
        KeyCommand::Activate => keys.activate(name).await,
        KeyCommand::Remove => keys.remove(name).await,
        KeyCommand::RotateTo => keys.rotate_to(key(number)).await,
    };
    if world.plant == Some(super::Plant::LateReturn) {
        tokio::time::sleep(Duration::from_secs(1_000)).await;
    }
    let outcome = result.as_ref().map(KeyReport::is_complete).map_err(ToString::to_string);
    world.log(format_args!("{process} ends {command:?} of key {name}; complete: {outcome:?}"));
    open.result = Some(result);
}

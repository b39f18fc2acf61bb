//! An agent that was built for another target. The stages of `.ci/cross` name it and its emulator.

mod cluster;
mod windows;

use std::process::Command;

use memberlist_tests::program::TempDir;

/// Returns the command for the agent, which runs in this directory.
fn command(dir: &TempDir) -> Command {
    let variable = |name| std::env::var_os(name).expect("run `.ci/full arm`, `i686` or `wine`");
    let mut command = Command::new(variable("FOREIGN_RUNNER"));
    command.arg(variable("FOREIGN_AGENT")).current_dir(dir.file("")).env_remove("RUST_LOG");
    command
}

/// The flags of a node with the name `foreign`.
const NODE_FLAGS: [&str; 5] = ["--name", "foreign", "--bind", "127.0.0.1:0", "--json"];

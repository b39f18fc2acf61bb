//! Agents in sandboxes that refuse some system calls.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::process::Command;

use memberlist_tests::cluster::any_port;
use memberlist_tests::program::{Agent, KEY, TempDir, program};

/// A library that refuses all options of TCP.
const NO_TCP_OPTIONS: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netinet/in.h>

int setsockopt(int socket, int level, int option, const void *value, socklen_t length) {
    if (level != IPPROTO_TCP) {
        __typeof__(setsockopt) *original = dlsym(RTLD_NEXT, "setsockopt");
        return original(socket, level, option, value, length);
    }
    errno = ENOPROTOOPT;
    return -1;
}
"#;

/// A library that kills the process at `fchown`, as systemd's `SystemCallFilter=~@privileged` does.
const NO_FCHOWN: &str = r#"
#include <unistd.h>

int fchown(int file, uid_t owner, gid_t group) {
    _exit(99);
}
"#;

/// Compiles a library for `LD_PRELOAD`, and returns its path.
fn compile(dir: &TempDir, code: &str) -> String {
    let [source, library] = ["shim.c", "shim.so"].map(|name| dir.file(name));
    fs::write(&source, code).unwrap();
    // Rust links with `cc`, so it is installed.
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source, "-ldl"]).status();
    assert!(built.unwrap().success());
    library
}

#[test]
#[ignore = "needs root, to change the owner of a file"]
fn a_key_change_makes_no_needless_change_of_the_owner() {
    const SERVICE: u32 = 54321;
    for (owner, group, mode) in [(SERVICE, 0, 0o600), (0, SERVICE, 0o660)] {
        let dir = TempDir::new("fchown");
        let keyring = dir.file("keyring");
        fs::write(&keyring, format!("[{KEY:?}]")).unwrap();
        fs::set_permissions(&keyring, fs::Permissions::from_mode(mode)).unwrap();
        chown(&keyring, Some(owner), Some(group)).unwrap();
        chown(dir.file(""), Some(SERVICE), None).unwrap();

        // The service's user may have no access to the build directory.
        assert!(
            Command::new("cp").arg(program()).arg(dir.file("agent")).status().unwrap().success()
        );
        let mut command = Command::new(dir.file("agent"));
        command.args(["--name=a", "--bind", &any_port(), "--json", "--keyring", &keyring]);
        command.args(["--socket", &dir.file("socket")]);
        command.env("LD_PRELOAD", compile(&dir, NO_FCHOWN)).uid(SERVICE).gid(SERVICE);

        let key = crate::keys::keygen(&[]);
        Agent::spawn("a", command).ask(&format!("keys install {key}"), "keys");
        assert!(fs::read_to_string(&keyring).unwrap().contains(&key));
    }
}

#[test]
#[ignore = "needs root, to grant a capability"]
fn a_job_with_the_capability_keeps_the_owner_of_a_renewed_key() {
    let dir = TempDir::new("cap-chown");
    let issue = ["certs", "--out", &dir.file(""), "--name", "a", "--force"];
    assert!(Command::new(program()).args(issue).output().unwrap().status.success());
    chown(dir.file("a.key"), Some(54321), None).unwrap();

    let mut job = Command::new("setpriv");
    job.args(["--reuid=54322", "--inh-caps=+chown,+dac_override"]);
    job.arg("--ambient-caps=+chown,+dac_override").arg(program()).args(issue);
    assert!(job.output().unwrap().status.success());
    assert_eq!(fs::metadata(dir.file("a.key")).unwrap().uid(), 54321);
}

#[test]
fn a_missing_socket_option_prevents_no_join() {
    let dir = TempDir::new("socket-options");
    let library = compile(&dir, NO_TCP_OPTIONS);

    for transport in ["net", "tcp"] {
        let [seed, mut joiner] = ["seed", "joiner"].map(|name| {
            let mut command = Command::new(program());
            command.args([
                "--name",
                name,
                "--bind",
                &any_port(),
                "--json",
                "--transport",
                transport,
            ]);
            command.env("LD_PRELOAD", &library);
            Agent::spawn(name, command)
        });
        assert_eq!(joiner.ask(&format!("join {}", seed.addr), "joined")["members"], 2);
    }
}

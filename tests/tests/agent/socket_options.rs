//! Agents on a system without the options of TCP, as in some sandboxes.

use std::process::Command;

use memberlist_tests::program::{Agent, TempDir, program};

/// A library that refuses all options of TCP.
const SHIM: &str = r#"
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

#[test]
fn a_missing_socket_option_prevents_no_join() {
    let dir = TempDir::new("socket-options");
    let [source, library] = ["shim.c", "shim.so"].map(|name| dir.file(name));
    std::fs::write(&source, SHIM).unwrap();
    // Rust links with `cc`, so it is installed.
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source, "-ldl"]).status();
    assert!(built.unwrap().success());

    for transport in ["net", "tcp"] {
        let [seed, mut joiner] = ["seed", "joiner"].map(|name| {
            let mut command = Command::new(program());
            command.args([
                "--name",
                name,
                "--bind=127.0.0.1:0",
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

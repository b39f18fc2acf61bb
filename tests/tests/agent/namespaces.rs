//! Network namespaces that simulate hosts. They need root and `ip`.

use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};

use memberlist_tests::program::{Agent, program};

/// Network namespaces. They are removed on drop.
pub(crate) struct Namespaces(Vec<String>);

impl Namespaces {
    /// Creates hosts whose only interface is loopback.
    pub(crate) fn new(hosts: usize) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let test = NEXT.fetch_add(1, Ordering::Relaxed);
        let mut made = Self(Vec::new());
        for host in 0..hosts {
            let name = format!("ml-{}-{test}-{host}", std::process::id());
            let added = ip(&["netns", "add", &name]).expect("iproute2 must be installed");
            assert!(added.status.success(), "network namespaces need root: {added:?}");
            made.0.push(name);
            made.ip(host, &["link", "set", "lo", "up"]);
        }
        made
    }

    /// Connects interfaces of two hosts by a cable. Both interfaces are down.
    pub(crate) fn link(&self, (a, name_a): (usize, &str), (b, name_b): (usize, &str)) {
        let peer = ["type", "veth", "peer", "name", name_b, "netns", &self.0[b]];
        self.ip(a, &[&["link", "add", name_a][..], &peer].concat());
    }

    /// Runs `ip` on a host.
    pub(crate) fn ip(&self, host: usize, args: &[&str]) {
        let done = ip(&[&["-n", &self.0[host]], args].concat()).unwrap();
        assert!(done.status.success(), "ip {args:?}: {}", String::from_utf8_lossy(&done.stderr));
    }

    /// Returns the command for a program on a host.
    pub(crate) fn command(&self, host: usize, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.0[host], program]);
        command
    }

    /// Starts an agent with `--json` on a host. It needs no key, since the network is the test's.
    pub(crate) fn start(&self, host: usize, name: &'static str, more: &[&str]) -> Agent {
        let mut command = self.command(host, program().to_str().unwrap());
        command.args(["--name", name, "--json", "--insecure"]).args(more).env_remove("RUST_LOG");
        if !more.contains(&"--preset") {
            command.args(["--preset", "local"]);
        }
        Agent::spawn(name, command)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for namespace in &self.0 {
            let _ = ip(&["netns", "del", namespace]);
        }
    }
}

fn ip(args: &[&str]) -> std::io::Result<Output> {
    Command::new("ip").args(args).output()
}

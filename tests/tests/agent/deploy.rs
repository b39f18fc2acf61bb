//! The files in `deploy`: their flags must start an agent.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use memberlist_tests::cluster::own_loopback;
use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, TempDir, program, run_to_end};

use crate::keys::{fingerprint, keygen};
use crate::observability::http::{get, until};

fn deploy(file: &str) -> String {
    let path = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy")).join(file);
    std::fs::read_to_string(path).unwrap()
}

fn replaced(text: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from} is missing in {text}");
        text.replace(from, to)
    })
}

#[test]
fn the_systemd_unit_starts_an_agent_with_the_documented_settings() {
    let dir = TempDir::new("systemd");
    let page = deploy("README.md");
    let settings = page.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let (config, keyring, socket) =
        (dir.file("agent.toml"), dir.file("keyring.json"), dir.file("agent.sock"));
    std::fs::write(&keyring, keygen(&[])).unwrap();
    let values = [
        ("0.0.0.0:7946", "127.0.0.1:0"),
        ("[\"10.0.0.1\", \"10.0.0.2\"]", "[]"),
        ("/var/lib/memberlist-agent/cluster.key", &keyring),
    ];
    std::fs::write(&config, replaced(settings, &values)).unwrap();

    let unit = deploy("memberlist-agent.service");
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let values = [
        ("/etc/memberlist/agent.toml", config.as_str()),
        ("/run/memberlist-agent/agent.sock", &socket),
    ];
    let start = replaced(start, &values);
    let mut words = start.split(' ');
    assert_eq!(words.next(), Some("/usr/local/bin/memberlist-agent"));
    let mut command = Command::new(program());
    command.args(words).arg("--json");
    let mut agent = Agent::spawn_client("host", command);
    let ready = agent.event("ready");
    let host_name = Command::new("uname").arg("-n").output().unwrap().stdout;
    assert_eq!(ready["name"], str::from_utf8(&host_name).unwrap().trim());
    assert!(ready["label"] == "production" && ready["key"].is_string(), "{ready}");
    assert!(run_to_end(&["info", "--socket", &socket]).status.success());
}

#[test]
fn the_systemd_unit_never_gives_up_and_has_enough_file_descriptors() {
    let unit = deploy("memberlist-agent.service");
    let (general, service) = unit.split_once("[Service]").unwrap();
    assert!(general.contains("\nStartLimitIntervalSec=0\n"));
    assert!(service.contains("\nRestartSec=100ms\n") && !service.contains("\nRestartSteps="));
    let limit = service.lines().find_map(|line| line.strip_prefix("LimitNOFILE=")).unwrap();
    assert!(limit.parse::<u32>().unwrap() >= 65_536);
}

/// An agent with the arguments of the manifest.
struct Pod {
    agent: Agent,
    http: String,
}

impl Pod {
    fn start(name: &'static str, ip: &str, seed: &str, keyring: &str, more: &[&str]) -> Self {
        let socket = format!("{keyring}.{name}.sock");
        let values = [
            ("$(POD_NAME)", name),
            ("--bind=$(POD_IP)", "--bind=[$(POD_IP)]:0"),
            ("]:8080", "]:0"),
            ("$(POD_IP)", ip),
            ("memberlist.$(NAMESPACE).svc", seed),
            ("$(NAMESPACE)", "default"),
            ("/etc/memberlist/keyring.json", keyring),
            ("/run/memberlist/agent.sock", &socket),
        ];
        let manifest = replaced(&deploy("kubernetes.yaml"), &values);
        let flags = manifest.lines().filter_map(|line| line.trim().strip_prefix("- --"));
        let mut command = Command::new(program());
        command.arg("--json").args(flags.map(|flag| format!("--{flag}"))).args(more);
        assert!(!format!("{command:?}").contains("--key="));
        let (agent, ready) = Agent::spawn_with(name, command);
        let port = ready["http"].as_str().unwrap().parse::<SocketAddr>().unwrap().port();
        Self { agent, http: SocketAddr::new(ip.parse().unwrap(), port).to_string() }
    }

    /// Waits until the manifest's probe of this kind has the status, and a body that contains
    /// `reason`.
    fn probe(&self, kind: &str, status: u16, reason: &str) {
        let manifest = deploy("kubernetes.yaml");
        let (_, probe) = manifest.split_once(&format!("{kind}Probe:")).unwrap();
        let path = probe.split_once("path: ").unwrap().1.split(',').next().unwrap();
        until(&self.http, path, reason, |it| it.status == status && it.body.contains(reason));
    }
}

/// The address of a seed that does not run.
const NO_SEED: &str = "127.0.0.1:9";

/// Replaces a keyring file as Kubernetes does.
fn publish(path: &str, keys: &[&str]) {
    let version = format!("{path}.{}", keygen(&[]).replace('/', "_"));
    std::fs::write(&version, serde_json::to_string(keys).unwrap()).unwrap();
    std::os::unix::fs::symlink(version, format!("{path}.next")).unwrap();
    std::fs::rename(format!("{path}.next"), path).unwrap();
}

#[test]
fn a_pod_that_starts_after_an_edit_of_the_secret_is_a_ready_member() {
    let dir = TempDir::new("kubernetes");
    let keyring = dir.file("keyring.json");
    let [old, new] = [(); 2].map(|()| keygen(&[]));
    let ip = if memberlist_tests::skip::has_ipv6() { "::1" } else { "127.0.0.1" };
    publish(&keyring, &[&old]);
    let mut first = Pod::start("memberlist-0", ip, NO_SEED, &keyring, &[]);
    first.probe("readiness", 200, "ok");

    publish(&keyring, &[&new]);
    let start = Instant::now();
    while first.agent.ask("info", "info")["key"] != fingerprint(&new) {
        assert!(start.elapsed() < BOUND);
        std::thread::sleep(Duration::from_millis(50));
    }
    let mut second = Pod::start("memberlist-1", ip, &first.agent.addr, &keyring, &[]);
    second.probe("readiness", 200, "ok");
    assert_eq!(second.agent.members(), ["memberlist-0", "memberlist-1"]);
    second.agent.ask("leave", "left");
    second.probe("readiness", 503, "left");
}

/// Probes dial the address of the pod, and `kubectl port-forward` dials localhost.
#[test]
fn the_status_page_of_a_pod_is_reachable_at_localhost_too() {
    let dir = TempDir::new("kubernetes-forward");
    let keyring = dir.file("keyring.json");
    publish(&keyring, &[&keygen(&[])]);
    let ip =
        if memberlist_tests::skip::has_ipv6() { "::1".into() } else { own_loopback().to_string() };
    let pod = Pod::start("pod", &ip, NO_SEED, &keyring, &[]);
    pod.probe("liveness", 200, "ok");
    let (_, port) = pod.http.rsplit_once(':').unwrap();
    assert_eq!(get(&format!("127.0.0.1:{port}"), "/").status, 200);
}

#[test]
fn a_pod_that_its_seed_rejects_is_alive_and_not_ready() {
    let dir = TempDir::new("kubernetes-rejected");
    let [right, wrong] = ["right", "wrong"].map(|name| dir.file(name));
    for path in [&right, &wrong].iter() {
        publish(path, &[&keygen(&[])]);
    }
    let first = Pod::start("first", "127.0.0.1", NO_SEED, &right, &[]);
    let socket = dir.file("twin.sock");
    let go_flags = ["--wire=hashicorp", "--label=default/memberlist", "--keyring", &right];
    let go = Agent::start("go", &go_flags);
    for (name, seed, keyring, flags) in [
        ("key", &first.agent, &wrong, &[][..]),
        ("label", &first.agent, &right, &["--label=other"]),
        ("wire", &go, &right, &[]),
        ("first", &first.agent, &right, &["--socket", &socket]),
    ] {
        let mut pod = Pod::start(name, "127.0.0.1", &seed.addr, keyring, flags);
        pod.agent.event("error");
        pod.probe("liveness", 200, "ok");
        assert_eq!(get(&pod.http, "/readyz").status, 503, "{name}");
    }
    first.probe("readiness", 200, "ok");
}

#[test]
fn a_pod_with_a_wrong_key_is_not_ready_on_any_transport() {
    let dir = TempDir::new("kubernetes-transports");
    let [right, wrong] = ["right", "wrong"].map(|name| dir.file(name));
    for path in [&right, &wrong] {
        publish(path, &[&keygen(&[])]);
    }
    for transport in ["net", "tcp", "quic"] {
        let flags = ["--transport", transport];
        let first = Pod::start("first", "127.0.0.1", NO_SEED, &right, &flags);
        let mut pod = Pod::start("second", "127.0.0.1", &first.agent.addr, &wrong, &flags);
        pod.agent.event("error");
        assert_eq!(get(&pod.http, "/readyz").status, 503, "{transport}");
        let health = pod.agent.ask("health", "health");
        assert!(health["findings"].to_string().contains("could not join"), "{transport}: {health}");
    }
}

#[test]
fn rejected_pods_that_have_joined_each_other_are_not_ready() {
    let dir = TempDir::new("kubernetes-pair");
    let [right, wrong] = ["right", "wrong"].map(|name| dir.file(name));
    for path in [&right, &wrong].iter() {
        publish(path, &[&keygen(&[])]);
    }
    let a = Pod::start("a", "127.0.0.1", NO_SEED, &right, &[]);
    let b = Pod::start("b", "127.0.0.1", &a.agent.addr, &right, &[]);
    let seeds = ["--join", &a.agent.addr, "--join", &b.agent.addr];
    let x = Pod::start("x", "127.0.0.1", NO_SEED, &wrong, &seeds);
    let mut y = Pod::start("y", "127.0.0.1", &x.agent.addr, &wrong, &seeds);
    y.agent.event("joined");
    assert_eq!(y.agent.members(), ["x", "y"]);
    for pod in [x, y].iter() {
        pod.probe("readiness", 503, "key");
    }
    b.probe("readiness", 200, "ok");
}

#[test]
fn a_foreign_certificate_makes_only_the_joining_pod_not_ready() {
    let dir = TempDir::new("kubernetes-certificates");
    let keyring = dir.file("keyring.json");
    publish(&keyring, &[&keygen(&[])]);
    for name in ["first", "foreign"] {
        assert!(run_to_end(&["certs", "--out", &dir.file(name), "--name", name]).status.success());
    }
    for transport in ["tcp", "quic"] {
        let start = |name: &'static str, seed: &str| {
            let [cert, key, ca] = [&format!("{name}.pem"), &format!("{name}.key"), "ca.pem"]
                .map(|file| dir.file(&format!("{name}/{file}")));
            let flags =
                ["--transport", transport, "--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca];
            Pod::start(name, "127.0.0.1", seed, &keyring, &flags)
        };
        let mut first = start("first", NO_SEED);
        first.probe("readiness", 200, "ok");
        start("foreign", &first.agent.addr).probe("readiness", 503, "certificate");
        let start = Instant::now();
        while !first.agent.ask("health", "health")["findings"].to_string().contains("certificate") {
            assert!(start.elapsed() < BOUND);
            std::thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(get(&first.http, "/readyz").status, 200, "{transport}");
    }
}

#[test]
fn the_image_has_the_version_as_its_tag() {
    // Without a registry in the name, podman assumes `localhost`, and Kubernetes assumes
    // `docker.io`.
    let image = format!("localhost/memberlist-agent:{}", env!("CARGO_PKG_VERSION"));
    assert!(deploy("kubernetes.yaml").contains(&format!("image: {image}\n")));
    assert!(deploy("Containerfile").contains(&format!("-t {image} ")));
    // The agent needs a glibc that is at least as new as that of its build.
    assert!(["-trixie ", "-debian13:"].iter().all(|base| deploy("Containerfile").contains(base)));
}

#[test]
fn a_rollout_waits_for_the_cache_of_the_name_server() {
    let manifest = deploy("kubernetes.yaml");
    let seconds = manifest.lines().find_map(|line| line.strip_prefix("  minReadySeconds: "));
    assert!(seconds.unwrap().parse::<u32>().unwrap() >= 30);
}

#[test]
fn a_pod_requests_cpu_and_memory() {
    let manifest = deploy("kubernetes.yaml");
    let (_, resources) = manifest.split_once("\n          resources:\n").unwrap();
    let requests = resources.lines().next().unwrap().trim().strip_prefix("requests: ").unwrap();
    assert!(requests.contains("cpu: ") && requests.contains("memory: "), "{requests}");
}

#[test]
fn a_pod_mounts_no_api_token() {
    assert!(deploy("kubernetes.yaml").contains("\n      automountServiceAccountToken: false\n"));
}

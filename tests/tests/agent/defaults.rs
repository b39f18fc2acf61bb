//! The agent protects its cluster and its keys unless a flag says otherwise.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Instant;

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, KEY, TempDir, cluster_with, program, run_to_end};

use crate::control::{ask, json, start};
use crate::keys::{fingerprint, keygen, keys};
use crate::observability::http;

const OPEN: [&str; 6] = ["--name", "a", "--bind", "0.0.0.0:0", "--advertise", "127.0.0.1"];

#[test]
fn a_reachable_agent_without_keys_is_refused_with_advice_that_fits_its_format() {
    for (mode, advice) in [
        (&[][..], "--join-key-file cluster.key"),
        (&["--wire", "hashicorp"], "--keyring FILE"),
        (&["serf"], "--keyring FILE"),
    ] {
        let output = run_to_end(&[mode, &OPEN].concat());
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains(advice) && error.contains("--insecure"), "{error}");
    }
}

#[test]
fn the_flag_or_the_setting_opts_out() {
    let dir = TempDir::new("insecure");
    let file = dir.file("agent.toml");
    fs::write(&file, "insecure = true").unwrap();
    for mode in ["run", "serf"] {
        for opt_out in [&["--insecure"][..], &["--config", &file]] {
            let mut command = Command::new(program());
            command.arg(mode).args(OPEN).arg("--json").args(opt_out);
            assert_eq!(Agent::spawn("a", command).members(), ["a"]);
        }
    }
}

#[test]
fn only_the_page_checks_the_host_name_and_proxy_headers() {
    for (flags, of_page) in [(&[][..], 403), (&["--http-public"], 200)] {
        let (_a, bound) = http::start("a", &[&["--http", "0.0.0.0:0"], flags].concat());
        let at = bound.replace("0.0.0.0", "127.0.0.1");
        http::until(&at, "/readyz", "readiness", |answer| answer.status == 200);
        for header in ["Host: other.example", "Forwarded: for=192.0.2.9", "X-Forwarded-For: ::1"] {
            let status = |route| {
                http::request(&at, &format!("GET {route} HTTP/1.0\r\n{header}\r\n\r\n")).status
            };
            assert_eq!(["/", "/state.json", "/explain/a"].map(status), [of_page; 3], "{header}");
            assert_eq!(["/metrics", "/healthz", "/readyz"].map(status), [200; 3], "{header}");
        }
    }
}

#[test]
fn health_fails_for_an_unhealthy_node_unless_it_prints_json() {
    let dir = TempDir::new("health");
    let a = start(&dir, "a", &["--key", KEY]);
    let _b = start(&dir, "b", &["--key", &keygen(&[]), "--join", &a.addr]);

    let began = Instant::now();
    while json(&ask(&dir, &["health", "--agent", "b", "--json"]))["healthy"] == true {
        assert!(began.elapsed() < BOUND, "b stays healthy");
    }
    let output = ask(&dir, &["health", "--agent", "b"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.starts_with(b"health") && output.stderr.is_empty(), "{output:?}");

    let _c = start(&dir, "c", &[]);
    assert!(ask(&dir, &["health", "--agent", "c"]).status.success());
}

#[test]
fn a_rotation_is_refused_if_a_member_could_not_restart_with_the_generated_key() {
    let dir = TempDir::new("unsaved");
    let [mut a, mut b] = cluster_with(["a", "b"], |name| {
        let mut flags = ["--preset", "local", "--key", KEY].map(String::from).to_vec();
        if name == "a" {
            flags.extend(["--keyring".to_owned(), dir.file("a.json")]);
        }
        flags
    });

    for agent in [&mut a, &mut b] {
        let error = agent.ask("keys rotate", "error")["error"].to_string();
        assert!(error.contains("lock them out: b.") && error.contains("--force"), "{error}");
    }
    assert_eq!(keys(&mut a), [(fingerprint(KEY), 2, 2)]);

    let supplied = keygen(&[]);
    assert_eq!(a.ask(&format!("keys rotate {supplied}"), "keys")["key"], fingerprint(&supplied));
    assert_ne!(a.ask("keys rotate --force", "keys")["key"], fingerprint(&supplied));
}

#[test]
fn keygen_makes_only_a_new_file_private() {
    let dir = TempDir::new("keygen");
    let path = dir.file("key");
    for (content, before, after) in
        [("", 0o644, 0o600), ("", 0o640, 0o640), ("# old\n", 0o644, 0o644)]
    {
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
        let file = File::options().append(true).open(&path).unwrap();
        let output = Command::new(program()).arg("keygen").stdout(file).output().unwrap();

        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, after);
        assert_eq!(fs::read_to_string(&path).unwrap().len(), content.len() + KEY.len() + 1);
    }
}

#[test]
fn printing_the_config_writes_nothing() {
    let dir = TempDir::new("dry-run");
    let ring = dir.file("ring");
    let flags = ["--bind", "127.0.0.1", "--keyring", &ring, "--print-config"];
    let output = run_to_end(&[&flags[..], &["--key", KEY]].concat());
    assert!(String::from_utf8(output.stdout).unwrap().contains(&ring));
    assert_eq!(fs::read_dir(dir.file("")).unwrap().count(), 0);

    assert!(!run_to_end(&flags).status.success());
}

#[test]
fn a_changed_key_that_the_keyring_file_would_override_is_refused() {
    let dir = TempDir::new("changed-key");
    let ring = dir.file("ring");
    let start = |key: &str| Agent::start("a", &["--keyring", &ring, "--key", key]);
    let [second, third, unknown] = [(); 3].map(|()| keygen(&[]));
    let mut agent = start(KEY);
    agent.ask(&format!("keys rotate {second}"), "keys");
    agent.ask(&format!("keys rotate {third}"), "keys");
    drop(agent);

    // A new key next to a known one wouldn't be installed either.
    for keys in [&[KEY, &unknown][..], &[&unknown, KEY], &[&unknown]] {
        let mut command = Command::new(program());
        command.args(["--json", "--bind", &any_port(), "--keyring", &ring]);
        command.args(keys.iter().flat_map(|key| ["--key", key]));
        let mut refused = Agent::spawn_client("a", command);
        let log = refused.log.take().unwrap();
        assert_eq!(refused.end().0.code(), Some(2));
        let error: String = log.iter().collect();
        let advice = ["keys rotate --file", "delete the keyring file", "stolen_key.md"];
        assert!(advice.iter().all(|text| error.contains(text)), "{error}");
        assert!(error.contains(&fingerprint(&unknown)) && !error.contains(&unknown), "{error}");
    }

    // These are recorded, in the history, and held.
    for known in [KEY, &second, &third] {
        drop(start(known));
    }
    drop(Agent::start("a", &["--keyring", &ring]));

    // Without a record, as after an upgrade, any key starts. It's recorded from then on.
    fs::remove_file(dir.file("ring.configured")).unwrap();
    for _ in 0..2 {
        drop(Agent::start("a", &["--keyring", &ring, "--key", &unknown, "--key", KEY]));
    }

    fs::remove_file(&ring).unwrap();
    drop(start(&keygen(&[])));
}

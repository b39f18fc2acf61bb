//! Agents over QUIC: creating certificates, joining with valid and invalid ones, and replacing
//! them.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::Instant;

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, names, wait_for_end};
use memberlist_tests::program::{Agent, TempDir, cluster_with, program, run_to_end};
use serde_json::Value;

use crate::keys::{fingerprint, keygen, keys};

/// Creates certificates, and checks that this succeeds. Returns the output.
pub(crate) fn certs(out: &str, names: &[&str], more: &[&str]) -> String {
    let output = run_to_end(&[&["certs", "--out", out, "--name"], names, more].concat());
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), reported.as_str()), (Some(0), ""));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the flags of an agent over QUIC with the certificate of this name.
pub(crate) fn quic(out: &str, certificate: &str, more: &[&str]) -> Vec<String> {
    let flags = ["--preset", "local", "--transport", "quic"];
    let own = |flags: &[&str]| flags.iter().map(|flag| (*flag).to_owned()).collect::<Vec<_>>();
    [own(&flags), tls_files(out, certificate), own(more)].concat()
}

/// Returns the flags for the certificate of this name.
pub(crate) fn tls_files(out: &str, certificate: &str) -> Vec<String> {
    let [cert, key] = ["pem", "key"].map(|extension| format!("{out}/{certificate}.{extension}"));
    let ca = format!("{out}/ca.pem");
    ["--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca].map(str::to_owned).to_vec()
}

fn start(name: &'static str, flags: &[String]) -> Agent {
    Agent::start(name, &flags.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Sends a message from each agent to each other one, and waits until it arrives.
fn exchange_messages(agents: &mut [Agent], text: &str) {
    for from in 0..agents.len() {
        for to in (0..agents.len()).filter(|to| *to != from) {
            let (name, sender) = (agents[to].name, agents[from].name);
            agents[from].ask(&format!("send {name} {text}"), "sent");
            agents[to].wait("the message", |line| {
                line["event"] == "message" && line["text"] == text && line["name"] == sender
            });
        }
    }
}

/// Replaces a file atomically.
fn replace(file: &str, text: &str) {
    let beside = format!("{file}.beside");
    fs::write(&beside, text).unwrap();
    fs::rename(&beside, file).unwrap();
}

/// Waits until the agent has reloaded its changed files.
fn reloaded(agent: &mut Agent) {
    agent.wait("tls", |line| line["event"] == "tls" && line["reloaded"] == true);
}

#[test]
fn certificates_are_created_and_not_overwritten() {
    let dir = TempDir::new("certs");
    let out = dir.file("made");
    let read = |name: &str| fs::read_to_string(format!("{out}/{name}")).unwrap();
    let reported = certs(&out, &["a", "b.example"], &[]);
    let files = ["ca.key", "ca.pem", "a.key", "a.pem", "b.example.key", "b.example.pem"];
    assert_eq!(reported.lines().count(), files.len(), "{reported}");
    for file in files {
        assert!(reported.contains(&format!("{out}/{file}")), "{reported}");
        let mode = fs::metadata(format!("{out}/{file}")).unwrap().permissions().mode();
        assert_eq!((file, file.ends_with(".key")), (file, mode & 0o777 == 0o600), "{mode:o}");
    }

    let before = files.map(read);
    let output = run_to_end(&["certs", "--out", &out, "--name", "c", "--name", "a"]);
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), reported.lines().count()), (Some(1), 1), "{reported}");
    assert!(reported.contains("a.pem") && reported.contains("--force"), "{reported}");
    assert!(
        fs::metadata(format!("{out}/c.pem")).is_err(),
        "no file is written if one of them exists"
    );
    assert_eq!(files.map(read), before);

    // The CA stays the same, even with `--force`.
    certs(&out, &["c"], &[]);
    assert_eq!(files.map(read), before);
    certs(&out, &["a"], &["--force"]);
    let after = files.map(read);
    let same: Vec<bool> =
        before.iter().zip(&after).map(|(before, after)| before == after).collect();
    assert_eq!(same, [true, true, false, false, true, true]);
    let mode = fs::metadata(format!("{out}/a.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    // The key of the CA is wrong, then missing.
    replace(&format!("{out}/ca.key"), &read("a.key"));
    let output = run_to_end(&["certs", "--out", &out, "--name", "d"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("ca.pem and its key"));
    fs::remove_file(format!("{out}/ca.key")).unwrap();
    let output = run_to_end(&["certs", "--out", &out, "--name", "d"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("ca.key is missing"));
    assert_eq!(read("ca.pem"), before[1]);
}

#[test]
fn three_agents_over_quic_join_and_exchange_messages() {
    let dir = TempDir::new("quic");
    let out = dir.file("certs");
    certs(&out, &["a", "b", "c"], &[]);
    let old = keygen(&[]);
    let mut agents = cluster_with(["a", "b", "c"], |name| {
        quic(&out, name, &["--bind-name", "--key", &old, "--label", "blue"])
    });
    for agent in &mut agents {
        let answer = agent.ask("members", "members");
        assert_eq!(names(&answer["members"]), ["a", "b", "c"]);
    }
    exchange_messages(&mut agents, "hello");
    let [a, b, c] = &mut agents;
    a.ask("broadcast to all", "broadcast");
    for agent in [&mut *b, &mut *c] {
        let message = agent.wait("the broadcast", |line| line["text"] == "to all");
        assert_eq!((&message["name"], &message["reliable"]), (&"a".into(), &false.into()));
    }
    assert_eq!(b.ping("c")["addr"], c.addr.as_str());

    // Keys are replaced as over other transports.
    assert_eq!(keys(c), [(fingerprint(&old), 3, 3)]);
    let new = c.ask("keys rotate --force", "keys")["key"].as_str().unwrap().to_owned();
    assert_eq!(keys(a), [(new, 3, 3)]);
    exchange_messages(&mut agents, "under a new key");

    agents[2].say("quit");
    agents[0].event_of("leave", "c");
}

#[test]
fn agents_over_quic_need_only_a_key() {
    let (dir, key) = (TempDir::new("quic-key"), keygen(&[]));
    let file = dir.file("agent.toml");
    let settings = format!("[transport]\nkind = \"quic\"\n[encryption]\nkeys = [\"{key}\"]\n");
    fs::write(&file, settings).unwrap();
    let mut agents = cluster_with(["a", "b", "c"], |name| {
        let flags = match name {
            "b" => vec!["--preset", "local", "--config", &file],
            _ => vec!["--preset", "local", "--transport", "quic", "--key", &key],
        };
        flags.into_iter().map(str::to_owned).collect()
    });
    let new = agents[2].ask("keys rotate --force", "keys")["key"].as_str().unwrap().to_owned();
    assert_eq!(keys(&mut agents[0]), [(new, 3, 3)]);
    exchange_messages(&mut agents, "under a new key");
}

#[test]
fn a_wrong_ca_is_reported() {
    let dir = TempDir::new("wrong-ca");
    let (ours, theirs) = (dir.file("ours"), dir.file("theirs"));
    certs(&ours, &["a", "b"], &[]);
    certs(&theirs, &["b"], &[]);
    let mut a = start("a", &quic(&ours, "a", &[]));
    let mut b = start("b", &quic(&theirs, "b", &["--join", &a.addr]));
    let error = b.event("error");
    let reported = error["error"].as_str().unwrap();
    assert!(reported.contains("certificate") && reported.contains("CA"), "{reported}");
    assert!(b.event("error")["error"].as_str().unwrap().contains("retries"));
    // The seed counts the failure when the alert of `b` has arrived.
    let began = Instant::now();
    while a.ask("stats", "stats")["drops"]["handshakes_failed"].is_null() {
        assert!(began.elapsed() < BOUND, "the failed handshake is not counted");
    }
    assert_eq!(a.members(), ["a"]);

    // With the right files, the agent can join without a restart.
    for file in ["b.key", "b.pem", "ca.pem"] {
        let text = fs::read_to_string(format!("{ours}/{file}")).unwrap();
        replace(&format!("{theirs}/{file}"), &text);
    }
    b.say("tls reload");
    reloaded(&mut b);
    // The agent may not dial the address for a moment, because the last dial failed.
    let deadline = Instant::now() + BOUND;
    let outcome = |line: &Value| line["event"] == "joined" || line["event"] == "error";
    loop {
        b.say(&format!("join {}", a.addr));
        match b.wait("the outcome", outcome) {
            joined if joined["event"] == "joined" => break,
            error => assert!(Instant::now() < deadline, "{error}"),
        }
        b.wait("the note about further attempts", outcome);
    }
    a.event_of("join", "b");
}

#[test]
fn a_certificate_for_another_name_is_reported() {
    let dir = TempDir::new("names");
    let out = dir.file("certs");
    certs(&out, &["a", "b"], &[]);
    let bound = quic(&out, "b", &["--bind-name", "--name", "a", "--bind", &any_port()]);
    let output = run_to_end(&bound.iter().map(String::as_str).collect::<Vec<_>>());
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), reported.lines().count()), (Some(2), 1), "{reported}");
    for part in ["names are bound", "b.pem", "for \"b\"", "this node is \"a\"", "first DNS name"] {
        assert!(reported.contains(part), "{reported}");
    }

    // A running node cannot take another name either.
    let mut agents = cluster_with(["a", "b"], |name| quic(&out, name, &["--bind-name"]));
    for extension in ["key", "pem"] {
        let text = fs::read_to_string(format!("{out}/b.{extension}")).unwrap();
        replace(&format!("{out}/a.{extension}"), &text);
    }
    agents[0].say("tls reload");
    let reported = agents[0].wait("the error", |line| line["event"] == "tls");
    assert_eq!(reported["reloaded"], false, "{reported}");
    assert!(reported["error"].as_str().unwrap().contains("this node is \"a\""), "{reported}");
    exchange_messages(&mut agents, "still the same");
}

/// Replaces the CA of three agents. Only their files change.
#[test]
fn changed_certificates_are_used_without_a_restart() {
    let dir = TempDir::new("reload");
    let (old, new) = (dir.file("old"), dir.file("new"));
    let all = ["a", "b", "c"];
    certs(&old, &[&all[..], &["late"]].concat(), &[]);
    certs(&new, &all, &[]);
    // Each has files of its own.
    for name in all {
        let own = dir.file(name);
        fs::create_dir(&own).unwrap();
        for file in [format!("{name}.key"), format!("{name}.pem"), "ca.pem".to_owned()] {
            fs::copy(format!("{old}/{file}"), format!("{own}/{file}")).unwrap();
        }
    }
    let mut agents = cluster_with(all, |name| quic(&dir.file(name), name, &["--bind-name"]));
    exchange_messages(&mut agents, "with the old certificates");

    let read = |file: String| fs::read_to_string(file).unwrap();
    let [old_ca, new_ca] = [&old, &new].map(|out| read(format!("{out}/ca.pem")));
    for agent in &mut agents {
        replace(&dir.file(&format!("{}/ca.pem", agent.name)), &format!("{old_ca}{new_ca}"));
    }
    agents.iter_mut().for_each(reloaded);
    exchange_messages(&mut agents, "trusting both");

    for agent in &mut agents {
        for extension in ["key", "pem"] {
            let file = format!("{}.{extension}", agent.name);
            let own = dir.file(&format!("{}/{file}", agent.name));
            replace(&own, &read(format!("{new}/{file}")));
        }
    }
    agents.iter_mut().for_each(reloaded);
    exchange_messages(&mut agents, "with the new certificates");

    for agent in &mut agents {
        replace(&dir.file(&format!("{}/ca.pem", agent.name)), &new_ca);
    }
    agents.iter_mut().for_each(reloaded);
    exchange_messages(&mut agents, "trusting the new CA alone");

    // An invalid file is reported, and changes nothing.
    replace(&dir.file("b/b.pem"), "no certificate");
    let reported =
        agents[1].wait("the error", |line| line["event"] == "tls" && line["reloaded"] == false);
    assert!(reported["error"].as_str().unwrap().contains("b.pem"), "{reported}");
    exchange_messages(&mut agents, "as before");

    let mut late = start("late", &quic(&old, "late", &["--join", &agents[0].addr]));
    assert!(late.event("error")["error"].as_str().unwrap().contains("CA"));
    assert_eq!(agents[0].members(), all);
}

#[test]
fn a_reload_is_reported_as_text() {
    let dir = TempDir::new("tls-text");
    let out = dir.file("certs");
    certs(&out, &["a"], &[]);
    let mut child = Command::new(program())
        .args(["--name", "a", "--bind", &any_port()])
        .args(quic(&out, "a", &[]))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"tls reload\nhealth\nquit\n").unwrap();
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(wait_for_end(&mut child).code(), Some(0));
    assert!(text.lines().next().unwrap().ends_with("over quic"), "{text}");
    let line = text.lines().find(|line| line.starts_with("tls")).unwrap();
    assert!(line.contains("reloaded") && line.contains("a.pem"), "{line}");
}

/// Runs `certs revoke`. Returns its error, if any.
fn revoke(out: &str, names: &[&str]) -> Result<(), String> {
    let output = run_to_end(&[&["certs", "revoke", "--out", out], names].concat());
    output.status.success().then_some(()).ok_or(String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_revocation_reaches_agents_with_a_directory() {
    for transport in ["quic", "tcp"] {
        let dir = TempDir::new(&format!("revoke-{transport}"));
        let out = dir.file("certs");
        certs(&out, &["a", "b"], &["--dirs"]);
        let mode = fs::metadata(format!("{out}/a/tls.key")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let settings = dir.file("a.toml");
        let table = format!("[transport]\nkind = \"{transport}\"\ntls.dir = \"{out}/a\"\n");
        fs::write(&settings, table).unwrap();
        let [mut a, _b] = cluster_with(["a", "b"], |name| {
            let flags = match name {
                "a" => format!("--config={settings}"),
                _ => format!("--tls-dir={out}/b"),
            };
            vec![flags, format!("--transport={transport}"), "--preset=local".to_owned()]
        });
        revoke(&out, &["b"]).unwrap();
        reloaded(&mut a);
        a.event_of("dead", "b");
    }
}

/// Returns the flags that replace the certificates in the directory of a settings file.
fn flags_over_directory(dir: &TempDir, entry: &str) -> Vec<String> {
    let own = dir.file("certs/a");
    let settings = dir.file("a.toml");
    fs::write(&settings, format!("{entry} = {own:?}")).unwrap();
    vec![
        format!("--config={settings}"),
        format!("--tls-cert={own}/tls.crt"),
        format!("--tls-key={own}/tls.key"),
        format!("--tls-ca={own}/ca.crt"),
        "--transport=tcp".to_owned(),
    ]
}

/// Creates directories for `a` and `b`. Revocations do not change the copy `old-b`.
fn certs_with_copy(dir: &TempDir) {
    certs(&dir.file("certs"), &["a", "b"], &["--dirs"]);
    fs::create_dir(dir.file("old-b")).unwrap();
    for name in ["tls.crt", "tls.key", "ca.crt"] {
        fs::copy(dir.file(&format!("certs/b/{name}")), dir.file(&format!("old-b/{name}"))).unwrap();
    }
}

/// Returns whether a new agent with the files in `old-b` can join.
fn admits(seed: &Agent, dir: &TempDir, name: &'static str) -> bool {
    let flags = ["--transport=tcp", "--tls-dir", &dir.file("old-b"), "--join", &seed.addr];
    let is_result = |line: &Value| line["event"] == "joined" || line["event"] == "error";
    Agent::start(name, &flags).wait("the result of the join", is_result)["event"] == "joined"
}

#[test]
fn the_list_of_a_replaced_directory_is_optional_and_watched() {
    for entry in ["transport.tls.dir", "agent.tls_dir"] {
        let dir = TempDir::new(entry);
        certs_with_copy(&dir);
        let mut seed = start("a", &flags_over_directory(&dir, entry));
        assert!(admits(&seed, &dir, "absent"));

        revoke(&dir.file("certs"), &["b"]).unwrap();
        reloaded(&mut seed);
        assert!(!admits(&seed, &dir, "created"));

        fs::remove_file(dir.file("certs/a/ca.crl")).unwrap();
        reloaded(&mut seed);
        assert!(!admits(&seed, &dir, "deleted"));
    }
}

#[test]
fn the_list_of_a_replaced_directory_applies_unless_a_flag_names_another() {
    let dir = TempDir::new("replaced-list");
    let out = dir.file("certs");
    certs_with_copy(&dir);
    certs(&out, &["c"], &["--dirs"]);
    revoke(&out, &["c"]).unwrap();
    fs::copy(dir.file("certs/ca.crl"), dir.file("older.crl")).unwrap();
    revoke(&out, &["b"]).unwrap();

    let mut flags = flags_over_directory(&dir, "transport.tls.dir");
    assert!(!admits(&start("a", &flags), &dir, "b"));

    let printed =
        Command::new(program()).args(&flags).args(["--name=a", "--print-config"]).output();
    fs::write(dir.file("printed.toml"), printed.unwrap().stdout).unwrap();
    assert!(!admits(&Agent::start("a", &["--config", &dir.file("printed.toml")]), &dir, "b"));

    flags.push(format!("--tls-crl={}", dir.file("older.crl")));
    assert!(admits(&start("a", &flags), &dir, "b"));
}

#[test]
fn flags_can_replace_a_directory_that_cannot_be_opened() {
    let dir = TempDir::new("unopened");
    certs_with_copy(&dir);
    let flags = flags_over_directory(&dir, "transport.tls.dir");
    fs::write(dir.file("a.toml"), "transport.tls.dir = '/dev/null'").unwrap();
    assert!(admits(&start("a", &flags), &dir, "b"));
}

#[test]
fn revocations_accumulate_and_include_replaced_certificates() {
    use memberlist::quic::TlsFiles;

    let dir = TempDir::new("revocations");
    let out = dir.file("certs");
    let file = |name: &str| format!("{out}/{name}");
    assert!(revoke(&out, &["a"]).unwrap_err().contains("has no CA"));
    certs(&out, &["a", "b", "c"], &["--dirs"]);
    certs(&out, &["flat"], &[]);
    let [cert, key] = ["tls.crt", "tls.key"].map(|name| {
        fs::copy(file(&format!("a/{name}")), dir.file(name)).unwrap();
        dir.file(name)
    });
    certs(&out, &["a"], &["--dirs", "--force"]);
    assert!(revoke(&out, &["a", "nobody"]).unwrap_err().contains("no certificate for \"nobody\""));
    assert!(fs::metadata(file("ca.crl")).is_err(), "an error writes nothing");

    revoke(&out, &["a", "flat"]).unwrap();
    revoke(&out, &["b"]).unwrap();
    certs(&out, &["late"], &["--dirs"]);
    let is_revoked = |files: TlsFiles| {
        let checked = files.load().unwrap().check();
        checked.is_err_and(|error| error.to_string().contains("revoked"))
    };
    let in_dir = |name| is_revoked(TlsFiles::in_dir(file(name)));
    assert_eq!(["a", "b", "c", "late"].map(in_dir), [true, true, false, false]);
    for (cert, key) in [(cert, key), (file("flat.pem"), file("flat.key"))] {
        assert!(is_revoked(TlsFiles::new(cert, key, file("ca.pem")).with_crl(file("late/ca.crl"))));
    }
    certs(&out, &["a"], &["--dirs", "--force"]);
    assert!(!in_dir("a"));

    // A new list would lack the entries of the damaged one.
    fs::write(file("ca.crl"), "damaged").unwrap();
    assert!(revoke(&out, &["c"]).unwrap_err().contains("ca.crl"));
    assert!(!in_dir("c"));
}

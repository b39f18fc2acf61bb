//! Flags together with a settings file.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use memberlist_tests::program::{Agent, KEY, TempDir, program, run_to_end};

const SETTINGS: &str = r#"
name = "a"
[encryption]
join_key_file = "join.json"
rotate_every = "30d"
[transport]
kind = "quic"
shows_crashes = true
bind_addr = "127.0.0.1:0"
"#;

/// Returns the command for an agent with these settings. Its working directory has the key in both
/// formats.
fn command(dir: &TempDir, settings: &str, flags: &[&str]) -> Command {
    fs::write(dir.file("join.json"), format!("[{KEY:?}]")).unwrap();
    fs::write(dir.file("join.key"), format!("{KEY}\n")).unwrap();
    fs::write(dir.file("a.toml"), settings).unwrap();

    let mut command = Command::new(program());
    command.current_dir(dir.file("")).env("RUST_LOG", "error");
    command.args(["--config", "a.toml", "--json"]).args(flags);
    command
}

#[test]
fn flags_complete_and_replace_the_tables() {
    let dir = TempDir::new("overrides");
    let key_flag = ["--join-key-file", "join.json"];
    for (settings, flags) in [
        (SETTINGS.replace("join.json", "join.key"), &[][..]),
        (SETTINGS.replace("join_key_file", "#"), &key_flag),
        (SETTINGS.replace("join.json", "missing"), &key_flag),
        (SETTINGS.replace("30d", "1s"), &["--rotate-every", "1d"]),
        (SETTINGS.to_owned(), &["--transport", "tcp"]),
        (format!("{SETTINGS}[agent]\nshow_crashes = true"), &["--transport", "net"]),
        (format!("{SETTINGS}advertise_addr = '127.0.0.1'"), &[]),
    ] {
        let (_agent, ready) = Agent::spawn_with("a", command(&dir, &settings, flags));
        assert_eq!(ready["key"], crate::keys::fingerprint(KEY));
        assert_eq!(ready["advertise"], ready["addr"]);
    }
}

#[test]
fn flags_complete_and_replace_the_paths_of_certificates() {
    let dir = TempDir::new("overridden-paths");
    let files = ["--tls-cert=c", "--tls-key=k", "--tls-ca=a"];
    let printed_files = [r#"tls_ca = "a""#, r#"tls_cert = "c""#, r#"tls_key = "k""#];
    for (entry, flags, expected) in [
        ("tls = { ca = 'a' }", &files[..2], &printed_files[..]),
        ("tls = { dir = 'd' }", &files, &printed_files),
        ("[agent]\ntls_dir = 'd'", &files, &printed_files),
        ("tls = { cert = 'c', key = 'k', ca = 'a' }", &["--tls-dir=d"], &[r#"tls_dir = "d""#]),
    ] {
        let mut command = command(&dir, &format!("{SETTINGS}{entry}"), flags);
        let printed =
            String::from_utf8(command.arg("--print-config").output().unwrap().stdout).unwrap();
        let paths: Vec<_> = printed.lines().filter(|line| line.starts_with("tls_")).collect();
        assert_eq!(paths, expected, "{entry}");
    }
}

#[test]
fn an_error_names_the_entry_of_the_file_and_no_flag() {
    let dir = TempDir::new("blame");
    for (settings, entry) in [
        (SETTINGS.replace(r#""a""#, "'a b'"), "`name`"),
        (SETTINGS.replace("30d", "9s"), "`encryption.rotate_every`"),
        (SETTINGS.replace("30d", "9s") + "[protocol]\nprset = 1", "`encryption.rotate_every`"),
        (SETTINGS.replace("join.json", "missing"), "`encryption.join_key_file`"),
        (SETTINGS.replace("quic", "net") + "tls = { dir = 'd' }", "`transport.tls`"),
        (format!("meta = '{}'{SETTINGS}", "m".repeat(600)), "`meta`"),
        (format!("{SETTINGS}advertise_addr = '0.0.0.0:1'"), "`transport.advertise_addr`"),
        (format!("{SETTINGS}[agent]\nbind = 'x'"), "`agent.bind`"),
        (format!("{SETTINGS}[agent]\nrotate_every = '9s'"), "`agent.rotate_every`"),
        (format!("{SETTINGS}[agent]\nsocket = 'missing/a.sock'"), "`agent.socket`"),
        (format!("{SETTINGS}[agent]\nreplay = true"), "`agent.replay`"),
    ] {
        let output = command(&dir, &settings, &[]).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap().replace("try --help", "");
        assert!(error.contains(entry) && !error.contains("--"), "{entry}: {error}");
    }
}

#[test]
fn an_invalid_flag_is_named_and_creates_no_keyring_file() {
    let dir = TempDir::new("invalid-flag");
    let flags = ["--key", KEY, "--keyring", "keyring.json", "--rotate-every", "9s"];
    let error =
        String::from_utf8(command(&dir, SETTINGS, &flags).output().unwrap().stderr).unwrap();
    assert!(error.contains("--rotate-every must be at least 10 s"), "{error}");
    assert!(!Path::new(&dir.file("keyring.json")).exists());
}

#[test]
fn a_mistyped_flag_or_value_gets_a_suggestion() {
    for (word, meant) in [("--joni=a", "--join"), ("--transport=quick", "quic")] {
        let error = String::from_utf8(run_to_end(&[word]).stderr).unwrap();
        assert!(error.contains(&format!("did you mean `{meant}`?")), "{error}");
    }
}

/// Returns the standard error of `--print-config`.
fn complaints(dir: &TempDir, settings: &str) -> String {
    let output = command(dir, settings, &["--print-config"]).output().unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn an_edit_of_a_printed_file_that_has_no_effect_causes_a_warning() {
    let dir = TempDir::new("conflict");
    let printed = command(&dir, SETTINGS, &["--print-config", "--rotate-every=9h"]).output();
    let printed = String::from_utf8(printed.unwrap().stdout).unwrap();
    assert_eq!(complaints(&dir, &printed), "");

    let warning = complaints(&dir, &printed.replacen("9h", "1h", 1));
    assert!(warning.contains("`agent.rotate_every` wins"), "{warning}");
}

#[test]
fn a_setting_in_the_wrong_table_is_rejected() {
    let dir = TempDir::new("appended");
    for table in ["", "[transport.tls]", "[protocol]", "[metrics]", "[agent]"] {
        let error = complaints(&dir, &format!("{SETTINGS}{table}\nseeds = ['a']"));
        assert!(error.contains("seeds`: unknown field; it belongs at the top"), "{table}: {error}");
    }
}

#[test]
fn an_error_lists_the_expected_names() {
    let dir = TempDir::new("misspelled");
    let error = complaints(&dir, &format!("{SETTINGS}[transport.tls]\nkeys = 'a.key'"));
    assert!(error.contains("`key`"), "{error}");
}

#[test]
fn an_endless_settings_file_is_refused() {
    for arguments in [["run", "--config", "/dev/zero"], ["serf", "--config-file", "/dev/zero"]] {
        let error = String::from_utf8(run_to_end(&arguments).stderr).unwrap();
        assert!(error.contains("limit of 4 MiB"), "{error}");
    }
}

#[test]
fn settings_from_a_pipe_apply() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(b"label = 'blue'").unwrap();
    drop(writer);

    let flags = ["--name=a", "--bind=127.0.0.1", "--config=/dev/stdin", "--print-config"];
    let output = Command::new(program()).args(flags).stdin(reader).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("label = \"blue\""), "{printed}");
}

#[test]
fn the_printed_settings_omit_a_key_from_the_command_line() {
    let flags = ["--name=a", "--bind=127.0.0.1", "--key", KEY, "--print-config"];
    let printed = String::from_utf8(run_to_end(&flags).stdout).unwrap();
    assert!(printed.contains("[agent]") && !printed.contains(&KEY[..8]), "{printed}");
}

#[test]
fn a_key_without_padding_becomes_no_file_name() {
    let dir = TempDir::new("pasted");
    let key = "Q1w2e3r4t5z6u7i8o9p0a1s2d3f4g5h6";
    let output = command(&dir, SETTINGS, &["--print-config", "--keyring", key]).output().unwrap();
    assert!(!output.status.success());
    assert!(!String::from_utf8(output.stderr).unwrap().contains(key));
}

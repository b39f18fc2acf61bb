//! Files as people save them: under any name, empty, or in another encoding.

use std::fs;

use memberlist_tests::cluster::any_port;
use memberlist_tests::program::{KEY, TempDir, run_to_end};

const TOML: &str = "name = \"a\"\n[agent]\nbind = \"127.0.0.1:0\"\n";
const JSON: &str = r#"{"name": "a", "agent": {"bind": "127.0.0.1:0"}}"#;

fn utf_16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Writes the file, and runs the agent with these flags. Returns its only line on standard error.
fn refusal(file: &str, content: impl AsRef<[u8]>, flags: &[&str]) -> String {
    fs::write(file, content).unwrap();
    let output = run_to_end(flags);
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{file}: {reported}");
    assert_eq!(reported.lines().count(), 1, "{file}: {reported}");
    reported
}

#[test]
fn the_first_character_decides_about_a_file_without_a_known_extension() {
    let dir = TempDir::new("extensions");
    let printed = |name: &str, content: &str| {
        let file = dir.file(name);
        fs::write(&file, content).unwrap();
        let output = run_to_end(&["--config", &file, "--print-config"]);
        assert_eq!(output.status.code(), Some(0), "{name}: {output:?}");
        output.stdout
    };
    let expected = printed("a.toml", TOML);
    for name in ["a.json", "a.json.txt", "json.conf", "settings"] {
        assert_eq!(printed(name, &format!("\n {JSON}")), expected, "{name}");
    }
    for name in ["a.conf", "settings"] {
        assert_eq!(printed(name, TOML), expected, "{name}");
    }
    for (name, content, format) in [("b.toml", JSON, "TOML"), ("b.json", TOML, "JSON")] {
        let file = dir.file(name);
        let reported = refusal(&file, content, &["--config", &file]);
        let expected = format!("read as {format} because of its name");
        assert!(reported.contains(&expected), "{reported}");
    }
}

#[test]
fn an_empty_settings_file_is_called_empty() {
    let dir = TempDir::new("empty");
    for name in ["a.toml", "a.json", "a.conf"] {
        let file = dir.file(name);
        for content in ["", " \r\n", "\u{feff}"] {
            let reported = refusal(&file, content, &["--config", &file]);
            assert!(reported.contains(&format!("{file}: the file is empty")), "{reported}");
        }
    }
    // An empty TOML file is valid, so it does no harm if the flags are complete.
    let file = dir.file("a.toml");
    let flags = ["--name", "a", "--bind", &any_port(), "--print-config"];
    let output = run_to_end(&[&["--config", &file][..], &flags].concat());
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
fn files_in_utf_16_get_advice() {
    let dir = TempDir::new("utf-16");
    let node = ["--name", "a", "--bind", &any_port()];
    for (name, content) in [("a.toml", TOML), ("a.json", JSON), ("a.conf", JSON)] {
        let file = dir.file(name);
        let reported = refusal(&file, utf_16(content), &["--config", &file]);
        assert!(reported.contains("save it as UTF-8"), "{reported}");
    }
    let keyring = dir.file("keyring");
    let flags = [&node[..], &["--keyring", &keyring]].concat();
    let reported = refusal(&keyring, utf_16(&format!("[\"{KEY}\"]")), &flags);
    assert!(reported.contains("save it as UTF-8"), "{reported}");

    let certs = dir.file("certs");
    let made = run_to_end(&["certs", "--out", &certs, "--name", "a"]);
    assert_eq!(made.status.code(), Some(0), "{made:?}");
    let [cert, key, ca] = ["a.pem", "a.key", "ca.pem"].map(|name| format!("{certs}/{name}"));
    let tls = ["--transport", "quic", "--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca];
    let flags = [&node[..], &tls].concat();
    for file in [&cert, &key, &ca] {
        let good = fs::read_to_string(file).unwrap();
        let reported = refusal(file, utf_16(&good), &flags);
        assert!(reported.contains(file) && reported.contains("save it as UTF-8"), "{reported}");
        let reported = refusal(file, "\n", &flags);
        assert!(reported.contains(&format!("{file}: the file is empty")), "{reported}");
        fs::write(file, good).unwrap();
    }
}

#[test]
fn invalid_entries_of_lists_are_named() {
    let dir = TempDir::new("entries");
    let file = dir.file("a.toml");
    let config = ["--config", &file];
    for (entry, named) in [
        ("a b c", "\"a b c\": a host has no spaces"),
        ("10.0.0.1:x", "\"10.0.0.1:x\": \"x\" is not a port"),
    ] {
        let reported = refusal(&file, format!("seeds = [\"b\", {entry:?}]\n{TOML}"), &config);
        assert!(reported.contains("`seeds`") && reported.contains(named), "{reported}");
        let reported = refusal(&file, format!("{TOML}join = [\"b\", {entry:?}]"), &config);
        assert!(reported.contains("`agent.join`") && reported.contains(named), "{reported}");
    }

    let keyring = dir.file("keyring");
    let flags = ["--name", "a", "--bind", &any_port(), "--keyring", &keyring];
    let reported = refusal(&keyring, format!("[\"{KEY}\", \"\"]"), &flags);
    assert!(reported.contains("key 2: "), "{reported}");
    let reported = refusal(&keyring, KEY, &flags);
    assert!(reported.contains(r#"["KEY"]"#) && !reported.contains("--key "), "{reported}");
}

#[test]
#[ignore = "needs root, to change the owner of a file"]
fn a_renewed_certificate_keeps_its_owner() {
    use std::os::unix::fs::{MetadataExt, chown};

    let dir = TempDir::new("owner");
    let issue = ["certs", "--out", &dir.file(""), "--name", "a", "--force"];
    assert!(run_to_end(&issue).status.success());
    let key = dir.file("a.key");
    let old = fs::read(&key).unwrap();
    chown(&key, Some(54321), Some(54322)).unwrap();

    assert!(run_to_end(&issue).status.success());
    assert_ne!(fs::read(&key).unwrap(), old);
    let new = fs::metadata(&key).unwrap();
    assert_eq!((new.uid(), new.gid(), new.mode() & 0o777), (54321, 54322, 0o600));
}

/// Root owns both the old and the new file, so only the group differs.
#[test]
#[ignore = "needs root, to change the group of a file"]
fn a_replaced_file_keeps_a_group_that_grants_access() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

    use memberlist::security::durable::{self, Access};

    let dir = TempDir::new("group");
    let path = dir.file("tags");
    fs::write(&path, "old").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    chown(&path, None, Some(54322)).unwrap();

    durable::replace(path.as_ref(), b"new", Access::Owner.or_as_existing(path.as_ref())).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new");
    let new = fs::metadata(&path).unwrap();
    assert_eq!((new.gid(), new.mode() & 0o777), (54322, 0o640));
}

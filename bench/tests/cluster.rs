//! Runs small comparisons with the program, like a user.
#![cfg(target_os = "linux")]

use std::process::Command;

fn bench() -> Command {
    Command::new(env!("CARGO_BIN_EXE_bench"))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn a_complete_scenario_is_measured_and_saved() {
    let dir = tempfile::tempdir().expect("a directory");
    let (json, plot) = (dir.path().join("all.json"), dir.path().join("all.svg"));
    let output = bench()
        .args(["cluster", "--nodes", "4", "--runs", "1", "--only", "net,quic", "--secured", "both"])
        .args(["--idle-s", "1", "--settle-s", "0", "--limit-s", "60"])
        .arg("--json")
        .arg(&json)
        .arg("--plot")
        .arg(&plot)
        .output()
        .expect("it starts");
    let (tables, lines) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{tables}\n{lines}");
    for part in ["4 nodes, plain", "4 nodes, encrypted", "mass join", "killed: last detection"] {
        assert!(tables.contains(part), "{part} is missing in:\n{tables}");
    }
    assert!(!tables.contains("not finished"), "{tables}");
    let report = std::fs::read_to_string(json).expect("the report");
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    let run = &report["cases"][0]["runs"][0];
    assert!(run["join"]["took_s"].as_f64().is_some_and(|seconds| seconds > 0.0), "{run}");
    assert!(run["idle"]["datagrams_per_s"].as_f64().is_some_and(|rate| rate > 0.5), "{run}");
    assert_eq!(run["false_deaths"], 0);
    assert!(std::fs::read_to_string(plot).is_ok_and(|svg| svg.starts_with("<svg")));
}

#[test]
fn each_join_is_followed_by_the_pause() {
    let dir = tempfile::tempdir().expect("a directory");
    let json = dir.path().join("all.json");
    let output = bench()
        .args(["cluster", "--nodes", "4", "--runs", "1", "--only", "net", "--parts", "none"])
        .args(["--in-flight", "1", "--join-pause-ms", "500", "--json"])
        .arg(&json)
        .output()
        .expect("it starts");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = std::fs::read_to_string(json).expect("the report");
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    let join = &report["cases"][0]["runs"][0]["join"];
    assert!(join["took_s"].as_f64().is_some_and(|seconds| seconds >= 1.5), "{join}");
}

#[test]
fn a_missing_library_is_reported_and_the_others_are_measured() {
    let output = bench()
        .env("PATH", "/nonexistent")
        .env_remove("CARGO")
        .args(["cluster", "--nodes", "4", "--runs", "1", "--parts", "broadcast", "--limit-s", "60"])
        .args(["--only", "net,go,al8n,kinship", "--settle-s", "0"])
        .output()
        .expect("it starts");
    let (tables, lines) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{tables}\n{lines}");
    for (library, tool) in [("go", "go"), ("al8n", "cargo"), ("kinship", "cargo")] {
        let report = format!("{library}: NOT MEASURED, {tool} is not installed");
        let is_before = |text: &str, end| text.find(&report).is_some_and(|at| at < end);
        assert!(is_before(&tables, tables.find('|').unwrap()), "{tables}");
        assert!(is_before(&lines, lines.find("seed").unwrap()), "{lines}");
    }
    assert!(tables.contains(concat!("net: ", env!("CARGO_PKG_VERSION"))), "{tables}");
}

#[test]
fn a_report_that_cannot_be_saved_is_still_printed() {
    let small = ["cluster", "--nodes", "3", "--runs", "1", "--only", "net", "--parts", "none"];
    // This file can be opened, but not written.
    let output = bench().args(small).args(["--json", "/dev/full"]).output().expect("it starts");
    let (tables, lines) = (text(&output.stdout), text(&output.stderr));
    assert!(!output.status.success() && tables.contains("mass join"), "{tables}\n{lines}");
    assert!(
        lines.contains("not saved: /dev/full") && lines.contains("error: /dev/full"),
        "{lines}"
    );

    let output = bench().args(small).args(["--json", "/nonexistent/x"]).output();
    let output = output.expect("it starts");
    let lines = text(&output.stderr);
    assert!(!output.status.success() && lines.contains("/nonexistent/x"), "{lines}");
    assert!(
        !lines.contains("seed") && output.stdout.is_empty(),
        "the error comes before the first run: {lines}"
    );
}

#[test]
fn an_existing_report_stays_until_there_are_new_results() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("all.json");
    std::fs::write(&path, "figures").expect("a report");
    let run = |args: &[&str]| {
        let mut bench = bench();
        bench.env("PATH", "/nonexistent").args(["cluster", "--nodes", "3", "--runs", "1"]);
        let output = bench.args(args).arg("--json").arg(&path).output().expect("it starts");
        (output.status.success(), text(&output.stderr))
    };
    let (done, lines) = run(&["--only", "go"]);
    assert!(!done && lines.contains("no library is left"), "{lines}");
    let same = path.display().to_string();
    let (done, lines) = run(&["--only", "net", "--plot", &same]);
    assert!(!done && lines.contains("the same file"), "{lines}");
    assert_eq!(std::fs::read_to_string(&path).expect("the report"), "figures");
}

/// In such a small cluster, no node leaves or returns.
#[test]
fn parts_without_nodes_have_no_figures() {
    let args = ["cluster", "--nodes", "2", "--runs", "1", "--only", "net", "--parts"];
    let output =
        bench().args(args).args(["leave,restart", "--settle-s", "0"]).output().expect("it starts");
    let (tables, lines) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success() && tables.contains("mass join"), "{tables}\n{lines}");
    assert!(!tables.contains("10 % leave") && !tables.contains("return"), "{tables}");
}

#[test]
fn a_low_limit_of_open_files_is_reported_before_the_run() {
    let run = format!("ulimit -n 100; exec {} cluster --only net", env!("CARGO_BIN_EXE_bench"));
    let output = Command::new("sh").args(["-c", &run]).output().expect("it starts");
    let error = text(&output.stderr);
    assert!(!output.status.success() && error.contains("raise it with: ulimit -n"), "{error}");
    assert!(!error.contains("seed"), "no run has started: {error}");
}

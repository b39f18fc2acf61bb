//! Compares the state machine and the outer layers with the recorded behaviour of HashiCorp's Go
//! memberlist.
//!
//! Every case of every `*.json` file in `vectors/hashicorp/` is run. The fields of a case select
//! its runner. So further cases of a known kind need no code, and a case of an unknown kind fails.
//! `departures.rs` lists the intended differences.

mod case;
mod departures;
mod formulas;
mod go;
mod queue_and_ring;
mod security;
mod suspicion;
mod transitions;
mod wire;

use std::path::PathBuf;

use case::{Case, Mismatch, Outcome, read_file};

/// Runs a case. Returns `None` if there is no runner for its fields.
fn run(case: &Case) -> Option<Outcome> {
    let runner = [
        transitions::runner(case),
        suspicion::runner(case),
        formulas::runner(case),
        queue_and_ring::runner(case),
        security::runner(case),
        wire::runner(case),
    ];
    let runner = runner.into_iter().flatten().next()?;
    Some(runner(case))
}

fn dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("vectors/hashicorp")
}

fn report(cases: usize, mismatches: &[Mismatch]) {
    let list: Vec<String> = mismatches.iter().map(Mismatch::to_string).collect();
    let (wrong, list) = (list.len(), list.join("\n"));
    assert!(mismatches.is_empty(), "{wrong} mismatches in {cases} cases:\n{list}");
}

#[test]
fn vectors_captured_from_go() {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir())
        .expect("the directory of the vectors can be read")
        .map(|entry| entry.expect("the directory of the vectors can be read").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no vectors in {}", dir().display());

    let (mut cases, mut mismatches) = (0, Vec::new());
    for file in &files {
        match read_file(file) {
            Ok(found) => {
                cases += found.len();
                for case in found.iter() {
                    run_one(case, &mut mismatches);
                }
            }
            Err(mismatch) => mismatches.push(mismatch),
        }
    }
    report(cases, &mismatches);
}

fn run_one(case: &Case, mismatches: &mut Vec<Mismatch>) {
    match run(case) {
        Some(Ok(found)) => mismatches.extend(found),
        Some(Err(error)) => mismatches.push(case.error(&error)),
        None => mismatches.push(case.error("unknown kind of case: add a runner for its fields")),
    }
}

/// Each departure has its own examples, because the captured cases may not cover it.
#[test]
fn vectors_departures_match_the_state_machine() {
    let mut mismatches = Vec::new();
    let mut cases = 0;
    for departure in departures::ALL {
        assert!(!departure.examples.is_empty(), "{}: no example", departure.reason);
        for (initial, message) in departure.examples {
            let case = transitions::example(initial, message);
            let inputs = transitions::Inputs::read(&case).expect("an example can be read");
            let applied: Vec<_> = departures::of(&inputs).map(|d| d.reason).collect();
            assert_eq!(applied, [departure.reason], "{}", case.name);
            run_one(&case, &mut mismatches);
            cases += 1;
        }
    }
    report(cases, &mismatches);
}

/// Changes each case so that it must fail. A runner that compares nothing would accept it.
#[test]
fn vectors_that_are_wrong_are_found() {
    let files = std::fs::read_dir(dir()).expect("the directory of the vectors can be read");
    for file in files.map(|entry| entry.expect("the directory can be read").path()) {
        let mut cases = read_file(&file).expect("the file can be read");
        for case in &mut cases {
            // The expectation of a departure is not in the file.
            let inputs = transitions::Inputs::read(case);
            if inputs.is_ok_and(|inputs| departures::of(&inputs).next().is_some()) {
                continue;
            }
            if wire::has_free_values(case) {
                case.cut()
            } else {
                case.spoil()
            }
            let mut mismatches = Vec::new();
            run_one(case, &mut mismatches);
            assert!(!mismatches.is_empty(), "{}: a wrong result passes", case.name);
        }
    }
    let mut mismatches = Vec::new();
    run_one(&Case::of_unknown_kind(), &mut mismatches);
    assert!(mismatches[0].to_string().contains("unknown kind"));
}

//! Rules for the code.

use std::fs;
use std::path::{Path, PathBuf};

const MAX_FILE_LINES: usize = 700;
const MAX_FUNCTION_LINES: usize = 80;
/// Functions that may be longer, because they are a table with one short line for each variant.
const TABLES: [(&str, &str); 2] = [("text.rs", "text"), ("finding.rs", "fmt")];

fn files_in(dir: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            if name != "target" && !name.starts_with('.') {
                files_in(&path, extension, found);
            }
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
}

pub(crate) fn all_files(extension: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = Vec::new();
    files_in(root, extension, &mut found);
    assert!(found.len() > 10, "only {} files *.{extension} were found", found.len());
    found
}

fn all_rust_files() -> Vec<PathBuf> {
    all_files("rs")
}

#[test]
fn no_file_is_too_long_to_read() {
    for path in all_rust_files() {
        let lines = fs::read_to_string(&path).unwrap().lines().count();
        assert!(lines <= MAX_FILE_LINES, "{} has {lines} lines", path.display());
    }
}

/// Returns the names of functions with the numbers of their lines. `rustfmt` puts the closing brace of a function at
/// the indentation of its first line.
fn functions(text: &str) -> Vec<(String, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut functions = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        let Some((before, signature)) = code.split_once("fn ") else { continue };
        let is_item = before.split_whitespace().all(|word| {
            word.starts_with("pub")
                || ["async", "const", "unsafe"].contains(&word)
                || word.ends_with(')')
        });
        if !is_item || code.ends_with('}') {
            continue;
        }
        let end = format!("{}}}", &line[..line.len() - code.len()]);
        let length = lines[at..].iter().position(|line| *line == end).map_or(1, |last| last + 1);
        let name = signature.split(['(', '<']).next().unwrap_or_default();
        functions.push((name.to_owned(), length));
    }
    functions
}

#[test]
fn no_function_is_too_long_to_read() {
    let mut found = 0;
    for path in all_rust_files() {
        let text = fs::read_to_string(&path).unwrap();
        for (name, lines) in functions(&text) {
            found += 1;
            let is_table =
                TABLES.iter().any(|(file, table)| path.ends_with(file) && name == *table);
            let fits = lines <= MAX_FUNCTION_LINES || is_table;
            assert!(fits, "{} in {} has {lines} lines", name, path.display());
        }
    }
    assert!(found > 1000, "only {found} functions were found");
}

#[test]
fn only_typed_values_and_tests_use_bincode() {
    for path in all_rust_files() {
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        let is_allowed = ["tidy.rs", "typed/mod.rs"].iter().any(|file| path.ends_with(file));
        assert!(is_allowed || !code.contains("bincode::"), "{} uses bincode", path.display());
    }
}

//! Rules for the layout of the code. They are lints, so only `.ci/run lint` checks them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::{all_files, root};

const MAX_FILE_LINES: usize = 700;

/// Returns the text of a file up to its module of tests.
fn without_tests(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    text.split("\nmod tests {").next().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "a lint"]
fn no_file_is_too_long_to_read() {
    for path in all_files("rs") {
        let lines = without_tests(&path).lines().count();
        assert!(lines <= MAX_FILE_LINES, "{} has {lines} lines", path.display());
    }
}

/// Returns the entries of a directory's table in ARCHITECTURE.md, each with the number of its row.
fn rows_of_entries(directory: &str) -> BTreeMap<String, usize> {
    let page = fs::read_to_string(root().join("docs/ARCHITECTURE.md")).unwrap();
    let head = format!("| in `{directory}`");
    let table = page.lines().skip_while(|line| !line.starts_with(&head)).skip(2);
    let mut rows = BTreeMap::new();
    for (row, line) in table.take_while(|line| line.starts_with('|')).enumerate() {
        for entry in line.split('|').nth(1).unwrap().split('`').skip(1).step_by(2) {
            rows.insert(entry.trim_end_matches(".rs").trim_end_matches('/').to_owned(), row);
        }
    }
    rows
}

/// Returns the name after each `prefix`, or all names of a list in braces.
fn names_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut names = Vec::new();
    for rest in code.split(prefix).skip(1) {
        match rest.strip_prefix('{') {
            Some(list) => names.extend(list.split('}').next().unwrap().split(is_separator)),
            None => names.extend(rest.split(is_separator).next()),
        }
    }
    names
}

/// Checks the modules of a directory against its table. `prefix` is the directory's path in Rust.
fn assert_imports_only_lower_rows(directory: &str, prefix: &str) {
    let rows = rows_of_entries(directory);
    for path in all_files("rs") {
        let Ok(inside) = path.strip_prefix(root().join(directory)) else { continue };
        let entry = inside.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
        let row = rows.get(entry).unwrap_or_else(|| panic!("ARCHITECTURE.md lacks {entry}"));
        if inside.iter().any(|part| part == "tests" || part == "tests.rs") {
            continue;
        }

        let text = without_tests(&path);
        let code: String = text.lines().filter(|it| !it.trim_start().starts_with("//")).collect();
        let mut used = names_after(&code, prefix);
        let is_entry_itself = [format!("{entry}.rs"), format!("{entry}/mod.rs")];
        if is_entry_itself.iter().any(|file| inside == Path::new(file)) {
            used.extend(names_after(&code, "super::"));
        }

        for name in used {
            let is_lower = name == entry || rows.get(name).is_none_or(|other| other > row);
            assert!(is_lower, "{} imports {name}", path.display());
        }
    }
}

#[test]
#[ignore = "a lint"]
fn modules_of_the_node_import_only_lower_ones() {
    assert_imports_only_lower_rows("memberlist/src", "crate::");
}

#[test]
#[ignore = "a lint"]
fn modules_of_key_management_import_only_lower_ones() {
    assert_imports_only_lower_rows("memberlist/src/keys", "crate::keys::");
}

#[test]
fn each_skip_of_another_target_names_a_test() {
    let sources: String =
        all_files("rs").iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let skipped = fs::read_to_string(root().join("tests/cross/skipped.txt")).unwrap();
    for line in skipped.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let name = line.rsplit([' ', ':']).next().unwrap();
        assert!(sources.contains(&format!("fn {name}(")), "no test matches: {line}");
    }
}

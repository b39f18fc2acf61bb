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

/// Returns the entries of `memberlist/src` in ARCHITECTURE.md, each with the number of its row.
fn rows_of_entries(root: &Path) -> BTreeMap<String, usize> {
    let page = fs::read_to_string(root.join("docs/ARCHITECTURE.md")).unwrap();
    let table = page.lines().skip_while(|line| !line.starts_with("| in `memberlist/src`")).skip(2);
    let mut rows = BTreeMap::new();
    for (row, line) in table.take_while(|line| line.starts_with('|')).enumerate() {
        for entry in line.split('|').nth(1).unwrap().split('`').skip(1).step_by(2) {
            rows.insert(entry.trim_end_matches(".rs").trim_end_matches('/').to_owned(), row);
        }
    }
    rows
}

#[test]
#[ignore = "a lint"]
fn modules_of_the_node_import_only_lower_ones() {
    let root = root();
    let rows = rows_of_entries(root);
    for path in all_files("rs") {
        let Ok(inside) = path.strip_prefix(root.join("memberlist/src")) else { continue };
        let entry = inside.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
        let row = rows.get(entry).unwrap_or_else(|| panic!("ARCHITECTURE.md lacks {entry}"));
        let code = without_tests(&path);
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for rest in lines.flat_map(|line| line.split("crate::").skip(1)) {
            let used = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            let is_lower = used == entry || rows.get(used).is_none_or(|other| other > row);
            let is_test = inside.iter().any(|part| part == "tests" || part == "tests.rs");
            assert!(is_lower || is_test, "{} imports {used}", path.display());
        }
    }
}

//! A lint: comments and prose wrap at the same column as the code.

use std::fs;
use std::path::PathBuf;

use crate::{files_in, root};

const MAX_COLUMNS: usize = 100;
/// The extensions of the checked files, each with the start of a comment. Markdown is all prose.
const LANGUAGES: [(&str, &str); 6] =
    [("md", ""), ("rs", "//"), ("go", "//"), ("js", "//"), ("toml", "#"), ("yml", "#")];

/// Returns the numbers of the lines that are too long. Tables, links and code blocks are exempt.
fn long_lines(text: &str, marker: &str) -> Vec<usize> {
    let mut numbers = Vec::new();
    let mut is_in_code = false;
    for (index, line) in text.lines().enumerate() {
        let Some(comment) = line.trim_start().strip_prefix(marker) else { continue };
        let prose = comment.trim_start_matches(['/', '!']).trim_start();
        is_in_code ^= prose.starts_with("```");

        let has_link = ["](", "][", "]: ", "://"].iter().any(|mark| prose.contains(mark));
        let is_exempt = is_in_code || has_link || prose.starts_with('|');
        if !is_exempt && line.chars().count() > MAX_COLUMNS {
            numbers.push(index + 1);
        }
    }
    numbers
}

fn checked_files() -> Vec<(PathBuf, &'static str)> {
    let scripts = fs::read_dir(root().join(".ci")).unwrap();
    let mut checked: Vec<_> = scripts.map(|script| (script.unwrap().path(), "#")).collect();
    for (extension, marker) in LANGUAGES {
        let mut found = Vec::new();
        files_in(root(), extension, &mut found);
        checked.extend(found.into_iter().map(|path| (path, marker)));
    }
    checked
}

#[test]
#[ignore = "a lint"]
fn comments_and_prose_fit_the_width_of_the_code() {
    let mut places = Vec::new();
    for (path, marker) in checked_files() {
        for number in long_lines(&fs::read_to_string(&path).unwrap(), marker) {
            places.push(format!("{}:{number}", path.display()));
        }
    }
    assert!(places.is_empty(), "these lines exceed {MAX_COLUMNS} columns:\n{}", places.join("\n"));
}

#[test]
fn only_long_prose_is_reported() {
    let long = "word ".repeat(21);
    let page = format!("{long}\n| {long} |\n```\n{long}\n```\n[a](b) {long}\nshort\n{long}");
    assert_eq!(long_lines(&page, ""), [1, 8]);
    assert_eq!(long_lines(&format!("let text = \"{long}\";\n    /// {long}"), "//"), [2]);
}

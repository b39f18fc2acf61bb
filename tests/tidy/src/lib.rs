//! Checks of the repository's files. This package has no dependencies, so they run without a build
//! of the library.
#![cfg(test)]

mod documents;
mod layout;
mod width;

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the root directory of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

fn all_files(extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    files_in(root(), extension, &mut found);
    assert!(found.len() > 10, "only {} files *.{extension} were found", found.len());
    found
}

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

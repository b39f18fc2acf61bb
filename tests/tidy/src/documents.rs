//! Rules for the documents: their links are valid, and the manual reads well without rustdoc.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::{all_files, root};

/// The lines of a Markdown page, without its code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the strings between `open` and `close` in a line, outside code spans.
fn enclosed<'a>(line: &'a str, open: &str, close: char) -> Vec<&'a str> {
    let mut targets = Vec::new();
    let mut in_code = false;
    for (at, character) in line.char_indices() {
        in_code ^= character == '`';
        if in_code {
            continue;
        }
        if let Some((target, _)) =
            line[at..].strip_prefix(open).and_then(|rest| rest.split_once(close))
        {
            targets.push(target);
        }
    }
    targets
}

/// Returns the definitions `[label]: target` of a page.
fn definitions(page: &str) -> BTreeMap<&str, &str> {
    prose(page).filter_map(|line| line.strip_prefix('[')?.split_once("]: ")).collect()
}

/// The anchors of a page's headings, as GitHub makes them.
fn anchors(page: &str) -> HashSet<String> {
    let headings = prose(page).filter(|line| line.starts_with('#'));
    let mut anchors = HashSet::new();
    for heading in headings {
        let text = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = text.chars().filter(|it| it.is_alphanumeric() || matches!(it, ' ' | '-' | '_'));
        let anchor: String = kept.map(|it| if it == ' ' { '-' } else { it }).collect();
        let repeats = (1..).map(|number| format!("{anchor}-{number}"));
        let mut names = std::iter::once(anchor.clone()).chain(repeats);
        // A repeated heading gets a number.
        names.find(|name| anchors.insert(name.clone()));
    }
    anchors
}

/// Returns why a link is broken. Links to other sites are not checked.
fn link_error(page: &Path, target: &str) -> Option<String> {
    if target.contains("://") {
        return None;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => page.to_owned(),
        _ => page.parent()?.join(file),
    };
    if !path.exists() {
        return Some("there is no such file".to_owned());
    }
    if anchor.is_empty() || anchors(&fs::read_to_string(path).ok()?).contains(anchor) {
        return None;
    }
    Some("the page has no such heading".to_owned())
}

/// Returns the broken links of a page, each with its reason.
fn link_errors(page: &Path, text: &str) -> Vec<String> {
    let definitions = definitions(text);
    let inline = prose(text).flat_map(|line| enclosed(line, "](", ')'));
    let targets = inline.chain(definitions.values().copied());
    let broken = targets.filter_map(|target| Some((target, link_error(page, target)?)));
    let labels = prose(text).flat_map(|line| enclosed(line, "][", ']'));
    let undefined = labels.filter(|label| !definitions.contains_key(label));
    let errors = broken.chain(undefined.map(|label| (label, "it is not defined".to_owned())));
    errors.map(|(link, reason)| format!("{}: {link}: {reason}", page.display())).collect()
}

fn manual() -> PathBuf {
    root().join("memberlist/src/guide")
}

/// Returns the name and the text of each page of the manual.
fn manual_pages() -> Vec<(String, String)> {
    let pages = all_files("md").into_iter().filter(|page| page.starts_with(manual()));
    let name = |page: &Path| page.file_stem().unwrap().to_string_lossy().into_owned();
    let pages: Vec<_> = pages.map(|it| (name(&it), fs::read_to_string(it).unwrap())).collect();
    assert!(pages.len() > 10, "only {} pages were found", pages.len());
    pages
}

/// Returns why a `guide::` path is broken. `rest` is the text that follows this prefix.
fn guide_path_error(rest: &str) -> Option<String> {
    let is_in_path = |it: &char| it.is_alphanumeric() || matches!(it, '_' | '-' | '#');
    let path: String = rest.chars().take_while(is_in_path).collect();
    let (page, anchor) = path.split_once('#').unwrap_or((&path, ""));
    let reason = link_error(&manual().join("README.md"), &format!("{page}.md#{anchor}"))?;
    Some(format!("guide::{path}: {reason}"))
}

/// Returns the broken `guide::page#heading` paths in a file, each with its line and reason.
fn guide_path_errors(file: &Path, text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for error in line.split("guide::").skip(1).filter_map(guide_path_error) {
            errors.push(format!("{}:{}: {error}", file.display(), index + 1));
        }
    }
    errors
}

#[test]
fn links_between_documents_are_valid() {
    let errors_of = |page: PathBuf| link_errors(&page, &fs::read_to_string(&page).unwrap());
    let errors: Vec<_> = all_files("md").into_iter().flat_map(errors_of).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn broken_links_are_found() {
    let page = root().join("README.md");
    let is_broken = |text| !link_errors(&page, text).is_empty();
    assert!(is_broken("[a](docs/MISSING.md)"));
    assert!(is_broken("[a](docs/WIRE.md#no-such-heading)"));
    assert!(is_broken("[a](crate::Config)"));
    assert!(is_broken("[a][wire]"));
    assert!(is_broken("[a][wire]\n\n[wire]: WIRE.md"));
    assert!(!is_broken("[a][wire]\n\n[wire]: docs/WIRE.md"));
    assert!(!is_broken("[`a`](docs/WIRE.md#hashicorps-format) and `[b](c)`"));
}

/// rustdoc checks that the module exists, but ignores the heading.
#[test]
fn links_from_rustdoc_to_the_manual_are_valid() {
    let mut files = all_files("rs");
    // This file contains broken paths on purpose.
    files.retain(|file| !file.ends_with(file!()));
    files.push(manual().join("page_links.txt"));

    let errors_of = |file: PathBuf| guide_path_errors(&file, &fs::read_to_string(&file).unwrap());
    let errors: Vec<_> = files.into_iter().flat_map(errors_of).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn broken_links_to_the_manual_are_found() {
    let is_broken = |text| !guide_path_errors(Path::new("lib.rs"), text).is_empty();
    assert!(is_broken("/// [a](crate::guide::transports#no-such-heading)"));
    assert!(is_broken("/// [a](guide::transports) and [b](guide::missing)"));
    assert!(is_broken("//! See `memberlist::guide::missing`."));
    assert!(!is_broken("/// [a](crate::guide::transports#packet-size)."));
    assert!(!is_broken("[a]: crate::guide::two_hosts"));
}

#[test]
fn links_of_the_manual_work_in_rustdoc() {
    let page_links = fs::read_to_string(manual().join("page_links.txt")).unwrap();
    let for_rustdoc = definitions(&page_links);
    for (name, text) in manual_pages() {
        for (label, target) in definitions(&text) {
            let module = format!("crate::guide::{}", target.replace(".md", ""));
            let is_valid = target.contains("://") || for_rustdoc.get(label) == Some(&&*module);
            assert!(is_valid, "{name}: page_links.txt needs the line [{label}]: {module}");
        }
        for target in prose(&text).flat_map(|line| enclosed(line, "](", ')')) {
            let is_valid = target.contains("://") || target.starts_with('#');
            assert!(is_valid, "{name}: rustdoc cannot follow {target}; use a reference");
        }
    }
}

#[test]
fn every_page_of_the_manual_is_in_its_index_and_in_rustdoc() {
    let index = fs::read_to_string(manual().join("README.md")).unwrap();
    let modules = fs::read_to_string(manual().join("mod.rs")).unwrap();
    for (name, _) in manual_pages().into_iter().filter(|(name, _)| name != "README") {
        assert!(index.contains(&format!("][{name}]")), "README.md lacks {name}");
        assert!(modules.contains(&format!("    {name},")), "mod.rs lacks {name}");
    }
}

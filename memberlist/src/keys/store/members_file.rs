//! Decides what to write to `KEYRING.members`.
//!
//! In every release, a later line about a member overrides earlier ones, so changes are simply
//! appended. The file is compacted once the appended lines outnumber its members.

use std::collections::BTreeMap;

use memberlist_protocol::NodeId;

use crate::keys::state::names::name_to_hex;

/// One line per member, including the newline.
pub(crate) type Lines = BTreeMap<NodeId, String>;

#[derive(Default)]
pub(crate) struct MembersFile {
    lines: Lines,
    /// Lines appended since the last rewrite. `None` forces a rewrite, because the file may end
    /// mid-line or be missing a change.
    appended: Option<usize>,
}

impl MembersFile {
    pub(crate) fn new(stored: Lines) -> Self {
        Self { lines: stored, appended: None }
    }

    /// Replaces the lines, and returns the text to append to the file.
    pub(crate) fn update(&mut self, lines: Lines) -> String {
        let former = std::mem::replace(&mut self.lines, lines);
        let mut changes = String::new();
        for (name, line) in &self.lines {
            if former.get(name) != Some(line) {
                changes += line;
            }
        }

        // An expired entry without keys acts as a deletion.
        for dropped in former.keys().filter(|name| !self.lines.contains_key(*name)) {
            changes += &format!("{} 0 -\n", name_to_hex(dropped));
        }
        changes
    }

    /// Saves the result of [`update`](Self::update). Both closures return `true` on success.
    pub(super) fn save(
        &mut self,
        changes: &str,
        append: impl FnOnce(&str) -> bool,
        rewrite: impl FnOnce(&str) -> bool,
    ) {
        self.appended = self.appended.map(|count| count + changes.lines().count());
        let has_room = self.appended.is_some_and(|count| count <= self.lines.len());
        if has_room && append(changes) {
            return;
        }

        let text: String = self.lines.values().map(String::as_str).collect();
        self.appended = if rewrite(&text) { Some(0) } else { None };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn lines(numbers: std::ops::Range<usize>) -> Lines {
        let names = numbers.map(|number| NodeId::new(&format!("n{number:04}")).unwrap());
        names.map(|name| (name.clone(), format!("{} - -\n", name_to_hex(&name)))).collect()
    }

    #[test]
    fn a_replacement_costs_few_lines_and_the_file_stays_short() {
        let mut file = MembersFile::default();
        let written = Cell::new(0);
        let length = Cell::new(0);
        let write = |kept: usize, text: &str| {
            written.set(written.get() + text.lines().count());
            length.set(kept + text.lines().count());
            true
        };

        for first in 0..300 {
            let changes = file.update(lines(first..first + 100));
            file.save(&changes, |text| write(length.get(), text), |text| write(0, text));
            assert!(length.get() <= 200);
        }
        assert!(written.get() <= 300 * 4, "{written:?} lines were written");
    }

    #[test]
    fn nothing_is_appended_after_a_failed_write() {
        let mut file = MembersFile { lines: lines(0..10), appended: Some(0) };
        let changes = file.update(lines(0..11));
        file.save(&changes, |_| false, |_| false);

        let changes = file.update(lines(0..12));
        file.save(&changes, |_| panic!("the file lacks a line"), |text| text.lines().count() == 12);
        assert_eq!(file.appended, Some(0));
    }
}

//! Lists and line breaks.

const LINE_WIDTH: usize = 100;

/// Returns "a, b and c". If an item contains a comma or an "and", semicolons separate the items.
pub(super) fn list(items: &[String]) -> String {
    let is_ambiguous = items.iter().any(|item| item.contains(", ") || item.contains(" and "));
    match items {
        [] => String::new(),
        [only] => only.clone(),
        _ if is_ambiguous => items.join("; "),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

pub(super) fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}

/// Joins the lines of each paragraph. Tables stay as they are.
pub(super) fn unwrapped(markdown: &str) -> String {
    let join = |paragraph: &str| paragraph.lines().collect::<Vec<_>>().join(" ");
    let unwrap = |block: &str| if block.starts_with('|') { block.to_owned() } else { join(block) };
    markdown.split("\n\n").map(unwrap).collect::<Vec<_>>().join("\n\n")
}

/// Breaks the lines of paragraphs. Tables stay as they are.
pub(super) fn wrapped(markdown: &str) -> String {
    let mut text = String::new();
    for line in markdown.lines() {
        let mut width = 0;
        for word in line.split(' ') {
            let length = word.chars().count();
            if width + 1 + length > LINE_WIDTH && !line.starts_with('|') {
                text.push('\n');
                width = 0;
            } else if width > 0 {
                text.push(' ');
                width += 1;
            }
            text.push_str(word);
            width += length;
        }
        text.push('\n');
    }
    text
}

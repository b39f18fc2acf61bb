//! Makes strings safe to print: those from peers may control the terminal, and those from users may
//! contain a key.

use memberlist::security::SecretKey;

/// Formats an output line: the event, the name, and the rest.
pub(super) fn line(word: &str, name: &str, rest: &str) -> String {
    let (name, rest) = (clean(name), clean(rest));
    format!("{word:<9} {name:<16} {rest}").trim_end().to_owned()
}

/// Converts bytes to text. Invalid UTF-8 becomes U+FFFD.
pub(crate) fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns whether a character can change what a terminal shows: a control character, or one that
/// changes the direction of the text.
pub(super) fn controls_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes characters that control a terminal. In JSON they occur only inside strings, so the
/// result is valid JSON.
pub(super) fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if controls_terminal(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)))
        } else {
            escaped.push(c)
        }
    }
    escaped
}

/// Escapes characters that control a terminal. Strings from peers may contain them.
pub(crate) fn clean(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    for c in text.chars() {
        if controls_terminal(c) { clean.extend(c.escape_default()) } else { clean.push(c) }
    }
    clean
}

/// Returns the text with all keys masked. A user may have put a key in the wrong place of the
/// command line, the settings file or a command.
pub(crate) fn without_keys(text: &str) -> String {
    // The base64 lengths of keys of 16 and 32 bytes. These end in `=`, so they are found even
    // without a space before them.
    const PADDED_LENGTHS: [usize; 2] = [24, 44];
    let mut masked = text.to_owned();
    for alphabet in ["+/=", "-_="] {
        for word in text.split(|c: char| !c.is_ascii_alphanumeric() && !alphabet.contains(c)) {
            let word = word.trim_start_matches('=');
            let ends =
                PADDED_LENGTHS.iter().filter_map(|len| word.get(word.len().checked_sub(*len)?..));
            let ends = ends.filter(|end| end.ends_with('='));
            let value = word.split_once('=').map(|(_, value)| value);
            for candidate in std::iter::once(word).chain(value).chain(ends) {
                if is_likely_key(candidate) {
                    masked = masked.replace(candidate, "(a key)");
                }
            }
        }
    }
    masked
}

/// Returns whether a word is a key, and not a path or a flag that happens to be valid base64.
///
/// Such words are usually in lower case, and a random key practically never is.
pub(crate) fn is_likely_key(word: &str) -> bool {
    let Ok(key) = SecretKey::from_base64(word) else { return false };
    if word.contains(|c: char| c.is_ascii_uppercase()) {
        return true;
    }

    let is_path = word.contains('/') && !word.ends_with('=');
    !is_path && *key.to_base64() == word
}

//! Persists keys in Serf's and Consul's format: a JSON array of base64 keys, primary first.
//!
//! A crash during a save leaves either the old or the new content, and never exposes it to other
//! users. Errors report a position rather than quoting the file.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::durable::{self, Access};
use crate::key::without_mark;
use crate::key::{KeyError, SecretKey};
use crate::keyring::MAX_KEYS;

/// Ample for a full keyring, however it's formatted.
const MAX_FILE_BYTES: u64 = 64 * 1024;
/// One line of the file: a base64 key plus indentation, quotes, comma and newline.
const BYTES_PER_KEY: usize = 52;

/// An error reading or writing a keyring file or join key file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyringFileError {
    /// The file does not exist.
    #[error("no key file at {}", path.display())]
    Missing {
        /// The path of the file.
        path: PathBuf,
    },
    /// The file cannot be read.
    #[error("key file {} cannot be read: {error}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The file is too large to be a keyring.
    #[error("key file {} exceeds the limit of {limit} bytes", path.display())]
    TooLarge {
        /// The path of the file.
        path: PathBuf,
        /// The limit in bytes.
        limit: u64,
    },
    /// The file is not a JSON array of strings.
    #[error(
        "key file {} is not a JSON array of strings: line {line}, column {column}; write a single key as [\"KEY\"], \
         with the brackets and the quotes",
        path.display()
    )]
    NotJson {
        /// The path of the file.
        path: PathBuf,
        /// The 1-based line number, or 0 if unknown.
        line: usize,
        /// The 1-based column number, or 0 if unknown.
        column: usize,
    },
    /// The file isn't UTF-8. It's usually UTF-16, as saved by some Windows editors.
    #[error("key file {} is not UTF-8 text; save it as UTF-8", path.display())]
    Utf16 {
        /// The path of the file.
        path: PathBuf,
    },
    /// There are no keys in the file, or none to save.
    #[error("key file {} has no keys", path.display())]
    Empty {
        /// The path of the file.
        path: PathBuf,
    },
    /// The file has more keys than a keyring can hold.
    #[error("key file {} has more than {MAX_KEYS} keys", path.display())]
    TooMany {
        /// The path of the file.
        path: PathBuf,
    },
    /// One of the keys is invalid.
    #[error("key file {}, key {}: {error}", path.display(), index + 1)]
    BadKey {
        /// The path of the file.
        path: PathBuf,
        /// The key's 0-based index. The error message counts from 1.
        index: usize,
        /// Why the key is invalid.
        error: KeyError,
    },
    /// The file cannot be written. The old file is unchanged.
    #[error("keyring file {} cannot be written: {error}{}", path.display(), advice(error))]
    Unwritable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        // Saving replaces the file, which fails if the file itself is a mount point.
        io::ErrorKind::ResourceBusy => {
            "; if the file itself is mounted into a container, mount its directory instead"
        }
        _ => "",
    }
}

/// The content of a keyring file.
#[derive(Debug)]
#[non_exhaustive]
pub struct KeyringFile {
    /// The keys, primary first. Never empty.
    pub keys: Vec<SecretKey>,
    /// Whether other users can read or write the file, which you should warn about.
    ///
    /// Mode 0440, which Kubernetes uses for secrets, doesn't count. Always `false` on systems
    /// without Unix permissions.
    pub open_to_others: bool,
}

impl KeyringFile {
    /// Reads the keys from a file.
    ///
    /// # Errors
    /// See [`KeyringFileError`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, KeyringFileError> {
        let path = path.as_ref();
        let (text, open_to_others) = read(path)?;
        let keys = parse_json(path, content(path, &text)?)?;
        Ok(Self { keys, open_to_others })
    }

    /// Like [`load`](Self::load), but also accepts one base64 key per line.
    ///
    /// In both formats, `#` starts a line comment.
    ///
    /// # Errors
    /// See [`KeyringFileError`].
    pub fn load_join_keys(path: impl AsRef<Path>) -> Result<Self, KeyringFileError> {
        let path = path.as_ref();
        let (mut text, open_to_others) = read(path)?;
        // Comments may have any encoding.
        blank_comments(&mut text);
        let text = content(path, &text)?;

        let is_json = text.trim_ascii_start().starts_with(['[', '{', '"']);
        let keys = if is_json { parse_json(path, text) } else { parse_lines(path, text) }?;
        Ok(Self { keys, open_to_others })
    }

    /// Writes the keys from [`Keyring::keys`](crate::Keyring::keys) to a file, replacing it if it
    /// exists.
    ///
    /// - On Unix, only the owner can read the new file.
    /// - If `path` is a symlink, the link is kept and its [target](Self::target) is replaced.
    /// - If the directory can't be synced, for example because it isn't readable, the save succeeds
    ///   with a warning, but a system crash may bring the old file back.
    ///
    /// # Errors
    /// Returns [`KeyringFileError::Empty`] if there are no keys, and
    /// [`KeyringFileError::Unwritable`] if the file cannot be written.
    pub fn save(path: impl AsRef<Path>, keys: &[SecretKey]) -> Result<(), KeyringFileError> {
        let path = path.as_ref();
        if keys.is_empty() {
            return Err(KeyringFileError::Empty { path: path.to_owned() });
        }
        let unwritable = |error| KeyringFileError::Unwritable { path: path.to_owned(), error };
        durable::replace(&Self::target(path), render(keys).as_bytes(), Access::Owner)
            .map_err(unwritable)
    }

    /// Follows any symlinks at `path`, and returns the final path.
    ///
    /// The file need not exist.
    pub fn target(path: impl AsRef<Path>) -> PathBuf {
        durable::target(path.as_ref())
    }

    /// Removes temporary files left by processes killed during [`save`](Self::save), and returns
    /// the count.
    ///
    /// A concurrent `save` still succeeds.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or a file cannot be removed.
    pub fn remove_leftovers(path: impl AsRef<Path>) -> io::Result<usize> {
        durable::remove_leftovers(&Self::target(path))
    }
}

fn read(path: &Path) -> Result<(Zeroizing<Vec<u8>>, bool), KeyringFileError> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => KeyringFileError::Missing { path: path.to_owned() },
        _ => KeyringFileError::Unreadable { path: path.to_owned(), error },
    };

    // Check before opening, because opening a named pipe would block until it has a writer.
    if !fs::metadata(path).map_err(failed)?.is_file() {
        return Err(failed(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it is not a regular file",
        )));
    }

    let file = File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    let too_large = || KeyringFileError::TooLarge { path: path.to_owned(), limit: MAX_FILE_BYTES };
    if metadata.len() > MAX_FILE_BYTES {
        return Err(too_large());
    }

    // Allocate up front, because reallocating would leave copies of the keys in freed memory.
    let mut text = Zeroizing::new(Vec::with_capacity(MAX_FILE_BYTES as usize + 1));
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut text).map_err(failed)?;
    // The file may have grown since its size was checked.
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(too_large());
    }
    Ok((text, open_to_others(&metadata)))
}

/// Strips any byte-order mark, and rejects other encodings and empty files.
fn content<'a>(path: &Path, bytes: &'a [u8]) -> Result<&'a str, KeyringFileError> {
    let text = str::from_utf8(bytes).map_err(|_| KeyringFileError::Utf16 { path: path.into() })?;
    let text = without_mark(text);
    if text.trim_ascii().is_empty() {
        return Err(KeyringFileError::Empty { path: path.to_owned() });
    }
    Ok(text)
}

/// Overwrites comments with spaces, so that errors still report the right position. No key contains
/// `#`.
fn blank_comments(text: &mut [u8]) {
    for line in text.split_mut(|byte| b"\r\n".contains(byte)) {
        if let Some(start) = line.iter().position(|byte| *byte == b'#') {
            line[start..].fill(b' ');
        }
    }
}

fn parse_lines(path: &Path, text: &str) -> Result<Vec<SecretKey>, KeyringFileError> {
    let lines = text.split(['\r', '\n']);
    parse_keys(path, lines.filter(|line| !line.trim_ascii().is_empty()))
}

fn parse_json(path: &Path, text: &str) -> Result<Vec<SecretKey>, KeyringFileError> {
    // Only keep the error's position, since serde's message could quote a key.
    let texts: Vec<Zeroizing<String>> =
        serde_json::from_str(text).map_err(|error| KeyringFileError::NotJson {
            path: path.to_owned(),
            line: error.line(),
            column: error.column(),
        })?;
    if texts.is_empty() {
        return Err(KeyringFileError::Empty { path: path.to_owned() });
    }

    parse_keys(path, texts.iter().map(|text| text.as_str()))
}

fn parse_keys<'a>(
    path: &Path,
    texts: impl Iterator<Item = &'a str>,
) -> Result<Vec<SecretKey>, KeyringFileError> {
    let bad = |index, error| KeyringFileError::BadKey { path: path.to_owned(), index, error };
    let key = |(index, text)| SecretKey::from_base64(text).map_err(|error| bad(index, error));
    texts.enumerate().map(key).collect()
}

/// Writes a JSON array with one key per line. Base64 never needs escaping.
fn render(keys: &[SecretKey]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(keys.len() * BYTES_PER_KEY + 4));
    for (i, key) in keys.iter().enumerate() {
        text.push_str(if i == 0 { "[\n  \"" } else { ",\n  \"" });
        text.push_str(&key.to_base64());
        text.push('"');
    }
    text.push_str("\n]\n");
    text
}

#[cfg(unix)]
fn open_to_others(metadata: &fs::Metadata) -> bool {
    use std::os::unix::fs::PermissionsExt;
    let mode = metadata.permissions().mode() & 0o777;
    // Allow 0440, which Kubernetes uses to share a secret with the pod's group.
    mode & 0o077 != 0 && mode != 0o440
}

#[cfg(not(unix))]
fn open_to_others(_: &fs::Metadata) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeySize;

    const KEY: &str = "AAECAwQFBgcICQoLDA0ODw==";

    fn keys() -> Vec<SecretKey> {
        let sizes = [KeySize::Bits256, KeySize::Bits128, KeySize::Bits192];
        sizes.map(|size| SecretKey::generate(size).unwrap()).to_vec()
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn load_text(text: impl AsRef<[u8]>) -> Result<KeyringFile, KeyringFileError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        fs::write(&path, text).unwrap();
        KeyringFile::load(path)
    }

    #[test]
    fn saved_keys_are_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        // The first save creates the file, and the second one replaces it.
        for keys in [keys(), keys()] {
            KeyringFile::save(&path, &keys).unwrap();
            let loaded = KeyringFile::load(&path).unwrap();
            assert_eq!(loaded.keys, keys);
            assert!(!loaded.open_to_others);
            assert_eq!(names(dir.path()), ["keyring.json"]);
        }
    }

    #[test]
    fn the_file_format_is_that_of_serf() {
        let key = SecretKey::from_base64(KEY).unwrap();
        assert_eq!(
            *render(&[key.clone(), key.clone()]),
            format!("[\n  \"{KEY}\",\n  \"{KEY}\"\n]\n")
        );
        let compact = load_text(format!("[\"{KEY}\",\"{KEY}\"]")).unwrap();
        assert_eq!(compact.keys, [key.clone(), key]);
        // Some JSON writers escape slashes.
        let slashes = format!("\"{}=\"", "/".repeat(43));
        let key = load_text(format!("[{}]", slashes.replace('/', "\\/"))).unwrap_err();
        assert!(matches!(key, KeyringFileError::BadKey { error: KeyError::NotBase64, .. }));
        let good = format!("[\"{}8=\"]", "/".repeat(42)).replace('/', "\\/");
        assert_eq!(load_text(good).unwrap().keys[0].expose_bytes(), [0xFF; 32]);
    }

    #[test]
    fn the_reserved_size_fits_a_full_keyring() {
        let keys: Vec<_> =
            (0..64).map(|_| SecretKey::generate(KeySize::Bits256).unwrap()).collect();
        assert!(render(&keys).len() <= keys.len() * BYTES_PER_KEY + 4);
    }

    #[test]
    fn each_problem_has_its_own_error() {
        let dir = tempfile::tempdir().unwrap();
        let missing = KeyringFile::load(dir.path().join("nothing")).unwrap_err();
        assert!(matches!(missing, KeyringFileError::Missing { .. }), "{missing}");
        #[cfg(unix)]
        {
            let unreadable = KeyringFile::load(dir.path()).unwrap_err();
            assert!(matches!(unreadable, KeyringFileError::Unreadable { .. }), "{unreadable}");
        }
        let large = load_text(vec![b' '; 64 * 1024 + 1]).unwrap_err();
        assert!(matches!(large, KeyringFileError::TooLarge { limit: 65_536, .. }), "{large}");
        let empty = load_text("[]").unwrap_err();
        assert!(matches!(empty, KeyringFileError::Empty { .. }), "{empty}");
        let bad = load_text(format!("[\"{KEY}\", \"c2VjcmV0\"]")).unwrap_err();
        let KeyringFileError::BadKey { index, error, .. } = &bad else { panic!("{bad}") };
        assert_eq!((*index, *error), (1, KeyError::WrongLength { len: 6 }));
        assert!(bad.to_string().contains(", key 2: "), "{bad}");
    }

    #[test]
    fn files_with_byte_order_marks_and_crlf_are_read() {
        let key = SecretKey::from_base64(KEY).unwrap();
        let text = format!("[\r\n  \"{KEY}\"\r\n]\r\n\r\n");
        assert_eq!(load_text(format!("\u{feff}{text}")).unwrap().keys, [key]);
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let encoded: Vec<u8> =
                format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect();
            let error = load_text(encoded).unwrap_err();
            assert!(error.to_string().ends_with("save it as UTF-8"), "{error}");
        }
        for text in ["", "\r\n", "\u{feff}"] {
            let error = load_text(text).unwrap_err();
            assert!(matches!(error, KeyringFileError::Empty { .. }), "{error}");
        }
    }

    #[test]
    fn a_file_of_join_keys_can_have_one_key_on_each_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let load = |text: &str| {
            fs::write(&file, text).unwrap();
            KeyringFile::load_join_keys(&file).map(|loaded| loaded.keys)
        };
        let keys = keys();
        let lines: Vec<_> = keys.iter().map(|key| key.to_base64().to_string()).collect();

        for text in [lines.join("\n"), lines.join(" \r\n\r\n"), render(&keys).to_string()] {
            assert_eq!(load(&text).unwrap(), keys);
            assert_eq!(load(&format!("\u{feff}\n{text}\n")).unwrap(), keys);
        }
        let error = load(&format!("{KEY}\n{KEY}!\n")).unwrap_err().to_string();
        assert!(error.contains("key 2") && !error.contains(&KEY[..8]), "{error}");
    }

    #[test]
    fn comments_in_a_file_of_join_keys_are_skipped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let load = |text: &str| {
            fs::write(&file, text.replace("KEY", KEY)).unwrap();
            KeyringFile::load_join_keys(&file).map(|loaded| loaded.keys)
        };

        for text in ["\u{feff}# blue\r\nKEY\r\n", "KEY # new\n  #KEY", "# JSON\n[\"KEY\"]"] {
            assert_eq!(load(text).unwrap(), [SecretKey::from_base64(KEY).unwrap()], "{text}");
        }
        assert!(matches!(load("# KEY\n\n"), Err(KeyringFileError::Empty { .. })));

        let load = |bytes: &[u8]| {
            fs::write(&file, bytes).unwrap();
            KeyringFile::load_join_keys(&file)
        };
        assert!(matches!(load(b"\xff\xfe#\0 \0"), Err(KeyringFileError::Utf16 { .. })));
        load(&[b"# k\xe4se\n", KEY.as_bytes()].concat()).unwrap();
    }

    #[test]
    fn the_error_for_a_mounted_file_says_what_to_do() {
        let (path, error) = ("/keys/ring.json".into(), io::ErrorKind::ResourceBusy.into());
        let error = KeyringFileError::Unwritable { path, error }.to_string();
        assert!(error.ends_with("mount its directory instead"), "{error}");
    }

    #[test]
    fn errors_do_not_quote_the_file() {
        for text in [
            format!("\"{KEY}\""),
            format!("{{\"{KEY}\": 1}}"),
            format!("[\"{KEY}\", 5]"),
            format!("[\"{KEY}\""),
            format!("[{KEY}]"),
            format!("[\"{KEY}!\"]"),
            format!("[\"{}\"]", &KEY[..KEY.len() - 3]),
            KEY.to_owned(),
            String::new(),
            "{}".to_owned(),
        ] {
            let error = load_text(&text).unwrap_err();
            for shown in [error.to_string(), format!("{error:?}")] {
                assert!(!shown.contains(&KEY[..8]), "{shown}");
            }
        }
        let error = load_text("[,]").unwrap_err();
        let KeyringFileError::NotJson { line, column, .. } = error else { panic!("{error}") };
        assert_eq!((line, column > 0), (1, true));
    }

    #[test]
    fn a_failed_save_leaves_only_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        KeyringFile::save(&path, &keys()).unwrap();
        let before = fs::read(&path).unwrap();
        let none = KeyringFile::save(&path, &[]).unwrap_err();
        assert!(matches!(none, KeyringFileError::Empty { .. }), "{none}");
        assert_eq!(fs::read(&path).unwrap(), before);

        // There is a directory at the path, so the rename fails.
        let taken = dir.path().join("dir");
        fs::create_dir_all(taken.join("within")).unwrap();
        let error = KeyringFile::save(&taken, &keys()).unwrap_err();
        assert!(matches!(error, KeyringFileError::Unwritable { .. }), "{error}");
        let mut left = names(dir.path());
        left.sort();
        assert_eq!(left, ["dir", "keyring.json"]);

        for path in ["", "/", "no/such/dir/keyring.json"] {
            let error = KeyringFile::save(path, &keys()).unwrap_err();
            assert!(matches!(error, KeyringFileError::Unwritable { .. }), "{error}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn only_the_owner_can_read_a_saved_file() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        KeyringFile::save(&path, &keys()).unwrap();
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(), 0o600);
        for (mode, open) in
            [(0o640, true), (0o602, true), (0o604, true), (0o400, false), (0o440, false)]
        {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(KeyringFile::load(&path).unwrap().open_to_others, open, "{mode:o}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).unwrap();
        KeyringFile::save(&path, &keys()).unwrap();
        assert_eq!(mode(), 0o600, "saving restricts the permissions again");
    }

    #[test]
    fn temporary_files_of_killed_processes_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        KeyringFile::save(&path, &keys()).unwrap();
        let write = |name: &str| drop(File::create(dir.path().join(name)).unwrap());
        write(".keyring.json.0123456789abcdef");
        let kept = [
            ".keyring.json.0123456789abcdeg",
            ".keyring.json.12",
            ".keyring.json.+123456789abcdef",
            ".other.json.0123456789abcdef",
            "keyring.json.0123456789abcdef",
        ];
        for name in kept {
            write(name);
        }
        assert_eq!(KeyringFile::remove_leftovers(&path).unwrap(), 1);
        assert_eq!(KeyringFile::remove_leftovers(&path).unwrap(), 0);
        let mut expected: Vec<_> = kept.map(str::to_owned).into();
        expected.push("keyring.json".to_owned());
        let mut left = names(dir.path());
        left.sort();
        expected.sort();
        assert_eq!(left, expected);
        assert!(KeyringFile::remove_leftovers(dir.path().join("no/such/dir")).is_err());
    }
}

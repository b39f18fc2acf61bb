//! Text files as editors save them.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use memberlist::security::SecretKey;

use crate::output::sanitize::is_likely_key;

/// A file with one key is far shorter than this number of bytes.
const MAX_KEY_FILE_BYTES: u64 = 4096;
const MAX_SETTINGS_MIB: u64 = 4;

/// Returns the text of a file, without a byte-order mark.
pub(crate) fn decode(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = str::from_utf8(bytes).map_err(|_| "the file is not UTF-8 text; save it as UTF-8")?;
    Ok(text.trim_start_matches('\u{feff}'))
}

/// Reads a file with settings, up to their limit. The file may be a pipe, so its size is unknown in
/// advance.
pub(crate) fn read_settings(path: &Path) -> io::Result<Vec<u8>> {
    let limit = MAX_SETTINGS_MIB << 20;
    let mut bytes = Vec::new();
    File::open(path)?.take(limit + 1).read_to_end(&mut bytes)?;

    if bytes.len() as u64 > limit {
        let text = format!("the file exceeds the limit of {MAX_SETTINGS_MIB} MiB; check its path");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

/// Reads a file with one key in base64.
pub(crate) fn read_key(path: &str) -> Result<SecretKey, String> {
    // A user may give the key itself by mistake, and no error repeats a key.
    let shown = if is_likely_key(path) { "(a key, not a path)" } else { path };
    let failed = |error: &dyn Display| format!("--file {shown}: {error}");
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| failed(&error))?;
    let text = decode(&bytes).map_err(|error| failed(&error))?;
    SecretKey::from_base64(text).map_err(|error| {
        failed(&error) + "; the file must have one key as keygen prints it, and no keyring"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_encodings_are_rejected_with_advice() {
        assert_eq!(decode("\u{feff}# käse".as_bytes()), Ok("# käse"));
        for bytes in [&b"k\xe4se"[..], b"\xff\xfe{\0}\0", b"\xfe\xff\0{\0}"] {
            assert!(decode(bytes).unwrap_err().ends_with("save it as UTF-8"));
        }
    }

    #[cfg(unix)]
    #[test]
    fn reading_stops_at_the_limit() {
        use std::io::Write;
        use std::os::fd::AsRawFd;

        let (mut reader, mut writer) = io::pipe().unwrap();
        let writing = std::thread::spawn(move || writer.write_all(&vec![b' '; 6 << 20]));
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        let error = read_settings(Path::new(&path)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);

        let unread = io::copy(&mut reader, &mut io::sink()).unwrap();
        assert!(unread > 1 << 20, "only {unread} bytes are left");
        writing.join().unwrap().unwrap();
    }
}

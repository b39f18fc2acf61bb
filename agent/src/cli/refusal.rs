//! The errors of the command line and of the settings, each as one line without keys.

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::file_flags::FileFlags;
use crate::node::log::print_error;
use crate::output::sanitize::{clean, without_keys};

/// The exit status for invalid flags. `clap` uses the same.
const BAD_FLAGS: u8 = 2;

/// The reason why the command line starts no task.
pub(crate) enum Refusal {
    /// The flags or settings are invalid. The text is one line.
    Bad(String),
    /// The user requested the help or the version.
    Asked(clap::Error),
}

impl From<clap::Error> for Refusal {
    fn from(error: clap::Error) -> Self {
        if error.use_stderr() { Self::Bad(first_paragraph(&error)) } else { Self::Asked(error) }
    }
}

impl Refusal {
    pub(crate) fn bad(text: String) -> Self {
        Self::Bad(format!("error: {}", clean(&without_keys(&text))))
    }

    /// Replaces flag names with the equivalent config file entries.
    pub(super) fn with_names_of(self, flags: &FileFlags) -> Self {
        match self {
            Self::Bad(line) => Self::Bad(flags.rename_in(&line)),
            Self::Asked(_) => self,
        }
    }

    /// Prints an error to standard error, or help to standard output. Returns the exit status.
    pub(crate) fn print(self) -> ExitCode {
        match self {
            Self::Bad(line) => {
                print_error(&line);
                ExitCode::from(BAD_FLAGS)
            }
            Self::Asked(error) => {
                // If this output fails, there is no other place for the error.
                let _ = error.print();
                ExitCode::SUCCESS
            }
        }
    }
}

/// Returns the error of `clap` as one line, without the usage. Keys are masked. A value without a
/// flag is not repeated, because it may be a part of a key.
fn first_paragraph(error: &clap::Error) -> String {
    let invalid = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(arg)) => arg.as_str(),
        _ => "",
    };
    if error.kind() == ErrorKind::UnknownArgument && !invalid.starts_with('-') {
        return "error: found a value without a flag; try --help".to_owned();
    }
    let text = error.to_string();
    let paragraph = text.split("\n\n").next().unwrap_or(&text);
    let words: Vec<&str> = paragraph.split_whitespace().collect();
    let advice =
        match error.get(ContextKind::SuggestedArg).or(error.get(ContextKind::SuggestedValue)) {
            Some(meant) => format!("did you mean `{meant}`?"),
            None => "try --help".to_owned(),
        };
    format!("{}; {advice}", clean(&without_keys(&words.join(" "))))
}

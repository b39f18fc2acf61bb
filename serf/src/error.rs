//! Errors.

use std::io;
use std::path::Path;

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The member list could not start.
    #[error(transparent)]
    Memberlist(#[from] memberlist::StartError),
    /// The system's random number generator failed.
    #[error("the system returned no random numbers: {0}")]
    Randomness(rand::rngs::SysError),
    /// The snapshot file cannot be read or written.
    #[error("the snapshot {path} cannot be used: {error}")]
    Snapshot {
        /// The file.
        path: String,
        /// The reason.
        error: io::Error,
    },
}

impl StartError {
    pub(crate) fn of_snapshot(path: &Path, error: io::Error) -> Self {
        Self::Snapshot { path: path.display().to_string(), error }
    }
}

/// Why a message was not sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The message is too long.
    #[error("{len} bytes are over the limit of {limit}")]
    TooLarge {
        /// The length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Another event would make members ignore one that is still being sent. Retry shortly.
    #[error("too many events are waiting to be sent; retry in a second")]
    Busy,
    /// A key change would cut off members, so nothing was changed.
    #[error(transparent)]
    Keys(Box<crate::KeysError>),
    /// The deadline of the query has passed.
    #[error("the query deadline has passed")]
    TooLate,
    /// The tags are too long, or could not be announced.
    #[error(transparent)]
    Update(#[from] memberlist::UpdateError),
}

pub(crate) fn check_len(len: usize, limit: usize) -> Result<(), SendError> {
    if len > limit { Err(SendError::TooLarge { len, limit }) } else { Ok(()) }
}

//! Splits a native-format stream into frame payloads.

use bytes::{Buf, BytesMut};

use super::{StreamError, StreamLimits};
use crate::wire::native;

const LENGTH_BYTES: usize = 4;
/// The magic byte and the version.
const PREAMBLE_BYTES: usize = 2;

/// Takes bytes as they arrive, and returns whole payloads.
///
/// After each [`push`](Self::push), call [`next_frame`](Self::next_frame) until it returns `None`,
/// which leaves at most [`StreamLimits::max_frame_bytes`] and a header in memory. Errors are fatal:
/// further bytes are ignored, and each call returns the error again.
#[derive(Debug)]
pub struct FrameReader {
    max_frame_bytes: usize,
    arrived: BytesMut,
    began: bool,
    failed: Option<StreamError>,
}

impl FrameReader {
    /// Creates a reader for the start of a stream.
    pub fn new(limits: StreamLimits) -> Self {
        Self {
            max_frame_bytes: limits.max_frame_bytes,
            arrived: BytesMut::new(),
            began: false,
            failed: None,
        }
    }

    /// Adds received bytes.
    pub fn push(&mut self, arrived: &[u8]) {
        if self.failed.is_none() {
            self.arrived.extend_from_slice(arrived);
        }
    }

    /// Returns the next whole payload, or `None` if more bytes are needed.
    ///
    /// The caller owns the payload, and can decrypt it in place.
    ///
    /// # Errors
    /// Fails if the stream has another format or version, or if a frame is too large. The announced
    /// length is checked before the frame arrives.
    pub fn next_frame(&mut self) -> Result<Option<BytesMut>, StreamError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let next = self.next_len();
        if let Err(error) = next {
            self.failed = Some(error);
            self.arrived = BytesMut::new();
        }
        next.map(|len| len.map(|len| self.arrived.split_to(len)))
    }

    /// Once the next payload has fully arrived, consumes its prefix and returns its length.
    fn next_len(&mut self) -> Result<Option<usize>, StreamError> {
        if !self.began {
            self.began = take_preamble(&mut self.arrived)?;
        }
        let Some(length) = self.arrived.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let len = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if len > self.max_frame_bytes {
            return Err(StreamError::FrameTooLarge { len, limit: self.max_frame_bytes });
        }
        if self.arrived.len() - LENGTH_BYTES < len {
            return Ok(None);
        }
        self.arrived.advance(LENGTH_BYTES);
        Ok(Some(len))
    }

    /// Returns whether the stream may end here: between two frames, or before its start.
    pub fn is_idle(&self) -> bool {
        self.arrived.is_empty() && self.failed.is_none()
    }

    /// Checks the end of the stream.
    ///
    /// # Errors
    /// Fails if the stream ended in the middle of a frame, or had failed before.
    pub fn finish(&self) -> Result<(), StreamError> {
        StreamError::at_end(self.failed, self.is_idle())
    }

    #[cfg(test)]
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.arrived.capacity()
    }
}

/// Consumes the preamble, or returns `false` if it is incomplete.
///
/// We check the first byte on its own, since a peer using another format may wait for a response
/// before sending more.
fn take_preamble(arrived: &mut BytesMut) -> Result<bool, StreamError> {
    match arrived.first() {
        Some(&first) if first != native::MAGIC => return Err(StreamError::WrongFormat { first }),
        _ => {}
    }
    match arrived.get(1) {
        None => Ok(false),
        Some(&native::VERSION) => {
            arrived.advance(PREAMBLE_BYTES);
            Ok(true)
        }
        Some(&version) => Err(StreamError::WrongVersion(version)),
    }
}

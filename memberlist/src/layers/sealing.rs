//! Encryption with the cluster's keys, according to this node's settings.
//!
//! Two switches let a running cluster start to encrypt without downtime: see
//! [the steps](crate::guide::security#introduce-keys). To end encryption, take these steps in
//! reverse order.

use std::sync::atomic::{AtomicBool, Ordering};

use memberlist_protocol::wire::hashicorp::kind::CRC;
use memberlist_protocol::wire::{Dialect, WireFormat};
use memberlist_security::{
    DEFAULT_MAX_FRAME_BYTES, FRAME_HEAD, FRAME_HEADER, FRAME_TYPE, Fingerprint, FrameError,
    FrameHeader, FramePlace, HEAD, KeyInfo, Keyring, Label, OpenError, SealError, Sealed, TAG,
    V0_MAX_OVERHEAD, Version, frame_nonce,
};

use super::{LayerError, is_sealed};
use crate::config::Encryption;
use crate::metrics::sample::KeyCounts;

pub(crate) type KeyName = Fingerprint;

/// The keys that one stream has used while they were in the keyring, each with the keyring of that
/// time.
///
/// An exchange that has begun under a key can so be answered after the removal of that key. No
/// other removed key works on the stream.
#[derive(Clone, Default)]
pub(crate) struct StreamKeys(Vec<(KeyName, Keyring)>);

pub(crate) type Place = FramePlace;
/// The name of a stream: the nonce of its first frame, or zeros if it is not encrypted.
pub(crate) type StreamName = [u8; 12];

/// Returns the name of a stream that begins with this frame.
pub(crate) fn name_of(first_frame: &[u8]) -> StreamName {
    frame_nonce(first_frame).unwrap_or_default()
}

/// The highest encryption version. The first byte of an encrypted packet is its version, 0 or 1. In
/// Go's format, pings begin with the same bytes.
const HIGHEST_VERSION: u8 = 1;

/// The keys and how they are used, if this node has keys.
#[derive(Default)]
pub(crate) struct Sealing(Option<SealingKeys>);

/// The keyring, and the switches of the encryption.
pub(crate) struct SealingKeys {
    pub(crate) keyring: Keyring,
    /// The encryption version of outgoing data.
    version: Version,
    pub(crate) encrypt_outgoing: AtomicBool,
    pub(crate) verify_incoming: AtomicBool,
    pub(crate) accept_v0: bool,
}

impl Sealing {
    /// The bytes that encryption needs before the content of a frame.
    pub(crate) const FRAME_ROOM: usize = FRAME_HEAD;

    pub(crate) fn new(encryption: Option<&Encryption>, version: Version) -> Self {
        Self(encryption.map(|encryption| SealingKeys {
            keyring: encryption.keyring.clone(),
            version,
            encrypt_outgoing: AtomicBool::new(encryption.encrypt_outgoing),
            verify_incoming: AtomicBool::new(encryption.verify_incoming),
            accept_v0: encryption.accept_v0,
        }))
    }

    /// Returns the bytes that encryption needs before and after the content of a packet.
    pub(crate) fn packet_room(&self) -> (usize, usize) {
        match self.0.as_ref().map(|keys| keys.version) {
            Some(Version::V0) => (HEAD, V0_MAX_OVERHEAD - HEAD),
            _ => (HEAD, TAG),
        }
    }

    pub(crate) fn keys(&self) -> Option<&SealingKeys> {
        self.0.as_ref()
    }

    /// Returns how often each key was used, for metrics.
    pub(crate) fn key_counts(&self) -> Vec<KeyCounts> {
        let list = self.0.as_ref().map(|keys| keys.keyring.list()).unwrap_or_default();
        let counts = |key: KeyInfo| KeyCounts {
            fingerprint: key.fingerprint.to_string(),
            sealed: key.sealed,
            opened: key.opened,
        };
        list.into_iter().map(counts).collect()
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn seals_outgoing(&self) -> bool {
        self.0.as_ref().is_some_and(|keys| keys.encrypt_outgoing.load(Ordering::Relaxed))
    }

    /// Returns whether a new outbound stream would use this key. `None` means plaintext.
    pub(crate) fn would_seal_with(&self, key: Option<KeyName>) -> bool {
        let current = if self.seals_outgoing() { self.primary() } else { None };
        key == current
    }

    pub(crate) fn has_key(&self, key: KeyName) -> bool {
        self.0.as_ref().is_some_and(|keys| keys.keyring.contains(&key))
    }

    pub(crate) fn seal_packet(
        &self,
        label: &Label,
        packet: &mut Vec<u8>,
        start: usize,
    ) -> Result<(), LayerError> {
        let Some(keys) = &self.0 else { return Ok(()) };
        let seal = memberlist_security::seal;
        check_sealed(seal(&keys.keyring, keys.version, label.as_bytes(), packet, start))
    }

    pub(crate) fn open_packet<'p>(
        &self,
        format: WireFormat,
        label: &Label,
        packet: &'p mut [u8],
    ) -> Result<&'p [u8], LayerError> {
        let Some(keys) = &self.0 else {
            return if is_sealed(format, packet) { Err(LayerError::NoKey) } else { Ok(packet) };
        };

        let may_be_ping = format != WireFormat::Native
            && packet.first().is_some_and(|first| *first <= HIGHEST_VERSION);
        // An empty packet has no version byte, so it cannot be encrypted.
        if packet.is_empty() || Self::is_plain(format, packet[0]) {
            return keys.allow_plain().map(|()| &*packet);
        }

        let open = memberlist_security::open;
        // A packet that cannot be opened stays unchanged.
        match open(&keys.keyring, label.as_bytes(), packet, keys.accept_v0)
            .map(|content| content.len())
        {
            Ok(len) => Ok(&packet[HEAD..HEAD + len]),
            // As in Go, a packet that cannot be opened counts as a ping if data without encryption
            // is accepted.
            Err(_) if may_be_ping && keys.allow_plain().is_ok() => Ok(packet),
            Err(error) => Err(open_error(error)),
        }
    }

    /// Returns whether data with this first byte is certainly not encrypted.
    fn is_plain(format: WireFormat, first: u8) -> bool {
        let native = Dialect::of(first) == Some(Dialect::Native);
        // In Go's format, the first byte is the message type. Types 0 and 1 are also versions.
        let is_go_type = (HIGHEST_VERSION + 1..=CRC).contains(&first);
        native || (format != WireFormat::Native && is_go_type)
    }

    /// Returns the key that encrypts new streams.
    pub(crate) fn primary(&self) -> Option<KeyName> {
        self.0.as_ref().map(|keys| keys.keyring.primary())
    }

    /// Records that a stream uses a key of the keyring.
    pub(crate) fn note_use(&self, used: &mut StreamKeys, key: KeyName) {
        let Some(keys) = &self.0 else { return };
        if used.keyring_with(key).is_none() {
            used.0.push((key, keys.keyring.frozen()));
        }
    }

    /// Encrypts a frame. If neither the keyring nor `used` has the key `with`, the primary key
    /// replaces it.
    pub(crate) fn seal_frame(
        &self,
        used: &StreamKeys,
        with: Option<KeyName>,
        label: &Label,
        place: Place,
        buffer: &mut Vec<u8>,
        start: usize,
    ) -> Result<(), LayerError> {
        let Some(keys) = &self.0 else { return Ok(()) };
        let keyring = with.and_then(|key| used.keyring_with(key)).unwrap_or(&keys.keyring);
        let seal = memberlist_security::seal_frame_at;
        check_sealed(seal(keyring, with.as_ref(), keys.version, label, place, buffer, start))
    }

    /// Returns whether a stream with this first byte is encrypted.
    pub(crate) fn is_sealed(&self, first: u8) -> Result<bool, LayerError> {
        let is_sealed = first == FRAME_TYPE;
        if is_sealed && !self.has_keys() {
            return Err(LayerError::NoKey);
        }
        Ok(is_sealed)
    }

    /// Fails if data without encryption is rejected now.
    pub(crate) fn allow_plain(&self) -> Result<(), LayerError> {
        self.0.as_ref().map_or(Ok(()), SealingKeys::allow_plain)
    }

    /// Returns the length of the first frame, if enough bytes have arrived.
    pub(crate) fn frame_len(&self, arrived: &[u8]) -> Result<Option<usize>, LayerError> {
        let header = FrameHeader::parse(arrived, DEFAULT_MAX_FRAME_BYTES).map_err(frame_error)?;
        Ok(header.map(|header| FRAME_HEADER + header.message_len()))
    }

    /// Opens a complete frame. Returns the content and the key.
    pub(crate) fn open_frame<'f>(
        &self,
        used: &mut StreamKeys,
        label: &Label,
        place: Place,
        frame: &'f mut [u8],
    ) -> Result<(&'f [u8], KeyName), LayerError> {
        let keys = self.0.as_ref().ok_or(LayerError::NoKey)?;
        let header = FrameHeader::parse(frame, DEFAULT_MAX_FRAME_BYTES).map_err(frame_error)?;
        let header = header.ok_or_else(|| LayerError::Malformed("incomplete frame".to_owned()))?;
        let mut open = |keyring: &Keyring| {
            let message = &mut frame[FRAME_HEADER..];
            let open = memberlist_security::open_frame_at;
            let opened = open(keyring, label, place, header, message, keys.accept_v0);
            opened.map(|(content, key)| (content.len(), key))
        };

        // A key of this stream may have been removed, so the former keyrings are tried if no
        // current key fits. A message that cannot be opened stays unchanged, which allows that.
        let mut opened = open(&keys.keyring);
        for (_, former) in &used.0 {
            if !matches!(opened, Err(FrameError::Open(OpenError::NoKeyFits))) {
                break;
            }
            opened = open(former);
            // A former keyring also has removed keys that this stream has never used.
            if opened.as_ref().is_ok_and(|(_, key)| used.keyring_with(*key).is_none()) {
                return Err(LayerError::WrongKey);
            }
        }
        let (len, key) = opened.map_err(frame_error)?;

        self.note_use(used, key);
        Ok((&frame[FRAME_HEAD..FRAME_HEAD + len], key))
    }
}

impl StreamKeys {
    /// Returns the keyring from the time at which the stream first used this key.
    fn keyring_with(&self, key: KeyName) -> Option<&Keyring> {
        self.0.iter().find(|(used, _)| *used == key).map(|(_, keyring)| keyring)
    }
}

impl SealingKeys {
    fn allow_plain(&self) -> Result<(), LayerError> {
        if self.verify_incoming.load(Ordering::Relaxed) {
            return Err(LayerError::PlaintextRefused);
        }
        Ok(())
    }
}

fn check_sealed(sealed: Result<Sealed, SealError>) -> Result<(), LayerError> {
    sealed.map(drop).map_err(|error| LayerError::Unsealed(error.to_string()))
}

/// Converts an error. Wrong padding is reported as a wrong key, because the difference would reveal
/// something about the content.
fn open_error(error: OpenError) -> LayerError {
    match error {
        OpenError::NoKeyFits | OpenError::BadPadding => LayerError::WrongKey,
        OpenError::UnknownVersion(version) => LayerError::Version(version),
        OpenError::Version0Refused => LayerError::Version(0),
        error => LayerError::Malformed(error.to_string()),
    }
}

fn frame_error(error: FrameError) -> LayerError {
    match error {
        FrameError::Open(error) => open_error(error),
        error => LayerError::Malformed(error.to_string()),
    }
}

//! The steps of a delta sync. Their bytes are the same in packets and in requests and responses on
//! streams. `docs/WIRE.md` specifies them.
//!
//! A hash with the key `salt` puts members into `2^order` buckets.
//!
//! 1. One node sends a digest of each bucket ([`Digests`]).
//! 2. The other node lists its members in the buckets that differ, by marks of 15 bits
//!    ([`Listing`]).
//! 3. The first node sends the records that the other one lacks, and requests those that it lacks
//!    itself ([`Records`]).
//! 4. The other node sends the requested records ([`Records`]).
//!
//! The input is untrusted: a length field never allocates more than was received, and out-of-range
//! numbers are errors.

use super::native::{self, LengthError};
use super::stream::{Held, RemoteRecord, SnapshotRecord, StreamLimits, read_record};
use crate::field_error::BodyError;

/// The largest `order`: 2,048 buckets.
pub const MAX_ORDER: u8 = 11;
/// The highest mark.
pub const MAX_MARK: u16 = (1 << 15) - 1;

const DIGESTS: u8 = 1;
const LISTING: u8 = 2;
const RECORDS: u8 = 3;
const TOO_LARGE: u8 = 4;

/// The assignment of members to buckets in one sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Partitioning {
    /// The key of the hash.
    pub salt: u64,
    /// The binary logarithm of the number of buckets, at most [`MAX_ORDER`].
    pub order: u8,
}

/// One step of a delta sync.
#[derive(Clone, PartialEq, Debug)]
pub enum SyncStep {
    /// The digests of the sender's buckets.
    Digests(Digests),
    /// The sender's members in the buckets that differ.
    Listing(Listing),
    /// Records that the receiver lacks, and requests for records that the sender lacks.
    Records(Records),
    /// The answer does not fit a packet. The receiver should ask over a stream.
    TooLarge {
        /// The salt of the request.
        salt: u64,
    },
}

/// The limits for a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SyncLimits {
    /// The longest meta in bytes. Records with longer meta are skipped.
    pub max_meta_bytes: usize,
    /// The highest number of records or requested entries in a step. A step with more is invalid.
    pub max_members: usize,
}

/// A step that arrived over a stream.
#[derive(Clone, PartialEq, Debug)]
pub struct SyncBody {
    /// The step, or why it cannot be read.
    pub step: Result<SyncStep, BodyError>,
    /// A value that is dropped after the records have been merged.
    pub held: Held,
}

impl SyncBody {
    /// Reads a step from its bytes.
    pub fn read(body: &[u8], limits: &SyncLimits) -> Self {
        Self { step: read(body, limits), held: Held::default() }
    }

    /// Returns the number of received records.
    pub fn records(&self) -> usize {
        match &self.step {
            Ok(SyncStep::Records(records)) => records.records.len(),
            _ => 0,
        }
    }
}

/// A digest of each bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digests {
    /// The assignment of members to buckets.
    pub partitioning: Partitioning,
    /// One digest for each bucket.
    pub digests: Vec<u16>,
}

/// The members in some buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    /// The assignment of members to buckets.
    pub partitioning: Partitioning,
    /// The buckets in ascending order, with their members.
    pub buckets: Vec<(u16, Vec<Mark>)>,
}

/// A member in a listing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Mark {
    /// 15 bits of a hash of the member's name.
    pub mark: u16,
    /// The lowest byte of the member's incarnation.
    pub incarnation: u8,
}

/// Records, and requests for entries of a listing.
#[derive(Clone, PartialEq, Debug)]
pub struct Records {
    /// The assignment of members to buckets.
    pub partitioning: Partitioning,
    /// The requested entries of the listing: for each bucket, in ascending order, whether each
    /// entry is requested.
    pub wanted: Vec<(u16, Vec<bool>)>,
    /// Records that the receiver lacks.
    pub records: Vec<RemoteRecord>,
    /// Skipped records (in an unknown state, or invalid), and malformed extensions.
    pub skipped: usize,
}

/// Appends a step with a digest of each bucket.
pub fn write_digests(partitioning: Partitioning, digests: &[u16], out: &mut Vec<u8>) {
    write_head(DIGESTS, partitioning, out);
    for digest in digests {
        out.extend_from_slice(&digest.to_le_bytes());
    }
}

/// Appends a step with the members of differing buckets. The buckets are in ascending order.
pub fn write_listing(partitioning: Partitioning, buckets: &[(u16, Vec<Mark>)], out: &mut Vec<u8>) {
    write_head(LISTING, partitioning, out);
    let mut next = 0;
    for (bucket, marks) in buckets {
        write_bucket(&mut next, *bucket, out);
        write_number(marks.len(), out);
        for mark in marks {
            let plain = mark.incarnation == 1;
            let word = mark.mark << 1 | u16::from(!plain);
            out.extend_from_slice(&word.to_le_bytes());
            if !plain {
                out.push(mark.incarnation);
            }
        }
    }
}

/// Appends the answer that the listing does not fit a packet.
pub fn write_too_large(salt: u64, out: &mut Vec<u8>) {
    out.push(TOO_LARGE);
    out.extend_from_slice(&salt.to_le_bytes());
}

/// Appends a step with records, and requests for other records.
pub fn write_records<'a>(
    partitioning: Partitioning,
    wanted: &[(u16, Vec<bool>)],
    records: impl IntoIterator<Item = &'a SnapshotRecord>,
    out: &mut Vec<u8>,
) {
    write_head(RECORDS, partitioning, out);
    write_number(wanted.len(), out);
    let mut next = 0;
    for (bucket, places) in wanted {
        write_bucket(&mut next, *bucket, out);
        write_places(places, out);
    }
    for record in records {
        native::encode_node_state(&record.node, record.incarnation, record.state, out);
    }
}

fn write_head(step: u8, Partitioning { salt, order }: Partitioning, out: &mut Vec<u8>) {
    out.push(step);
    out.extend_from_slice(&salt.to_le_bytes());
    out.push(order);
}

/// Writes a bucket index as the number of buckets skipped since the previous one.
fn write_bucket(next: &mut u16, bucket: u16, out: &mut Vec<u8>) {
    write_number(usize::from(bucket - *next), out);
    *next = bucket + 1;
}

fn write_number(number: usize, out: &mut Vec<u8>) {
    // This never saturates, since bucket and member counts are far below 2^32.
    let (bytes, used) = native::length_bytes(u32::try_from(number).unwrap_or(u32::MAX));
    out.extend_from_slice(&bytes[..used]);
}

/// Writes a bitmap with seven bits per byte, lowest first. The top bit is set in all bytes but the
/// last.
fn write_places(places: &[bool], out: &mut Vec<u8>) {
    let groups = places.len().div_ceil(7).max(1);
    for group in 0..groups {
        let bits = places.iter().skip(7 * group).take(7).enumerate();
        let byte = bits.fold(0, |byte, (i, wanted)| byte | u8::from(*wanted) << i);
        let more = if group + 1 < groups { 0x80 } else { 0 };
        out.push(byte | more);
    }
}

/// Reads a step.
///
/// # Errors
/// Fails if the step is truncated or unknown, or if a number is out of range.
pub fn read(mut body: &[u8], limits: &SyncLimits) -> Result<SyncStep, BodyError> {
    let input = &mut body;
    let step = take_byte(input)?;
    let salt = u64::from_le_bytes(*take(input)?);
    if step == TOO_LARGE {
        return Ok(SyncStep::TooLarge { salt });
    }
    let order = take_byte(input)?;
    if order > MAX_ORDER {
        return Err(BodyError::Malformed("too many buckets"));
    }
    let partitioning = Partitioning { salt, order };
    match step {
        DIGESTS => read_digests(partitioning, input).map(SyncStep::Digests),
        LISTING => read_listing(partitioning, input).map(SyncStep::Listing),
        RECORDS => read_records(partitioning, input, limits).map(SyncStep::Records),
        _ => Err(BodyError::Malformed("unknown step of a delta sync")),
    }
}

fn read_digests(partitioning: Partitioning, input: &mut &[u8]) -> Result<Digests, BodyError> {
    let buckets = 1 << partitioning.order;
    let bytes = input.get(..2 * buckets).ok_or(BodyError::Truncated)?;
    let pairs = bytes.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
    Ok(Digests { partitioning, digests: pairs.collect() })
}

fn read_listing(partitioning: Partitioning, input: &mut &[u8]) -> Result<Listing, BodyError> {
    let (mut buckets, mut next) = (Vec::new(), 0);
    while !input.is_empty() {
        let bucket = take_bucket(&mut next, partitioning, input)?;
        let count = take_number(input)?;
        if count > input.len() / 2 {
            return Err(BodyError::Truncated);
        }
        let marks = (0..count).map(|_| take_mark(input)).collect::<Result<_, _>>()?;
        buckets.push((bucket, marks));
    }
    Ok(Listing { partitioning, buckets })
}

fn take_mark(input: &mut &[u8]) -> Result<Mark, BodyError> {
    let word = u16::from_le_bytes(*take(input)?);
    let incarnation = if word & 1 == 0 { 1 } else { take_byte(input)? };
    Ok(Mark { mark: word >> 1, incarnation })
}

fn read_records(
    partitioning: Partitioning,
    input: &mut &[u8],
    limits: &SyncLimits,
) -> Result<Records, BodyError> {
    let (mut wanted, mut next, mut places_left) = (Vec::new(), 0, limits.max_members);
    for _ in 0..take_number(input)? {
        let bucket = take_bucket(&mut next, partitioning, input)?;
        wanted.push((bucket, take_places(input, &mut places_left)?));
    }
    let max_members = limits.max_members;
    let limits = StreamLimits { max_meta_bytes: limits.max_meta_bytes, ..StreamLimits::default() };
    let (mut records, mut skipped) = (Vec::new(), 0);
    while !input.is_empty() {
        let body = native::take_counted(input).map_err(length_error)?;
        if records.len() == max_members {
            return Err(BodyError::Malformed("more records than members are allowed"));
        }
        match read_record(body, &limits) {
            Ok(Some((record, dropped))) => {
                records.push(record);
                skipped += usize::from(dropped.is_some());
            }
            // Skip an invalid record without affecting the others.
            Ok(None) | Err(_) => skipped += 1,
        }
    }
    Ok(Records { partitioning, wanted, records, skipped })
}

/// Reads one bucket's request bitmap. `left` limits the entries in the whole step, not counting
/// each bitmap's last byte.
fn take_places(input: &mut &[u8], left: &mut usize) -> Result<Vec<bool>, BodyError> {
    let mut places = Vec::new();
    loop {
        let byte = take_byte(input)?;
        if byte >= 0x80 {
            *left = left
                .checked_sub(7)
                .ok_or(BodyError::Malformed("more requests than members are allowed"))?;
        }
        places.extend((0..7).map(|i| byte >> i & 1 == 1));
        if byte < 0x80 {
            return Ok(places);
        }
    }
}

fn take_bucket(
    next: &mut usize,
    partitioning: Partitioning,
    input: &mut &[u8],
) -> Result<u16, BodyError> {
    let bucket = next.saturating_add(take_number(input)?);
    if bucket >= 1 << partitioning.order {
        return Err(BodyError::Malformed("a bucket is out of range"));
    }
    *next = bucket + 1;
    u16::try_from(bucket).map_err(|_| BodyError::Malformed("a bucket is out of range"))
}

fn take_number(input: &mut &[u8]) -> Result<usize, BodyError> {
    native::take_length(input).map_err(length_error)
}

fn length_error(error: LengthError) -> BodyError {
    match error {
        LengthError::Truncated => BodyError::Truncated,
        LengthError::Overflow => BodyError::Malformed("a length is out of range"),
    }
}

fn take_byte(input: &mut &[u8]) -> Result<u8, BodyError> {
    take::<1>(input).map(|byte| byte[0])
}

fn take<'a, const N: usize>(input: &mut &'a [u8]) -> Result<&'a [u8; N], BodyError> {
    let (taken, rest) = input.split_first_chunk().ok_or(BodyError::Truncated)?;
    *input = rest;
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::node::{Node, NodeId, NodeState, Versions};

    const PARTITIONING: Partitioning = Partitioning { salt: 0x0102_0304_0506_0708, order: 3 };

    fn limits(max_meta_bytes: usize) -> SyncLimits {
        SyncLimits { max_meta_bytes, max_members: 100 }
    }

    fn mark(mark: u16, incarnation: u8) -> Mark {
        Mark { mark, incarnation }
    }

    fn record(name: &str, incarnation: u32) -> SnapshotRecord {
        let addr = "10.0.0.1:7946".parse().unwrap();
        let meta = Bytes::from_static(b"meta");
        let node = Node::new(NodeId::new(name).unwrap(), addr, meta, Versions::default());
        SnapshotRecord { node: Arc::new(node), incarnation, state: NodeState::Alive }
    }

    #[test]
    fn digests_have_the_documented_bytes() {
        let mut bytes = Vec::new();
        let digests = [1, 2, 3, 4, 5, 6, 7, 0x0908];
        write_digests(PARTITIONING, &digests, &mut bytes);
        assert_eq!(bytes[..14], [1, 8, 7, 6, 5, 4, 3, 2, 1, 3, 1, 0, 2, 0]);
        assert_eq!(bytes[24..], [8, 9]);
        let expected = Digests { partitioning: PARTITIONING, digests: digests.to_vec() };
        assert_eq!(read(&bytes, &limits(512)), Ok(SyncStep::Digests(expected)));
    }

    #[test]
    fn a_listing_has_the_documented_bytes() {
        let mut bytes = Vec::new();
        let buckets =
            vec![(2, vec![mark(5, 1), mark(MAX_MARK, 200)]), (3, vec![]), (7, vec![mark(0, 0)])];
        write_listing(PARTITIONING, &buckets, &mut bytes);
        let expected = [2, 2, 10, 0, 255, 255, 200, 0, 0, 3, 1, 1, 0, 0];
        assert_eq!(bytes[10..], expected);
        let expected = Listing { partitioning: PARTITIONING, buckets };
        assert_eq!(read(&bytes, &limits(512)), Ok(SyncStep::Listing(expected)));
    }

    #[test]
    fn records_and_requests_can_be_read() {
        let mut bytes = Vec::new();
        let mut places = vec![false; 9];
        places[0] = true;
        places[8] = true;
        let wanted = vec![(1, vec![true]), (4, places)];
        let records = [record("a", 1), record("b", 77)];
        write_records(PARTITIONING, &wanted, &records, &mut bytes);
        assert_eq!(bytes[10..16], [2, 1, 1, 2, 0x81, 2]);
        let Ok(SyncStep::Records(read)) = read(&bytes, &limits(512)) else { panic!("unreadable") };
        assert_eq!(read.wanted[0].1.iter().filter(|wanted| **wanted).count(), 1);
        assert!(read.wanted[1].1[0] && read.wanted[1].1[8]);
        assert_eq!(read.wanted[1].1.len(), 14);
        let names: Vec<_> =
            read.records.iter().map(|r| (r.node.id.as_str(), r.incarnation)).collect();
        assert_eq!((names, read.skipped), (vec![("a", 1), ("b", 77)], 0));
    }

    #[test]
    fn an_invalid_record_does_not_affect_the_others() {
        let mut bytes = Vec::new();
        write_records(PARTITIONING, &[], &[record("a", 1), record("b", 2)], &mut bytes);
        let Ok(SyncStep::Records(short)) = read(&bytes, &limits(3)) else { panic!("unreadable") };
        assert_eq!((short.records.len(), short.skipped), (0, 2));
        // The state of the first record.
        bytes[12] = 9;
        let Ok(SyncStep::Records(read)) = read(&bytes, &limits(512)) else { panic!("unreadable") };
        assert_eq!((read.records.len(), read.skipped), (1, 1));
    }

    #[test]
    fn invalid_steps_are_rejected() {
        let head = |step: u8, order: u8, rest: &[u8]| {
            let mut bytes = vec![step, 0, 0, 0, 0, 0, 0, 0, 0, order];
            bytes.extend_from_slice(rest);
            read(&bytes, &limits(512))
        };
        assert_eq!(read(&[], &limits(512)), Err(BodyError::Truncated));
        assert_eq!(read(&[4, 1, 2], &limits(512)), Err(BodyError::Truncated));
        assert!(matches!(head(9, 0, &[]), Err(BodyError::Malformed(_))));
        assert!(matches!(head(1, 12, &[0; 9000]), Err(BodyError::Malformed(_))));
        assert_eq!(head(1, 3, &[0; 15]), Err(BodyError::Truncated));
        assert!(matches!(head(2, 3, &[8, 0]), Err(BodyError::Malformed(_))));
        assert!(matches!(head(2, 3, &[7, 0, 0, 0]), Err(BodyError::Malformed(_))));
        // The count exceeds the received bytes.
        assert_eq!(head(2, 3, &[0, 0xFF, 0xFF, 0xFF, 0x0F]), Err(BodyError::Truncated));
        assert_eq!(head(3, 3, &[1, 0, 0x80]), Err(BodyError::Truncated));
        assert_eq!(head(3, 3, &[0, 200]), Err(BodyError::Truncated));
    }

    #[test]
    fn a_step_cannot_exceed_the_number_of_members() {
        let records: Vec<_> = (0..101).map(|_| record("a", 1)).collect();
        let mut bytes = Vec::new();
        write_records(PARTITIONING, &[], &records[..100], &mut bytes);
        assert!(read(&bytes, &limits(512)).is_ok());
        bytes.clear();
        write_records(PARTITIONING, &[], &records, &mut bytes);
        assert!(matches!(read(&bytes, &limits(512)), Err(BodyError::Malformed(_))));
        for (places, fits) in [(105, true), (106, false)] {
            bytes.clear();
            write_records(PARTITIONING, &[(0, vec![true; places])], &[], &mut bytes);
            assert_eq!(read(&bytes, &limits(512)).is_ok(), fits, "{places}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_can_be_read(bytes in prop::collection::vec(any::<u8>(), 0..200), step in 1u8..5) {
            let _ = read(&bytes, &limits(512));
            let mut bytes = bytes;
            if let Some(first) = bytes.first_mut() {
                *first = step;
            }
            let _ = read(&bytes, &limits(512));
        }

        #[test]
        fn a_listing_can_be_read(
            buckets in prop::collection::btree_map(0u16..8, prop::collection::vec((0..=MAX_MARK, any::<u8>()), 0..20), 0..8)
        ) {
            let buckets: Vec<(u16, Vec<Mark>)> = buckets
                .into_iter()
                .map(|(bucket, marks)| (bucket, marks.into_iter().map(|(m, i)| mark(m, i)).collect()))
                .collect();
            let mut bytes = Vec::new();
            write_listing(PARTITIONING, &buckets, &mut bytes);
            let expected = Listing { partitioning: PARTITIONING, buckets };
            prop_assert_eq!(read(&bytes, &limits(512)), Ok(SyncStep::Listing(expected)));
        }
    }
}

//! Hostile streams, and the work that a stream causes.

use proptest::collection::vec;
use proptest::prelude::*;

use super::super::hex;
use super::super::samples::{Sending, record};
use super::compressed;
use super::streams::{go_sending, header, node, receive, write};
use crate::node::NodeId;
use crate::wire::hashicorp::stream::MessageReader as HashicorpReader;
use crate::wire::stream::*;

const PORT: u16 = 7946;

/// Returns how often the reader tried to decode an object, and how many bytes it read for that. The
/// bytes arrive in pieces of this length.
fn work(bytes: &[u8], piece: usize) -> (usize, usize) {
    let mut reader = HashicorpReader::new(StreamLimits::default(), PORT);
    for piece in bytes.chunks(piece) {
        reader.push(piece);
        if !matches!(reader.next_item(), Ok(None)) {
            break;
        }
    }
    reader.tried
}

fn nodes(count: u16) -> Vec<u8> {
    let node = node("Port=05;Incarnation=cd1234;State=01;Vsn=a6010502000000;Meta=a401020304");
    let count_of = format!("cd {count:04x}");
    [header(&count_of, "00"), node.repeat(count.into())].concat()
}

#[test]
fn reading_takes_linear_time() {
    for piece in [1, 2, 13, 100, 1460, 65_536] {
        let (once, twice) = (nodes(500), nodes(1000));
        let ((few, bytes), (many, more)) = (work(&once, piece), work(&twice, piece));
        assert!(many <= 2 * few + 10, "{many} tries, {few} for half of it, in {piece}s");
        assert!(more <= 2 * bytes + 1000, "{more} bytes, {bytes} for half of it, in {piece}s");
        // The reader retries an object only after the missing bytes have arrived.
        assert!(many <= twice.chunks(piece).count() + 1001, "{many}");
        assert!(more <= 40 * twice.len(), "{more} of {}", twice.len());
    }
    // With pieces of a usual size, only the object at the end of a piece is read twice.
    let whole = nodes(1000);
    assert!(work(&whole, 1460).1 <= whole.len() + whole.len() / 5);
}

#[test]
fn a_long_message_is_parsed_only_a_few_times() {
    let user = write(&Sending::User(vec![7; 300_000].into()), false);
    let state = [header("00", "ce 000493e0"), vec![7; 300_000]].concat();
    let noise: Vec<u8> =
        (0..300_000_u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let packed = compressed(&write(&Sending::User(noise.into()), false));
    let field = [hex("02 81 a7 5061796c6f6164 c6 0001f000"), vec![7; 0x1f000]].concat();
    for bytes in [user, state, packed, field] {
        assert!(matches!(receive(&bytes, &[7], StreamLimits::default()).0, Ok(Some(_))));
        let (tries, read) = work(&bytes, 1);
        assert!(tries < 60, "{tries} tries");
        assert!(read <= 3 * bytes.len(), "{read} bytes");
    }
}

/// The worst object has a value in each byte. The work for each arriving byte is limited.
#[test]
fn an_object_of_many_values_has_an_end() {
    let values = |len: u16| {
        let head = format!("02 82 a1 78 dc {len:04x}");
        [hex(&head), vec![7; len.into()], hex("a5 5365714e6f 09")].concat()
    };
    let most = values(4096 - 5);
    assert!(matches!(receive(&most, &[1], StreamLimits::default()).0, Ok(Some(_))));
    let (tries, read) = work(&most, 1);
    assert!(tries <= most.len() && read <= most.len() * most.len());
    let over = values(65_535);
    let (tries, _) = work(&over, 1);
    assert!(tries <= 4100, "{tries}");
    assert_eq!(
        receive(&over, &[1], StreamLimits::default()),
        receive(&over, &[usize::MAX], StreamLimits::default())
    );
}

#[test]
fn memory_grows_with_the_received_bytes() {
    let bytes = nodes(2000);
    let mut reader = HashicorpReader::new(StreamLimits::default(), PORT);
    let mut arrived = 0;
    for piece in bytes[..bytes.len() - 1].chunks(1000) {
        reader.push(piece);
        assert_eq!(reader.next_item(), Ok(None));
        arrived += piece.len();
        // A decoded record is larger than its bytes, and a vector may reserve twice its length.
        let most = 4096 + 8 * arrived;
        assert!(reader.reserved_bytes() <= most, "{} of {arrived}", reader.reserved_bytes());
        assert!(reader.pending_bytes() <= arrived);
    }
    assert_eq!(reader.pending_nodes(), 1999);
    // After the message, later bytes are not kept.
    reader.push(&bytes[bytes.len() - 1..]);
    assert!(matches!(reader.next_item(), Ok(Some(StreamItem::PushPull(_)))));
    for _ in 0..100 {
        reader.push(&[0; 10_000]);
    }
    assert!(reader.reserved_bytes() < 1024);
}

/// The result does not depend on the pieces.
fn check(bytes: &[u8], pieces: &[usize]) {
    let limits = StreamLimits {
        max_message_bytes: 400_000,
        max_frame_bytes: 100_000,
        max_user_bytes: 300_000,
        max_nodes: 1000,
        ..StreamLimits::default()
    };
    let at_once = receive(bytes, &[usize::MAX], limits);
    assert_eq!(receive(bytes, pieces, limits), at_once);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_bytes_are_read_without_panic(
        bytes in vec(any::<u8>(), 0..600),
        first in 0u8..16,
        pieces in vec(1usize..100, 1..5),
    ) {
        check(&bytes, &pieces);
        check(&[&[first], &bytes[..]].concat(), &pieces);
        // The random bytes follow a valid start.
        check(&[header("02", "05"), bytes.clone()].concat(), &pieces);
        check(&[header("03", "05"), node("Port=05"), bytes.clone()].concat(), &pieces);
        check(&[&hex("09 82 a4 416c676f 00 a3 427566 da 0040"), &bytes[..]].concat(), &pieces);
        check(&compressed(&[&[first], &bytes[..]].concat()), &pieces);
    }

    #[test]
    fn damaged_streams_are_read_without_panic(
        message in go_sending(),
        is_compressed: bool,
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        pieces in vec(1usize..5000, 1..5),
        cut: prop::sample::Index,
    ) {
        let mut bytes = write(&message, is_compressed);
        for (at, byte) in damage {
            // Damage at the front of a long message has the most effects.
            let at = at.index(bytes.len().min(500));
            bytes[at] = byte;
        }
        check(&bytes, &pieces);
        check(&bytes[..cut.index(bytes.len())], &pieces);
    }

    /// The damage is inside the compressed message.
    #[test]
    fn damage_within_compression_is_found_without_panic(
        records in vec(record(), 1..20),
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        pieces in vec(1usize..500, 1..5),
    ) {
        let start = PushPullStart { from: NodeId::new("a").unwrap(), to: None, join: false };
        let mut bytes = write(&Sending::PushPull(start, records, "state".into()), false);
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        check(&compressed(&bytes), &pieces);
    }
}

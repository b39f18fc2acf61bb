//! Why a packet, stream or message was dropped.

use crate::names::{self, named_enum};

named_enum! {
    /// Why a packet, stream or message was dropped, on its way in or out.
    pub enum DropReason {
        /// A packet or message ends in the middle of a field.
        Truncated => "truncated",
        /// Bytes that no encoder writes.
        Malformed => "malformed",
        /// A wrong checksum.
        Checksum => "checksum",
        /// Compressed content that is malformed or too large, or a node that was built without
        /// compression.
        Compression => "compression",
        /// A packet or stream in another wire format.
        WrongFormat => "wrong_format",
        /// An unknown version of the wire format.
        WrongVersion => "wrong_version",
        /// No label, but this node requires one.
        LabelMissing => "label_missing",
        /// A label, but this node has none.
        LabelUnexpected => "label_unexpected",
        /// Another label than this node's.
        LabelMismatch => "label_mismatch",
        /// A repeated, empty or truncated label.
        LabelMalformed => "label_malformed",
        /// No key of this node decrypts it: another key or label, or changed bytes.
        WrongKey => "wrong_key",
        /// Encrypted, but this node has no keys.
        NoKey => "no_key",
        /// Plaintext, but this node requires encryption.
        PlaintextRefused => "plaintext_refused",
        /// An encryption version that this node rejects.
        EncryptionVersion => "encryption_version",
        /// An unknown message kind, or one that is not allowed at this place.
        UnknownKind => "unknown_kind",
        /// A name that is empty, longer than 255 bytes or not UTF-8.
        BadName => "bad_name",
        /// An address that no node can have: port 0, an unspecified or multicast IP, or a wrong
        /// length.
        BadAddress => "bad_address",
        /// Meta above [`Config::max_meta_bytes`](crate::Config::max_meta_bytes).
        MetaTooLarge => "meta_too_large",
        /// A frame, message or state above a limit for streams.
        TooLarge => "too_large",
        /// Inconsistent version numbers.
        BadVersions => "bad_versions",
        /// An incarnation of 0, or of 2^31 and above.
        IncarnationOutOfRange => "incarnation_out_of_range",
        /// An incarnation more than 2^20 above both the known one and 2^29.
        IncarnationJump => "incarnation_jump",
        /// The name of a dead or left member at another address, without a higher incarnation.
        NameTaken => "name_taken",
        /// The name of a live member at another address.
        AddressConflict => "address_conflict",
        /// An update about a reaped member that is not newer than its tombstone.
        StaleNews => "stale_news",
        /// A node or merge that the application rejected.
        NotAdmitted => "not_admitted",
        /// A peer whose name differs from its certificate's, or whose certificate name no member
        /// can have.
        IdentityMismatch => "identity_mismatch",
        /// An update about a new member, but the member table is full.
        TooManyMembers => "too_many_members",
        /// A ping for another node.
        WrongNode => "wrong_node",
        /// An ack or nack without a waiting ping: late, repeated or forged.
        UnexpectedAck => "unexpected_ack",
        /// An ack or nack from a node that was not asked.
        AckFromStranger => "ack_from_stranger",
        /// An indirect ping for a node that is not a member, or is at another address.
        RelayTarget => "relay_target",
        /// An indirect ping, but this node already relays as many as it may.
        TooManyRelays => "too_many_relays",
        /// A ping, or an outdated suspicion or record, above the number that this node answers for
        /// each packet. The outdated ones have a limit for each second as well.
        TooManyAnswers => "too_many_answers",
        /// A push/pull that was rejected because too many were being served.
        ///
        /// Joins in the native format get a retry delay instead.
        /// [`Stats::joins_deferred`](crate::Stats::joins_deferred) counts them.
        TooManyPushPulls => "too_many_push_pulls",
        /// A push/pull with versions that are incompatible with this cluster.
        Incompatible => "incompatible",
        /// A packet to send, but the send queue is full.
        SendQueueFull => "send_queue_full",
        /// A message above the packet limit of its destination.
        TooLargeToSend => "too_large_to_send",
        /// A user broadcast that was removed from a full queue.
        BroadcastQueueFull => "broadcast_queue_full",
        /// A received user message, but too many were waiting for the application.
        MessageQueueFull => "message_queue_full",
        /// A delta sync step that this node did not ask for, that comes from a non-member, or that
        /// arrives while delta sync is off.
        UnexpectedSync => "unexpected_sync",
        /// A delta sync step above the limit for each second.
        TooManySyncs => "too_many_syncs",
        /// An update or broadcast from a non-member. `docs/WIRE.md` has the rules.
        NotAMember => "not_a_member",
        /// A packet that has arrived before, or a stream whose opener has not answered the
        /// challenge.
        Replayed => "replayed",
        /// A packet for another node or for an earlier run of this node. A few are normal after a
        /// restart.
        OtherSession => "other_session",
        /// Received member state above a limit. See
        /// [`Config::max_member_state_bytes`](crate::Config::max_member_state_bytes).
        MemberStateLimit => "member_state_limit",
        /// A pull of member state above the limit for each second. The peer retries.
        TooManyPulls => "too_many_pulls",
    }
}

impl DropReason {
    /// The number of reasons.
    pub(crate) const COUNT: usize = Self::VARIANTS.len();

    /// The reasons of the first release, without later ones. Use [`all`](Self::all) instead.
    #[deprecated(note = "use `DropReason::all`, which includes the reasons of later releases")]
    pub const ALL: [Self; 42] = names::first(Self::VARIANTS);

    /// Returns all reasons, in the order of their discriminants.
    pub const fn all() -> &'static [Self] {
        Self::VARIANTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(deprecated)]
    fn reasons_are_in_the_order_of_their_discriminants() {
        for (i, reason) in DropReason::all().iter().enumerate() {
            assert_eq!(*reason as usize, i, "{}", reason.as_str());
        }
        assert_eq!(DropReason::ALL, DropReason::all()[..42]);
    }
}

//! The bodies of Go `memberlist`'s messages, with the fields that Go declares (`net.go`).
//!
//! `convert` checks the bodies, and converts them to messages. A struct is written as a map with
//! its keys in ascending order. It can be read from a map in any order, or from an array in the
//! order of declaration.

use std::borrow::Cow;

use super::msgpack::{
    Container, ReadError, Reader, write_boolean, write_i64, write_map_len, write_nil, write_raw,
    write_u64,
};

/// A Go string, which can have any bytes.
pub type Text<'a> = Cow<'a, [u8]>;
/// A Go byte slice, which can be nil.
pub type Bytes<'a> = Option<Cow<'a, [u8]>>;

/// A message or a part of one, encoded as one MessagePack object.
pub trait Body<'a>: Sized {
    /// Reads the object at the position of the reader. Missing fields are zero.
    ///
    /// # Errors
    /// Fails if the object is truncated, or if Go's codec would reject a field.
    fn read(from: &mut Reader<'a>) -> Result<Self, ReadError>;

    /// Appends the object in Go's encoding.
    fn write(&self, out: &mut Vec<u8>);
}

trait Field<'a>: Sized + Default {
    fn read(from: &mut Reader<'a>) -> Result<Self, ReadError>;
    fn write(&self, out: &mut Vec<u8>);
    /// Returns whether Go's `omitempty` omits the value.
    fn is_zero(&self) -> bool;
}

macro_rules! unsigned_field {
    ($($type:ty)*) => {$(
        impl<'a> Field<'a> for $type {
            fn read(from: &mut Reader<'a>) -> Result<Self, ReadError> {
                from.unsigned()
            }
            fn write(&self, out: &mut Vec<u8>) {
                write_u64(u64::from(*self), out);
            }
            fn is_zero(&self) -> bool {
                *self == 0
            }
        }
    )*};
}

unsigned_field!(u8 u16 u32);

impl<'a> Field<'a> for i64 {
    fn read(from: &mut Reader<'a>) -> Result<Self, ReadError> {
        from.signed()
    }
    fn write(&self, out: &mut Vec<u8>) {
        // Saturate, since every reader rejects lengths and counts this large anyway.
        write_i64(u32::try_from(*self).unwrap_or(u32::MAX).into(), out);
    }
    fn is_zero(&self) -> bool {
        *self == 0
    }
}

impl<'a> Field<'a> for bool {
    fn read(from: &mut Reader<'a>) -> Result<Self, ReadError> {
        from.boolean()
    }
    fn write(&self, out: &mut Vec<u8>) {
        write_boolean(*self, out);
    }
    fn is_zero(&self) -> bool {
        !self
    }
}

impl<'a> Field<'a> for Text<'a> {
    fn read(from: &mut Reader<'a>) -> Result<Self, ReadError> {
        from.text()
    }
    fn write(&self, out: &mut Vec<u8>) {
        write_raw(self, out);
    }
    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}

impl<'a> Field<'a> for Bytes<'a> {
    fn read(from: &mut Reader<'a>) -> Result<Self, ReadError> {
        from.bytes()
    }
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Some(bytes) => write_raw(bytes, out),
            None => write_nil(out),
        }
    }
    fn is_zero(&self) -> bool {
        self.as_ref().is_none_or(|bytes| bytes.is_empty())
    }
}

/// Declares a message body. List the fields and their keys in wire order, followed by Go's
/// declaration order. `omit` works like Go's `omitempty`.
macro_rules! body {
    (
        $(#[$doc:meta])*
        $name:ident $(<$life:lifetime>)? {
            $( $(#[$field_doc:meta])* $field:ident: $type:ty = $key:literal $($omit:ident)?, )*
        }
        declared: $($declared:ident)*
    ) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        pub struct $name $(<$life>)? {
            $( $(#[$field_doc])* pub $field: $type, )*
        }

        body!(@impl ($($life)?) $name {
            $( $field = $key $($omit)?, )*
        } declared: $($declared)*);
    };
    (@impl () $name:ident $fields:tt declared: $($declared:ident)*) => {
        impl<'a> Body<'a> for $name {
            body!(@methods 'a $fields declared: $($declared)*);
        }
    };
    (@impl ($life:lifetime) $name:ident $fields:tt declared: $($declared:ident)*) => {
        impl<$life> Body<$life> for $name<$life> {
            body!(@methods $life $fields declared: $($declared)*);
        }
    };
    (
        @methods $life:lifetime
        { $( $field:ident = $key:literal $($omit:ident)?, )* }
        declared: $($declared:ident)*
    ) => {
        fn read(from: &mut Reader<$life>) -> Result<Self, ReadError> {
            let mut body = Self::default();
            match from.container()? {
                Container::Nil => {}
                Container::Map(len) => {
                    let mut left = len;
                    // Fast path for fields in Go's order. The loop below handles any others.
                    $( const { assert!($key.len() < 32) };
                    if left > 0 && from.skip_key($key) {
                        left -= 1;
                        body.$field = Field::read(from)?;
                    } )*
                    for _ in 0..left {
                        match from.key()?.as_ref() {
                            $( key if key == $key.as_bytes() => {
                                body.$field = Field::read(from)?;
                            } )*
                            _ => from.skip()?,
                        }
                    }
                }
                Container::Array(len) => {
                    let mut left = len;
                    $( if left > 0 {
                        left -= 1;
                        body.$declared = Field::read(from)?;
                    } )*
                    for _ in 0..left {
                        from.skip()?;
                    }
                }
            }
            Ok(body)
        }

        fn write(&self, out: &mut Vec<u8>) {
            let at = out.len();
            let mut fields = 0;
            write_map_len(0, out);
            $( if !body!(@is_omitted self.$field $($omit)?) {
                fields += 1;
                write_raw($key.as_bytes(), out);
                self.$field.write(out);
            } )*
            out[at] |= fields;
        }
    };
    (@is_omitted $self:ident.$field:ident omit) => { $self.$field.is_zero() };
    (@is_omitted $self:ident.$field:ident) => { false };
}

body! {
    /// The body of type 0.
    Ping<'a> {
        /// The version of the native format that the sender also reads. Go does not have this
        /// field, and ignores it.
        native: u8 = "NativeWire" omit,
        /// The name of the pinged node. Empty accepts any node.
        node: Text<'a> = "Node",
        /// A number that the ack repeats.
        seq_no: u32 = "SeqNo",
        /// The sender's advertised IP address.
        source_addr: Bytes<'a> = "SourceAddr" omit,
        /// The sender's name.
        source_node: Text<'a> = "SourceNode" omit,
        /// The sender's advertised port.
        source_port: u16 = "SourcePort" omit,
    }
    declared: seq_no node source_addr source_port source_node
}

body! {
    /// The body of type 1.
    IndirectPing<'a> {
        /// Whether the relay should send a nack.
        nack: bool = "Nack",
        /// The name of the node to ping.
        node: Text<'a> = "Node",
        /// The port of the node to ping.
        port: u16 = "Port",
        /// A number that the relayed ack repeats.
        seq_no: u32 = "SeqNo",
        /// Same as in a ping.
        source_addr: Bytes<'a> = "SourceAddr" omit,
        /// Same as in a ping.
        source_node: Text<'a> = "SourceNode" omit,
        /// Same as in a ping.
        source_port: u16 = "SourcePort" omit,
        /// The IP address of the node to ping.
        target: Bytes<'a> = "Target",
    }
    declared: seq_no target port node nack source_addr source_port source_node
}

body! {
    /// The body of type 2.
    Ack<'a> {
        /// Same as in a ping.
        native: u8 = "NativeWire" omit,
        /// Bytes of the answering application.
        payload: Bytes<'a> = "Payload",
        /// The number of the ping.
        seq_no: u32 = "SeqNo",
    }
    declared: seq_no payload
}

body! {
    /// The body of type 11.
    Nack {
        /// The number of the indirect ping.
        seq_no: u32 = "SeqNo",
    }
    declared: seq_no
}

body! {
    /// The body of type 13.
    ErrorAnswer<'a> {
        /// The reason in words.
        error: Text<'a> = "Error",
    }
    declared: error
}

body! {
    /// The body of types 3 (suspect) and 5 (dead).
    Accusation<'a> {
        /// The reporting member.
        from: Text<'a> = "From",
        /// The reported incarnation.
        incarnation: u32 = "Incarnation",
        /// The reported member.
        node: Text<'a> = "Node",
    }
    declared: incarnation node from
}

body! {
    /// The body of type 5, with a field that Go skips.
    Death<'a> {
        /// The reporting member.
        from: Text<'a> = "From",
        /// The reported incarnation.
        incarnation: u32 = "Incarnation",
        /// The reported member.
        node: Text<'a> = "Node",
        /// Whether the process is proven to have exited.
        proven: bool = "Proven" omit,
    }
    declared: incarnation node from
}

body! {
    /// The body of type 4.
    Alive<'a> {
        /// The IP address, 4 or 16 bytes.
        addr: Bytes<'a> = "Addr",
        /// The node's incarnation.
        incarnation: u32 = "Incarnation",
        /// Bytes of the node's application.
        meta: Bytes<'a> = "Meta",
        /// The node's name.
        node: Text<'a> = "Node",
        /// The node's port.
        port: u16 = "Port",
        /// The six version numbers.
        vsn: Bytes<'a> = "Vsn",
    }
    declared: incarnation node addr port meta vsn
}

body! {
    /// The start of a push/pull, after the type byte.
    PushPullHeader {
        /// Whether the sender joins.
        join: bool = "Join",
        /// The number of the following node states.
        nodes: i64 = "Nodes",
        /// The bytes of user state after the node states.
        user_state_len: i64 = "UserStateLen",
    }
    declared: nodes user_state_len join
}

body! {
    /// One node of a push/pull.
    NodeState<'a> {
        /// Same as in an alive.
        addr: Bytes<'a> = "Addr",
        /// Same as in an alive.
        incarnation: u32 = "Incarnation",
        /// Same as in an alive.
        meta: Bytes<'a> = "Meta",
        /// The node's name. In an alive, the field is called `Node`.
        name: Text<'a> = "Name",
        /// Same as in an alive.
        port: u16 = "Port",
        /// 0 alive, 1 suspect, 2 dead, 3 left.
        state: i64 = "State",
        /// Same as in an alive.
        vsn: Bytes<'a> = "Vsn",
    }
    declared: name addr port meta incarnation state vsn
}

body! {
    /// The start of a user message on a stream.
    UserHeader {
        /// The length of the message in bytes.
        user_msg_len: i64 = "UserMsgLen",
    }
    declared: user_msg_len
}

body! {
    /// The body of type 9.
    Compressed<'a> {
        /// The algorithm. 0 is LZW, the only one.
        algo: u8 = "Algo",
        /// The compressed message.
        buf: Bytes<'a> = "Buf",
    }
    declared: algo buf
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nack(bytes: &[u8]) -> Result<u32, ReadError> {
        Nack::read(&mut Reader::new(bytes)).map(|nack| nack.seq_no)
    }

    #[test]
    fn a_field_without_a_name_is_rejected_as_in_go() {
        let refused = Err(ReadError::Malformed("a field has no name"));
        assert_eq!(nack(b"\x81\xA0\x01"), refused);
        assert_eq!(nack(b"\x82\xC0\x01\xA5SeqNo\x02"), refused);
        assert_eq!(nack(b"\x82\xA1 \x01\xA5SeqNo\x02"), Ok(2));
    }

    #[test]
    fn fields_can_have_any_order_and_the_last_value_counts() {
        let suspect_or_dead = |bytes: &[u8]| {
            let mut reader = Reader::new(bytes);
            let read = Accusation::read(&mut reader).map(|body| {
                let text = |text: Text<'_>| String::from_utf8(text.into_owned()).unwrap();
                (text(body.from), body.incarnation, text(body.node))
            });
            (read, reader.rest().len())
        };
        let (from, incarnation, node) =
            (b"\xA4From\xA1f", b"\xABIncarnation\x07", b"\xA4Node\xA1n");
        let fields: [&[u8]; 3] = [from, incarnation, node];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let [a, b, c] = order.map(|at| fields[at]);
            let read = suspect_or_dead(&[b"\x83", a, b, c, b"behind"].concat());
            assert_eq!(read, (Ok(("f".into(), 7, "n".into())), 6), "{order:?}");
        }
        // The same field twice, once with its key in another string family, and a field with
        // another name.
        let wide = b"\xD9\x04From\xA1g";
        let read = suspect_or_dead(&[b"\x84", from.as_slice(), wide, b"\xA2No\x01", node].concat());
        assert_eq!(read, (Ok(("g".into(), 0, "n".into())), 0));
        let read =
            suspect_or_dead(&[b"\x84", wide.as_slice(), node, from, b"\xA5Nodes\x01"].concat());
        assert_eq!(read, (Ok(("f".into(), 0, "n".into())), 0));
        // Fewer fields than the input has, and more.
        let read = suspect_or_dead(&[b"\x81", from.as_slice(), incarnation].concat());
        assert_eq!(read, (Ok(("f".into(), 0, String::new())), incarnation.len()));
        let (read, _) = suspect_or_dead(&[b"\x82", from.as_slice()].concat());
        assert!(matches!(read, Err(ReadError::Truncated { .. })), "{read:?}");
    }

    #[test]
    fn containers_nest_as_deep_as_in_go() {
        let deep = |nested| [b"\x92\x02".as_slice(), &vec![0x91; nested], b"\x00"].concat();
        // 1,023 containers, including the outer array.
        assert_eq!(nack(&deep(1022)), Ok(2));
        assert_eq!(
            nack(&deep(1023)),
            Err(ReadError::Malformed("containers are nested too deeply"))
        );
    }
}

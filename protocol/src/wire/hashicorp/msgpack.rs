//! The subset of MessagePack that Go `memberlist` uses.
//!
//! This module writes only maps, strings of the "raw" family and the shortest integers. Old nodes
//! cannot read `str8` and `bin`, so these are never written. It reads everything that Go's codec
//! reads:
//!
//! - integers, strings and byte arrays of any family,
//! - byte arrays as arrays of small numbers,
//! - structs as arrays,
//! - nil as the zero value of any field.
//!
//! Values borrow from the input, so no length in the input can allocate memory.

use std::borrow::Cow;

use rmp::{Marker, encode};

/// A safety limit on the values in one object, including nested ones.
///
/// Normal objects have about twenty. If a byte string is encoded as an array, each byte counts.
const MAX_VALUES: u32 = 4096;
/// The nesting depth at which Go's codec fails.
const MAX_DEPTH: u32 = 1024;

/// Why an object cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// The input ends before the object.
    Truncated {
        /// A lower bound on the object's length in bytes.
        needs: usize,
    },
    /// The object has a value that no encoder writes.
    Malformed(&'static str),
}

/// Reads values from the front of bytes. Other bytes may follow them.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
    values: u32,
    max_values: u32,
    depth: u32,
}

/// The encoding of a struct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Container {
    /// Nil, which decodes as the zero value.
    Nil,
    /// A map with this number of entries.
    Map(u32),
    /// An array with this number of items.
    Array(u32),
}

#[derive(Clone, Copy)]
enum Integer {
    Unsigned(u64),
    Signed(i64),
}

type Read<T> = Result<T, ReadError>;

impl<'a> Reader<'a> {
    /// Creates a reader at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self::with_limit(bytes, MAX_VALUES)
    }

    /// Like `new`, but with a custom limit on the number of values, including nested ones.
    pub fn with_limit(bytes: &'a [u8], max_values: u32) -> Self {
        // The object itself is the first container.
        Self { bytes, at: 0, values: 0, max_values, depth: 1 }
    }

    /// Returns the number of bytes that were read.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Returns the bytes that were not read.
    pub fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    fn take(&mut self, len: usize) -> Read<&'a [u8]> {
        let end = self.at.saturating_add(len);
        let taken = self.bytes.get(self.at..end).ok_or(ReadError::Truncated { needs: end })?;
        self.at = end;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    fn u8(&mut self) -> Read<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u16(&mut self) -> Read<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Read<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Read<u64> {
        self.array().map(u64::from_be_bytes)
    }

    fn marker(&mut self) -> Read<Marker> {
        self.values += 1;
        if self.values > self.max_values {
            return Err(ReadError::Malformed("an object has too many values"));
        }
        self.u8().map(Marker::from_u8)
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Read<T>) -> Read<T> {
        self.depth += 1;
        if self.depth >= MAX_DEPTH {
            return Err(ReadError::Malformed("containers are nested too deeply"));
        }
        let value = read(self)?;
        self.depth -= 1;
        Ok(value)
    }

    /// Reads the start of a struct.
    pub fn container(&mut self) -> Read<Container> {
        let marker = self.marker()?;
        if marker == Marker::Null {
            return Ok(Container::Nil);
        }
        if let Some(len) = self.map_len(marker)? {
            return Ok(Container::Map(len));
        }
        match self.array_len(marker)? {
            Some(len) => Ok(Container::Array(len)),
            None => Err(ReadError::Malformed("a message is neither a map nor an array")),
        }
    }

    fn map_len(&mut self, marker: Marker) -> Read<Option<u32>> {
        Ok(Some(match marker {
            Marker::FixMap(len) => u32::from(len),
            Marker::Map16 => u32::from(self.u16()?),
            Marker::Map32 => self.u32()?,
            _ => return Ok(None),
        }))
    }

    fn array_len(&mut self, marker: Marker) -> Read<Option<u32>> {
        Ok(Some(match marker {
            Marker::FixArray(len) => u32::from(len),
            Marker::Array16 => u32::from(self.u16()?),
            Marker::Array32 => self.u32()?,
            _ => return Ok(None),
        }))
    }

    /// Reads any kind of string or binary value, or returns `None` if `marker` is another type.
    fn raw(&mut self, marker: Marker) -> Read<Option<&'a [u8]>> {
        let len = match marker {
            Marker::FixStr(len) => u32::from(len),
            Marker::Str8 | Marker::Bin8 => u32::from(self.u8()?),
            Marker::Str16 | Marker::Bin16 => u32::from(self.u16()?),
            Marker::Str32 | Marker::Bin32 => self.u32()?,
            _ => return Ok(None),
        };
        self.take(usize::try_from(len).unwrap_or(usize::MAX)).map(Some)
    }

    /// Reads a struct key. An empty key is an error, as in Go's codec.
    pub fn key(&mut self) -> Read<Cow<'a, [u8]>> {
        let key = self.text()?;
        if key.is_empty() {
            return Err(ReadError::Malformed("a field has no name"));
        }
        Ok(key)
    }

    /// Skips this key if it comes next in Go's encoding, and returns whether it did. The key must
    /// be shorter than 32 bytes.
    #[inline]
    pub fn skip_key(&mut self, key: &str) -> bool {
        let Some((&marker, behind)) = self.rest().split_first() else {
            return false;
        };
        let found = marker == Marker::FixStr(key.len() as u8).to_u8()
            && behind.starts_with(key.as_bytes())
            && self.values < self.max_values;
        if found {
            self.values += 1;
            self.at += 1 + key.len();
        }
        found
    }

    /// Reads a string, treating nil as empty. Like Go's codec, this also accepts an array of
    /// numbers.
    pub fn text(&mut self) -> Read<Cow<'a, [u8]>> {
        let marker = self.marker()?;
        if let Some(raw) = self.raw(marker)? {
            return Ok(raw.into());
        }
        match marker {
            Marker::Null => Ok(Cow::default()),
            _ => match self.array_len(marker)? {
                Some(len) => self.numbers(len).map(Cow::Owned),
                None => Err(ReadError::Malformed("a text is neither a string nor binary")),
            },
        }
    }

    /// Reads a byte array, which can be nil. Go's codec also accepts an array of numbers, and even
    /// a map of them.
    pub fn bytes(&mut self) -> Read<Option<Cow<'a, [u8]>>> {
        let marker = self.marker()?;
        if let Some(raw) = self.raw(marker)? {
            return Ok(Some(raw.into()));
        }
        if marker == Marker::Null {
            return Ok(None);
        }
        let len = match self.array_len(marker)? {
            Some(len) => Some(len),
            None => self.map_len(marker)?.map(|pairs| pairs.saturating_mul(2)),
        };
        match len {
            Some(len) => self.numbers(len).map(|bytes| Some(Cow::Owned(bytes))),
            None => Err(ReadError::Malformed("a byte array is neither binary nor an array")),
        }
    }

    fn numbers(&mut self, len: u32) -> Read<Vec<u8>> {
        if len == 0 {
            return Ok(Vec::new());
        }
        // A forged `len` can't allocate much, since each number consumes input and counts towards
        // the value limit.
        self.nested(|reader| (0..len).map(|_| reader.unsigned()).collect())
    }

    fn integer(&mut self) -> Read<Integer> {
        use Integer::{Signed, Unsigned};
        Ok(match self.marker()? {
            Marker::Null => Unsigned(0),
            Marker::FixPos(n) => Unsigned(n.into()),
            Marker::FixNeg(n) => Signed(n.into()),
            Marker::U8 => Unsigned(self.u8()?.into()),
            Marker::U16 => Unsigned(self.u16()?.into()),
            Marker::U32 => Unsigned(self.u32()?.into()),
            Marker::U64 => Unsigned(self.u64()?),
            Marker::I8 => Signed(i64::from(self.u8()? as i8)),
            Marker::I16 => Signed(i64::from(self.u16()? as i16)),
            Marker::I32 => Signed(i64::from(self.u32()? as i32)),
            Marker::I64 => Signed(self.u64()? as i64),
            _ => return Err(ReadError::Malformed("a number is not an integer")),
        })
    }

    /// Reads an integer that must not be negative and must fit its type.
    pub fn unsigned<N: TryFrom<u64>>(&mut self) -> Read<N> {
        let value = match self.integer()? {
            Integer::Unsigned(n) => n,
            Integer::Signed(n) => {
                u64::try_from(n).map_err(|_| ReadError::Malformed("a number is negative"))?
            }
        };
        N::try_from(value).map_err(|_| ReadError::Malformed("a number is out of range"))
    }

    /// Reads an integer of 64 bits. Larger values wrap, as in Go.
    pub fn signed(&mut self) -> Read<i64> {
        Ok(match self.integer()? {
            Integer::Unsigned(n) => n as i64,
            Integer::Signed(n) => n,
        })
    }

    /// Reads a floating-point number, which can also be an integer.
    pub fn float(&mut self) -> Read<f64> {
        let start = self.clone();
        match self.marker()? {
            Marker::F32 => self.array().map(|bytes| f64::from(f32::from_be_bytes(bytes))),
            Marker::F64 => self.array().map(f64::from_be_bytes),
            _ => {
                *self = start;
                self.signed().map(|n| n as f64)
            }
        }
    }

    /// Reads a boolean, which can also be 0 or 1.
    pub fn boolean(&mut self) -> Read<bool> {
        match self.marker()? {
            Marker::False | Marker::Null | Marker::FixPos(0) => Ok(false),
            Marker::True | Marker::FixPos(1) => Ok(true),
            _ => Err(ReadError::Malformed("a boolean is neither true nor false")),
        }
    }

    /// Skips one value of any type.
    pub fn skip(&mut self) -> Read<()> {
        let marker = self.marker()?;
        if self.raw(marker)?.is_some() {
            return Ok(());
        }
        let fixed = match marker {
            Marker::Null | Marker::True | Marker::False => 0,
            Marker::FixPos(_) | Marker::FixNeg(_) => 0,
            Marker::U8 | Marker::I8 => 1,
            Marker::U16 | Marker::I16 => 2,
            Marker::U32 | Marker::I32 | Marker::F32 => 4,
            Marker::U64 | Marker::I64 | Marker::F64 => 8,
            Marker::Reserved => return Err(ReadError::Malformed("a value has an unknown type")),
            _ => return self.skip_compound(marker),
        };
        self.take(fixed).map(|_| ())
    }

    fn skip_compound(&mut self, marker: Marker) -> Read<()> {
        let items = match (self.map_len(marker)?, marker) {
            (Some(pairs), _) => u64::from(pairs) * 2,
            (None, _) => match self.array_len(marker)? {
                Some(len) => u64::from(len),
                None => return self.skip_extension(marker),
            },
        };
        self.nested(|reader| (0..items).try_for_each(|_| reader.skip()))
    }

    fn skip_extension(&mut self, marker: Marker) -> Read<()> {
        let len = match marker {
            Marker::FixExt1 => 1,
            Marker::FixExt2 => 2,
            Marker::FixExt4 => 4,
            Marker::FixExt8 => 8,
            Marker::FixExt16 => 16,
            Marker::Ext8 => u32::from(self.u8()?),
            Marker::Ext16 => u32::from(self.u16()?),
            Marker::Ext32 => self.u32()?,
            _ => return Err(ReadError::Malformed("a value has an unknown type")),
        };
        let kind = self.u8()?;
        self.take(usize::try_from(len).unwrap_or(usize::MAX))?;
        // Type 0xFF is a timestamp, for which Go's codec rejects other lengths.
        if kind == 0xFF && !matches!(len, 4 | 8 | 12) {
            return Err(ReadError::Malformed("a timestamp has an invalid length"));
        }
        Ok(())
    }
}

const INFALLIBLE: &str = "writing to a `Vec` can't fail";

#[inline]
fn write_marked(marker: Marker, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(marker.to_u8());
    out.extend_from_slice(bytes);
}

/// Anything over 4 GiB has already been rejected.
fn len_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

/// Appends a map header.
pub fn write_map_len(len: usize, out: &mut Vec<u8>) {
    encode::write_map_len(out, len_u32(len)).expect(INFALLIBLE);
}

/// Appends an array header.
pub fn write_array_len(len: usize, out: &mut Vec<u8>) {
    encode::write_array_len(out, len_u32(len)).expect(INFALLIBLE);
}

/// Appends an unsigned integer in its shortest encoding.
pub fn write_u64(value: u64, out: &mut Vec<u8>) {
    encode::write_uint(out, value).expect(INFALLIBLE);
}

/// Appends a signed integer. Unlike `rmp`, Go's codec never gives it an unsigned marker.
pub fn write_i64(value: i64, out: &mut Vec<u8>) {
    match (i8::try_from(value), i16::try_from(value), i32::try_from(value)) {
        (Ok(n @ -32..), ..) => out.push(n as u8),
        (Ok(n), ..) => write_marked(Marker::I8, &n.to_be_bytes(), out),
        (_, Ok(n), _) => write_marked(Marker::I16, &n.to_be_bytes(), out),
        (.., Ok(n)) => write_marked(Marker::I32, &n.to_be_bytes(), out),
        _ => write_marked(Marker::I64, &value.to_be_bytes(), out),
    }
}

/// Appends a floating-point number.
pub fn write_f64(value: f64, out: &mut Vec<u8>) {
    write_marked(Marker::F64, &value.to_be_bytes(), out);
}

/// Appends nil.
pub fn write_nil(out: &mut Vec<u8>) {
    out.push(Marker::Null.to_u8());
}

/// Appends a boolean.
pub fn write_boolean(value: bool, out: &mut Vec<u8>) {
    out.push(if value { Marker::True } else { Marker::False }.to_u8());
}

/// Appends a string or byte array of the raw family.
pub fn write_raw(bytes: &[u8], out: &mut Vec<u8>) {
    match (u8::try_from(bytes.len()), u16::try_from(bytes.len())) {
        (Ok(len @ 0..=31), _) => out.push(Marker::FixStr(len).to_u8()),
        (_, Ok(len)) => write_marked(Marker::Str16, &len.to_be_bytes(), out),
        _ => write_marked(Marker::Str32, &len_u32(bytes.len()).to_be_bytes(), out),
    }
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_integer_has_its_shortest_signed_encoding() {
        let cases: [(i64, &[u8]); 9] = [
            (127, &[0x7f]),
            (128, &[0xd1, 0, 0x80]),
            (1 << 15, &[0xd2, 0, 0, 0x80, 0]),
            (1 << 31, &[0xd3, 0, 0, 0, 0, 0x80, 0, 0, 0]),
            (-32, &[0xe0]),
            (-33, &[0xd0, 0xdf]),
            (-129, &[0xd1, 0xff, 0x7f]),
            (-32_769, &[0xd2, 0xff, 0xff, 0x7f, 0xff]),
            (i64::MIN, &[0xd3, 0x80, 0, 0, 0, 0, 0, 0, 0]),
        ];
        for (value, expected) in cases {
            let mut out = Vec::new();
            write_i64(value, &mut out);
            assert_eq!(out, expected, "{value}");
        }
    }
}

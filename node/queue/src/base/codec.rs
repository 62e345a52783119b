//! Flat little-endian encoding of commands and records. Decoding checks bounds, and allocates no more than the input
//! holds.

use crate::base::error::Error;
use bytes::Bytes;
use moso_proto::step::Role;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// Appends values to a buffer.
pub trait Put {
    fn put_u8(&mut self, value: u8);
    fn put_u16(&mut self, value: u16);
    fn put_u32(&mut self, value: u32);
    fn put_u64(&mut self, value: u64);
    fn put_i32(&mut self, value: i32);
    /// A length (four bytes), then the content.
    fn put_bytes(&mut self, value: &[u8]);
    /// A length (two bytes), then UTF-8. Longer texts are cut between characters.
    fn put_str(&mut self, value: &str);
}

impl Put for Vec<u8> {
    #[inline]
    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }
    #[inline]
    fn put_u16(&mut self, value: u16) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn put_i32(&mut self, value: i32) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    fn put_bytes(&mut self, value: &[u8]) {
        let len = u32::try_from(value.len()).expect("byte fields are bounded far below 4 GiB");
        self.put_u32(len);
        if len > 0 {
            self.extend_from_slice(value);
        }
    }
    fn put_str(&mut self, value: &str) {
        let value = cut(value, usize::from(u16::MAX));
        self.put_u16(value.len() as u16);
        if !value.is_empty() {
            self.extend_from_slice(value.as_bytes());
        }
    }
}

pub(crate) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u32(items.len() as u32);
    for item in items {
        put(out, item);
    }
}

/// Decodes a list whose items take at least `item_bytes` each.
pub(crate) fn get_list<T>(
    get: &mut Get,
    item_bytes: usize,
    item: impl Fn(&mut Get) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    let count = get.count(item_bytes)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(item(get)?);
    }
    Ok(items)
}

/// Version of the records that serde encodes.
const VALUE_FORMAT: u8 = 1;

/// Encodes a record that is not on the path of every job. Its fields and variants must keep their order.
pub fn encode_value(value: &impl Serialize) -> Vec<u8> {
    // Enough for a typical unique key. Growing the buffer costs more than the encoding.
    let mut bytes = Vec::with_capacity(96);
    bytes.push(VALUE_FORMAT);
    postcard::to_extend(value, &mut bytes).expect("records can be written to memory");
    bytes
}

/// Decodes what [`encode_value`] wrote. `what` names the record in errors.
pub fn decode_value<T: Serialize + DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, Error> {
    match bytes.split_first() {
        Some((&found, _)) if found > VALUE_FORMAT => Err(Error::NewerFormat { what, found, known: VALUE_FORMAT }),
        // postcard also reads other spellings of numbers, but each value must have one encoding.
        first => (first.and_then(|(_, rest)| postcard::from_bytes(rest).ok()))
            .filter(|value| encode_value(value) == bytes)
            .ok_or(Error::Damaged { what, at: 0 }),
    }
}

/// Copies a text. An empty one needs no allocation.
pub(crate) fn shared(text: &str) -> Arc<str> {
    if text.is_empty() { Arc::default() } else { text.into() }
}

/// The longest prefix of at most `max` bytes that does not split a character.
pub fn cut(text: &str, max: usize) -> &str {
    if text.len() <= max {
        return text;
    }
    let mut end = max;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Reads values from the front of a buffer.
pub struct Get {
    bytes: Bytes,
    at: usize,
    what: &'static str,
}

impl Get {
    /// `what` names the data in errors.
    pub fn new(bytes: Bytes, what: &'static str) -> Self {
        Get { bytes, at: 0, what }
    }

    /// The error for an invalid value.
    pub fn damaged(&self) -> Error {
        Error::Damaged { what: self.what, at: self.at }
    }

    /// Reads the next byte only if it has this value.
    pub fn skip_if(&mut self, byte: u8) -> bool {
        let is_next = self.bytes.get(self.at) == Some(&byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Remaining bytes.
    pub fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Fails if any bytes remain.
    pub fn end(&self) -> Result<(), Error> {
        if self.left() == 0 { Ok(()) } else { Err(self.damaged()) }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let slice = self.bytes.get(self.at..self.at + N).ok_or(Error::Damaged { what: self.what, at: self.at })?;
        self.at += N;
        Ok(slice.try_into().expect("the slice has N bytes"))
    }

    #[inline]
    pub fn u8(&mut self) -> Result<u8, Error> {
        Ok(self.array::<1>()?[0])
    }
    #[inline]
    pub fn u16(&mut self) -> Result<u16, Error> {
        Ok(u16::from_le_bytes(self.array()?))
    }
    #[inline]
    pub fn u32(&mut self) -> Result<u32, Error> {
        Ok(u32::from_le_bytes(self.array()?))
    }
    #[inline]
    pub fn u64(&mut self) -> Result<u64, Error> {
        Ok(u64::from_le_bytes(self.array()?))
    }
    #[inline]
    pub fn i32(&mut self) -> Result<i32, Error> {
        Ok(i32::from_le_bytes(self.array()?))
    }
    pub fn id128(&mut self) -> Result<[u8; 16], Error> {
        self.array()
    }
    /// A byte that is 0 or 1.
    pub fn bool(&mut self) -> Result<bool, Error> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.damaged()),
        }
    }

    pub fn role(&mut self) -> Result<Role, Error> {
        Role::ALL.get(usize::from(self.u8()?)).copied().ok_or_else(|| self.damaged())
    }

    /// A length, then the content, which shares the input's memory.
    #[inline]
    pub fn bytes(&mut self) -> Result<Bytes, Error> {
        let len = self.u32()? as usize;
        if len > self.left() {
            return Err(self.damaged());
        }
        let slice = if len == 0 { Bytes::new() } else { self.bytes.slice(self.at..self.at + len) };
        self.at += len;
        Ok(slice)
    }

    pub fn str(&mut self) -> Result<Box<str>, Error> {
        self.text().map(Box::from)
    }

    pub fn shared_str(&mut self) -> Result<Arc<str>, Error> {
        self.text().map(shared)
    }

    fn text(&mut self) -> Result<&str, Error> {
        let len = usize::from(self.u16()?);
        if len == 0 {
            return Ok("");
        }
        let slice = self.bytes.get(self.at..self.at + len).ok_or(Error::Damaged { what: self.what, at: self.at })?;
        let text = std::str::from_utf8(slice).map_err(|_| Error::Damaged { what: self.what, at: self.at })?;
        self.at += len;
        Ok(text)
    }

    /// A number of items that take at least `item_bytes` each. Refuses numbers that do not fit the input, so that a
    /// forged one cannot make us allocate memory.
    pub fn count(&mut self, item_bytes: usize) -> Result<usize, Error> {
        let count = self.u32()? as usize;
        if count.saturating_mul(item_bytes.max(1)) > self.left() {
            return Err(self.damaged());
        }
        Ok(count)
    }
}

/// For `skip_serializing_if`, so that a call that does not use a new field keeps its released bytes.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_come_back() {
        let mut buffer = Vec::new();
        buffer.put_u8(1);
        buffer.put_u16(2);
        buffer.put_u32(3);
        buffer.put_u64(4);
        buffer.put_i32(-5);
        buffer.put_bytes(b"six");
        buffer.put_str("sieben");
        let mut get = Get::new(buffer.into(), "test");
        assert_eq!((get.u8(), get.u16(), get.u32(), get.u64(), get.i32()), (Ok(1), Ok(2), Ok(3), Ok(4), Ok(-5)));
        assert_eq!(get.bytes().unwrap(), b"six"[..]);
        assert_eq!(&*get.str().unwrap(), "sieben");
        assert_eq!(get.end(), Ok(()));
        assert_eq!(get.u8(), Err(Error::Damaged { what: "test", at: 34 }));
    }

    #[test]
    fn a_forged_count_is_refused_before_memory_is_reserved() {
        let mut get = Get::new(Bytes::from_static(&[255, 255, 255, 255, 0]), "test");
        assert!(get.count(8).is_err());
        let mut get = Get::new(Bytes::from_static(&[255, 255, 255, 127, 0]), "test");
        assert!(get.bytes().is_err());
    }

    #[test]
    fn texts_are_cut_at_characters() {
        assert_eq!(cut("aé", 2), "a");
        assert_eq!(cut("aé", 3), "aé");
    }
}

//! The section of tagged fields, with which records grow.
//!
//! ```text
//! section   0xff | count u8 | { tag u8 | length u32 | value }+
//! ```
//!
//! The section follows a record's fixed part. Tags ascend, fields with their default value are left out, and so is an
//! empty section. Each record therefore has exactly one encoding, which does not change when a field is added to its type.

use super::codec::{Get, Put, decode_value, encode_value};
use super::error::Error;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Nothing else that can follow a record begins with this byte.
const MARKER: u8 = 0xff;
const WHAT: &str = "section of tagged fields";

/// A type with tagged fields. The macro `tagged_fields!` implements it.
pub trait Tagged {
    /// A bit for each of its tags. A new field gets the next number, and none is ever reused.
    const TAGS: u128;

    fn put_fields(&self, section: &mut Section);
    fn take_fields(&mut self, section: &mut Section) -> Result<(), Error>;
}

/// The union of sets of tags. A tag that occurs twice fails the build.
pub const fn distinct(sets: &[u128]) -> u128 {
    let [first, others @ ..] = sets else { return 0 };
    let others = distinct(others);
    assert!(*first & others == 0, "two fields of a record have the same tag");
    *first | others
}

#[derive(Default)]
pub struct Section {
    values: BTreeMap<u8, Bytes>,
}

impl Section {
    pub fn put<T: Serialize + Default + PartialEq>(&mut self, tag: u8, value: &T) {
        if *value != T::default() {
            self.values.insert(tag, encode_value(value).into());
        }
    }

    pub fn take<T: Serialize + DeserializeOwned + Default + PartialEq>(&mut self, tag: u8) -> Result<T, Error> {
        let Some(bytes) = self.values.remove(&tag) else { return Ok(T::default()) };
        let value = decode_value(&bytes, WHAT)?;
        if value == T::default() { Err(Error::Damaged { what: WHAT, at: 0 }) } else { Ok(value) }
    }
}

/// Appends the section of a record, unless it is empty.
pub fn encode(record: &impl Tagged, out: &mut Vec<u8>) {
    let mut section = Section::default();
    record.put_fields(&mut section);
    if section.values.is_empty() {
        return;
    }
    out.put_u8(MARKER);
    out.put_u8(section.values.len() as u8);
    for (tag, value) in section.values {
        out.put_u8(tag);
        out.put_bytes(&value);
    }
}

/// Reads the section, if there is one, into a record whose fixed part has been decoded.
///
/// # Errors
/// An unknown tag is an error too, because a replica that ignored the field would diverge from the others.
pub fn decode<T: Tagged>(record: &mut T, get: &mut Get) -> Result<(), Error> {
    if !get.skip_if(MARKER) {
        return Ok(());
    }
    let mut section = Section::default();
    for _ in 0..get.u8()? {
        let tag = get.u8()?;
        if section.values.last_key_value().is_some_and(|(last, _)| *last >= tag) {
            return Err(get.damaged());
        }
        section.values.insert(tag, get.bytes()?);
    }
    if section.values.is_empty() {
        return Err(get.damaged());
    }
    record.take_fields(&mut section)?;
    let known = T::TAGS.checked_ilog2().unwrap_or(0) as u8;
    match section.values.pop_last() {
        None => Ok(()),
        Some((found, _)) if found > known => Err(Error::NewerFormat { what: WHAT, found, known }),
        Some(_) => Err(get.damaged()),
    }
}

/// Declares how the fields of a struct are stored. It does not compile if a field is missing.
macro_rules! tagged_fields {
    ($record:ident { fixed: [$($fixed:ident),*], tagged: [$($tag:literal => $field:ident),* $(,)?] $(,)? }) => {
        impl $crate::base::tagged::Tagged for $record {
            const TAGS: u128 = $crate::base::tagged::distinct(&[$(1 << $tag),*]);

            fn put_fields(&self, _section: &mut $crate::base::tagged::Section) {
                let $record { $($fixed: _,)* $($field,)* } = self;
                $(_section.put($tag, $field);)*
            }

            fn take_fields(&mut self, _section: &mut $crate::base::tagged::Section)
                -> Result<(), $crate::base::error::Error>
            {
                $(self.$field = _section.take($tag)?;)*
                Ok(())
            }
        }
    };
}
pub(crate) use tagged_fields;

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq)]
    struct Record {
        number: u32,
        text: String,
    }
    tagged_fields!(Record { fixed: [], tagged: [1 => number, 3 => text] });

    const NUMBER: &[u8] = &[1, 2, 0, 0, 0, 1, 7];
    const TEXT: &[u8] = &[3, 3, 0, 0, 0, 1, 1, b'a'];

    fn section(fields: &[&[u8]]) -> Vec<u8> {
        [vec![MARKER, fields.len() as u8], fields.concat()].concat()
    }

    fn read(bytes: Vec<u8>) -> Result<Record, Error> {
        let (mut record, mut get) = (Record::default(), Get::new(bytes.into(), "test"));
        decode(&mut record, &mut get).and(get.end()).map(|()| record)
    }

    #[test]
    fn only_fields_that_are_set_take_space() {
        for (number, text, bytes) in [(0, "", vec![]), (0, "a", section(&[TEXT])), (7, "a", section(&[NUMBER, TEXT]))] {
            let (record, mut written) = (Record { number, text: text.into() }, Vec::new());
            encode(&record, &mut written);
            assert_eq!(written, bytes);
            assert_eq!(read(bytes), Ok(record));
        }
    }

    #[test]
    fn every_other_spelling_is_refused() {
        let (default, padded) = (&[1, 2, 0, 0, 0, 1, 0], &[1, 3, 0, 0, 0, 1, 0x87, 0]);
        let spellings: [&[&[u8]]; _] =
            [&[], &[TEXT, NUMBER], &[NUMBER, NUMBER], &[default], &[padded], &[&NUMBER[..6]]];
        for fields in spellings {
            assert!(matches!(read(section(fields)), Err(Error::Damaged { .. })), "{fields:?}");
        }
    }

    #[test]
    fn an_unknown_field_asks_for_an_upgrade() {
        let error = read(section(&[NUMBER, &[4, 2, 0, 0, 0, 1, 7]])).unwrap_err();
        assert_eq!(error, Error::NewerFormat { what: WHAT, found: 4, known: 3 });
    }
}

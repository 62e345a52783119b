//! Encodes payloads and outputs. `serde_json` alone writes NaN and infinity as `null`, which would arrive as `None`.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::ser::Formatter;
use serde_json::{Error, Result};
use std::io;

pub(super) const NULL: &[u8] = b"null";

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    let mut json = Vec::with_capacity(128);
    append(&mut json, value)?;
    Ok(json)
}

pub(super) fn append(buffer: &mut Vec<u8>, value: &impl Serialize) -> Result<()> {
    let mut has_null = false;
    value.serialize(&mut serde_json::Serializer::with_formatter(buffer, NullWatch(&mut has_null)))?;
    if has_null { value.serialize(FiniteCheck) } else { Ok(()) }
}

/// Formats compactly, and notes whether it wrote a `null`.
struct NullWatch<'a>(&'a mut bool);

impl Formatter for NullWatch<'_> {
    fn write_null<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        *self.0 = true;
        writer.write_all(NULL)
    }
}

/// A serializer that writes nothing, and fails at the first float that is not finite.
struct FiniteCheck;

/// Defines methods that ignore their arguments.
macro_rules! accept {
    ($output:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self $(, _: $argument)*) -> Result<$output> {
            Ok($value)
        }
    )*};
}

/// Defines methods that check the value in their last argument.
macro_rules! descend {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $(_: $argument,)* value: &T) -> Result<()> {
            value.serialize(FiniteCheck)
        }
    )*};
}

impl Serializer for FiniteCheck {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Result<()> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<()> {
        if number.is_finite() {
            return Ok(());
        }
        Err(Error::custom(format!("JSON cannot represent the number {number}: use `None` or a string instead")))
    }

    accept! { () = ();
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    accept! { Self = FiniteCheck;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_struct(&'static str, usize) serialize_struct_variant(&'static str, u32, &'static str, usize)
        serialize_tuple_struct(&'static str, usize) serialize_tuple_variant(&'static str, u32, &'static str, usize)
    }

    descend! {
        serialize_some() serialize_newtype_struct(&'static str)
        serialize_newtype_variant(&'static str, u32, &'static str)
    }
}

/// Implements the traits through which a compound value passes its parts.
macro_rules! compounds {
    ($($name:ident { $($method:ident($($argument:ty),*))* })*) => {$(
        impl ser::$name for FiniteCheck {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $argument,)* value: &T) -> Result<()> {
                value.serialize(FiniteCheck)
            })*

            fn end(self) -> Result<()> {
                Ok(())
            }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}

#[cfg(test)]
mod tests {
    use super::encode;
    use std::collections::BTreeMap;

    #[derive(serde::Serialize)]
    struct Fit {
        errors: BTreeMap<u128, Vec<Option<f32>>>,
    }

    #[test]
    fn numbers_that_json_cannot_represent_are_refused() {
        let fit = |number| encode(&Fit { errors: BTreeMap::from([(1, vec![None, Some(number)])]) });
        assert_eq!(fit(0.5).unwrap(), br#"{"errors":{"1":[null,0.5]}}"#);
        for number in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            assert!(fit(number).unwrap_err().to_string().contains(&number.to_string()));
        }
        assert!(encode(&f64::NAN).is_err());
    }

    #[test]
    fn floats_are_decoded_exactly() {
        for number in (1..1_000_u32).map(|n| f64::from(n).sqrt() * 1e-30) {
            let decoded: f64 = serde_json::from_slice(&encode(&number).unwrap()).unwrap();
            assert_eq!(decoded.to_bits(), number.to_bits(), "{number:e}");
        }
    }
}

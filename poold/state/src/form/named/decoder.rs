//! A MessagePack deserialiser that gives each type only the kind of value that the type asks for.
//!
//! `rmp_serde` passes any kind of value to any visitor, so every method of every visitor is compiled. For the hundreds
//! of types in the pool state, that is more code than the state machine itself.

use rmp::{
    Marker,
    decode::{self, NumValueReadError, ValueReadError},
};
use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
    value::BorrowedStrDeserializer,
};
use std::fmt;

/// Maximum nesting of arrays, maps and variants. It bounds the stack that corrupt input can use.
const DEPTH_MAX: usize = 64;

/// A decoding error. It is boxed because it appears in the result type of thousands of functions.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(Box<Failure>);

#[derive(Debug)]
struct Failure {
    /// The cause; `None` for an unknown field.
    cause: Option<String>,
    /// The keys that lead to the value that failed, innermost first.
    path: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.iter().rev().map(String::as_str).collect::<Vec<_>>().join(".");
        match &self.cause {
            None => write!(f, "unknown field {path}"),
            Some(cause) if path.is_empty() => f.write_str(cause),
            Some(cause) => write!(f, "{cause} in {path}"),
        }
    }
}

impl DecodeError {
    fn new(cause: Option<String>) -> Self {
        Self(Box::new(Failure { cause, path: Vec::new() }))
    }

    /// Adds the map key at the start of `encoded_key` to the error's path.
    fn below(mut self, mut encoded_key: &[u8]) -> Self {
        let key = match decode::read_str_from_slice(encoded_key) {
            Ok((text, _)) => text.to_owned(),
            Err(_) => {
                decode::read_int(&mut encoded_key).map_or_else(|_| "?".to_owned(), |n: u64| n.to_string())
            }
        };
        self.0.path.push(key);
        self
    }
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(cause: T) -> Self {
        Self::new(Some(cause.to_string()))
    }
}

impl From<ValueReadError> for DecodeError {
    fn from(error: ValueReadError) -> Self {
        NumValueReadError::from(error).into()
    }
}

impl From<NumValueReadError> for DecodeError {
    fn from(error: NumValueReadError) -> Self {
        match error {
            NumValueReadError::TypeMismatch(marker) => de::Error::custom(format!("unexpected {marker:?}")),
            NumValueReadError::OutOfRange => de::Error::custom("a number is out of range"),
            NumValueReadError::InvalidMarkerRead(_) | NumValueReadError::InvalidDataRead(_) => truncated(),
        }
    }
}

fn truncated() -> DecodeError {
    de::Error::custom("the data is truncated")
}

type Result<T> = std::result::Result<T, DecodeError>;

/// Deserialises the output of [`append`](super::append).
pub struct Decoder<'de> {
    rest: &'de [u8],
    depth: usize,
}

impl<'de> Decoder<'de> {
    pub fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, depth: 0 }
    }

    fn peek(&self) -> Result<Marker> {
        self.rest.first().copied().map(Marker::from_u8).ok_or_else(truncated)
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8]> {
        self.rest.split_off(..length as usize).ok_or_else(truncated)
    }

    fn unsigned(&mut self) -> Result<u64> {
        Ok(decode::read_int(&mut self.rest)?)
    }

    fn text(&mut self) -> Result<&'de str> {
        let length = decode::read_str_len(&mut self.rest)?;
        str::from_utf8(self.take(length)?).map_err(de::Error::custom)
    }

    /// Consumes the next marker if it is `marker`, and returns whether it did.
    fn take_if(&mut self, marker: Marker) -> Result<bool> {
        Ok(self.peek()? == marker && self.take(1).is_ok())
    }

    fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(de::Error::custom("the data is nested too deeply")) } else { Ok(()) }
    }

    /// Starts to read an array or map, whose header `read_length` decodes.
    fn items(
        &mut self,
        read_length: fn(&mut &'de [u8]) -> std::result::Result<u32, ValueReadError>,
    ) -> Result<Items<'_, 'de>> {
        self.descend()?;
        let left = read_length(&mut self.rest)?;
        Ok(Items { decoder: self, left, key: &[] })
    }
}

/// Defines methods of `Deserializer` that call another one. The types are those of their unused parameters.
macro_rules! forward {
    ($to:ident: $($method:ident($($unused:ty),*))+) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $unused,)* visitor: V) -> Result<V::Value> {
            self.$to(visitor)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    forward!(deserialize_u64: deserialize_u8() deserialize_u16() deserialize_u32());
    forward!(deserialize_i64: deserialize_i8() deserialize_i16() deserialize_i32());
    forward!(deserialize_str: deserialize_char() deserialize_string() deserialize_identifier());
    forward!(deserialize_bytes: deserialize_byte_buf());
    forward!(deserialize_seq: deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize));
    forward!(deserialize_map: deserialize_struct(&'static str, &'static [&'static str]));

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.peek()? {
            Marker::Null => self.deserialize_unit(visitor),
            Marker::True | Marker::False => self.deserialize_bool(visitor),
            Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                self.deserialize_i64(visitor)
            }
            Marker::F32 => self.deserialize_f32(visitor),
            Marker::F64 => self.deserialize_f64(visitor),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => self.deserialize_str(visitor),
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => self.deserialize_bytes(visitor),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => self.deserialize_seq(visitor),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => self.deserialize_map(visitor),
            // Extension types are not used, and fail here.
            _ => self.deserialize_u64(visitor),
        }
    }

    /// Fails, because serde skips a value only if it belongs to an unknown field.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::new(None))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bool(decode::read_bool(&mut self.rest)?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u64(self.unsigned()?)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i64(decode::read_int(&mut self.rest)?)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_f32(decode::read_f32(&mut self.rest)?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_f64(decode::read_f64(&mut self.rest)?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.text()?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = decode::read_bin_len(&mut self.rest)?;
        visitor.visit_borrowed_bytes(self.take(length)?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.take_if(Marker::Null)? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        decode::read_nil(&mut self.rest)?;
        visitor.visit_unit()
    }

    /// Reads a unit struct, which is encoded as an empty array, or as nil if it was translated from feature level 4.
    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        if self.take_if(Marker::FixArray(0))? { visitor.visit_unit() } else { self.deserialize_unit(visitor) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.items(decode::read_array_len)?;
        let value = visitor.visit_seq(&mut items)?;
        items.end()?;
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.items(decode::read_map_len)?;
        let value = visitor.visit_map(&mut items)?;
        items.end()?;
        Ok(value)
    }

    /// Reads a variant: its name alone, or a map from its name to its payload.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let has_payload = self.take_if(Marker::FixMap(1))?;
        let name = self.text()?;
        let mut no_payload = Decoder::new(NIL);
        visitor.visit_enum(Variant { name, payload: if has_payload { self } else { &mut no_payload } })
    }
}

/// The encoding of nil, which stands in for the payload of a variant that has none.
const NIL: &[u8] = &[Marker::Null.to_u8()];

/// The remaining elements of an array, or entries of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: u32,
    /// The input from the current entry's key on, for error messages.
    key: &'de [u8],
}

impl Items<'_, '_> {
    fn end(self) -> Result<()> {
        self.decoder.depth -= 1;
        if self.left == 0 { Ok(()) } else { Err(de::Error::custom("there are more elements than expected")) }
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.decoder.rest.len().min(self.left as usize))
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.key = self.decoder.rest;
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        match seed.deserialize(&mut *self.decoder) {
            Err(error) => Err(error.below(self.key)),
            value => value,
        }
    }
}

/// An enum variant whose name has been read.
struct Variant<'a, 'de> {
    name: &'de str,
    payload: &'a mut Decoder<'de>,
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(BorrowedStrDeserializer::<DecodeError>::new(self.name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        de::Deserialize::deserialize(self.payload)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        self.payload.descend()?;
        let value = seed.deserialize(&mut *self.payload);
        self.payload.depth -= 1;
        value
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.payload.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.payload.deserialize_map(visitor)
    }
}

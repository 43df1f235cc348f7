//! Schema-driven positional encoding: fields are written in order and without names, as a type description specifies.
//!
//! Values are converted from and to a generic named representation, so the current types need not match the described
//! ones. Both directions work with any positional serialiser, such as postcard.

use rmpv::Value;
use serde::{
    Deserialize, Serialize, Serializer,
    de::{
        DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
    },
    ser::{Error as _, SerializeMap as _, SerializeSeq as _, SerializeTuple as _},
};
use std::{collections::BTreeMap, fmt};

/// Placeholder for the type and variant names that serde requires but the encoding omits.
const UNNAMED: &str = "";

/// Type descriptions by type name, in the format of the serde-reflection crate.
pub type Registry = BTreeMap<String, ContainerFormat>;

/// The serialised layout of a value, as described by serde-reflection.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    TypeName(String),
    Unit,
    Bool,
    U8,
    U16,
    U32,
    U64,
    F64,
    Str,
    Option(Box<Format>),
    Seq(Box<Format>),
    #[serde(rename_all = "UPPERCASE")]
    Map {
        key: Box<Format>,
        value: Box<Format>,
    },
    Tuple(Vec<Format>),
    #[serde(rename_all = "UPPERCASE")]
    TupleArray {
        content: Box<Format>,
        size: usize,
    },
}

/// The serialised layout of a named struct or enum.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ContainerFormat {
    NewTypeStruct(Box<Format>),
    Struct(Vec<Named<Format>>),
    Enum(BTreeMap<u32, Named<VariantFormat>>),
}

/// Description of the wire format of an enum variant's payload.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum VariantFormat {
    Unit,
    NewType(Box<Format>),
    Struct(Vec<Named<Format>>),
}

/// A named field or variant in a type description.
#[derive(Debug, Deserialize)]
#[serde(try_from = "BTreeMap<String, T>")]
#[serde(bound(deserialize = "T: Deserialize<'de>"))]
pub struct Named<T> {
    pub name: String,
    pub value: T,
}

impl<T> TryFrom<BTreeMap<String, T>> for Named<T> {
    type Error = &'static str;

    fn try_from(map: BTreeMap<String, T>) -> Result<Self, Self::Error> {
        let (name, value) = map.into_iter().next().ok_or("a field or variant without a name")?;
        Ok(Self { name, value })
    }
}

/// Adapter that serialises a value with named fields in the positional encoding that `format` describes.
#[derive(Clone, Copy)]
pub struct PositionalValue<'a> {
    pub registry: &'a Registry,
    pub format: &'a Format,
    pub value: &'a Value,
}

/// Deserialises a value whose fields are identified by position into one with field names, taken from `format`.
#[derive(Clone, Copy)]
pub struct PositionalReader<'a> {
    pub registry: &'a Registry,
    pub format: &'a Format,
}

/// The wire layout of a type or of an enum variant's payload.
enum Shape<'a> {
    Nothing,
    One(&'a Format),
    Tuple(Vec<&'a Format>),
    Struct(&'a [Named<Format>]),
    Enum(&'a BTreeMap<u32, Named<VariantFormat>>),
}

fn shape_of_container(format: &ContainerFormat) -> Shape<'_> {
    match format {
        ContainerFormat::NewTypeStruct(inner) => Shape::One(inner),
        ContainerFormat::Struct(fields) => Shape::Struct(fields),
        ContainerFormat::Enum(variants) => Shape::Enum(variants),
    }
}

fn shape_of_variant(format: &VariantFormat) -> Shape<'_> {
    match format {
        VariantFormat::Unit => Shape::Nothing,
        VariantFormat::NewType(inner) => Shape::One(inner),
        VariantFormat::Struct(fields) => Shape::Struct(fields),
    }
}

fn container<'a>(registry: &'a Registry, name: &str) -> Result<&'a ContainerFormat, String> {
    registry.get(name).ok_or_else(|| format!("{name} is not described"))
}

/// Returns the field values of a struct that is encoded by name, in the order of the format description `fields`. Fails
/// if the struct lacks one of those fields or has any other.
fn ordered<'v>(fields: &[Named<Format>], value: &'v Value) -> Result<Vec<&'v Value>, String> {
    let map = value.as_map().ok_or("a struct without names")?;
    if let Some((name, _)) =
        map.iter().find(|(name, _)| !fields.iter().any(|field| name.as_str() == Some(&field.name)))
    {
        return Err(format!("field {name} was added in a later version"));
    }
    let find = |field: &Named<Format>| {
        let found = map.iter().find(|(name, _)| name.as_str() == Some(&field.name));
        found.map(|(_, value)| value).ok_or_else(|| format!("field {} is missing", field.name))
    };
    fields.iter().map(find).collect()
}

/// Splits a named enum value into its variant name and payload; a unit variant has a nil payload.
pub fn variant_of(value: &Value) -> Option<(&str, &Value)> {
    match value {
        Value::String(name) => Some((name.as_str()?, &Value::Nil)),
        Value::Map(map) => match map.as_slice() {
            [(name, content)] => Some((name.as_str()?, content)),
            _ => None,
        },
        _ => None,
    }
}

impl<'a> PositionalValue<'a> {
    fn inner(&self, format: &'a Format, value: &'a Value) -> Self {
        Self { registry: self.registry, format, value }
    }

    fn number<T: TryFrom<u64>, E: serde::ser::Error>(&self) -> Result<T, E> {
        let number = self.value.as_u64().and_then(|number| T::try_from(number).ok());
        number.ok_or_else(|| E::custom(format!("{} is not a number of this size", self.value)))
    }

    fn tuple<S: Serializer>(
        &self,
        serializer: S,
        parts: impl ExactSizeIterator<Item = (&'a Format, &'a Value)>,
    ) -> Result<S::Ok, S::Error> {
        let mut tuple = serializer.serialize_tuple(parts.len())?;
        for (format, value) in parts {
            tuple.serialize_element(&self.inner(format, value))?;
        }
        tuple.end()
    }

    fn shape<S: Serializer>(&self, serializer: S, shape: &Shape<'a>) -> Result<S::Ok, S::Error> {
        match shape {
            Shape::Nothing => serializer.serialize_unit(),
            Shape::One(format) => self.inner(format, self.value).serialize(serializer),
            Shape::Tuple(formats) => self.several(serializer, formats),
            Shape::Struct(fields) => {
                let values = ordered(fields, self.value).map_err(S::Error::custom)?;
                self.tuple(serializer, fields.iter().map(|field| &field.value).zip(values))
            }
            Shape::Enum(variants) => {
                let (name, content) = variant_of(self.value).ok_or_else(|| S::Error::custom("no variant"))?;
                let found = variants.iter().find(|(_, variant)| variant.name == name);
                let (position, variant) =
                    found.ok_or_else(|| S::Error::custom(format!("{name} came later")))?;
                let content =
                    Content { of: self.inner(self.format, content), shape: shape_of_variant(&variant.value) };
                serializer.serialize_newtype_variant(UNNAMED, *position, UNNAMED, &content)
            }
        }
    }

    fn several<S: Serializer>(&self, serializer: S, formats: &[&'a Format]) -> Result<S::Ok, S::Error> {
        let values = self.value.as_array().filter(|values| values.len() == formats.len());
        let values = values.ok_or_else(|| S::Error::custom("a tuple of the wrong length"))?;
        self.tuple(serializer, formats.iter().copied().zip(values))
    }
}

/// Serialises the payload of an enum variant.
struct Content<'a> {
    of: PositionalValue<'a>,
    shape: Shape<'a>,
}

impl Serialize for Content<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.of.shape(serializer, &self.shape)
    }
}

impl Serialize for PositionalValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let other = |what: &str| S::Error::custom(format!("{} is not a valid {what}", self.value));
        match self.format {
            Format::TypeName(name) => {
                let container = container(self.registry, name).map_err(S::Error::custom)?;
                self.shape(serializer, &shape_of_container(container))
            }
            Format::Unit => serializer.serialize_unit(),
            Format::Bool => {
                serializer.serialize_bool(self.value.as_bool().ok_or_else(|| other("truth value"))?)
            }
            Format::U8 => serializer.serialize_u8(self.number()?),
            Format::U16 => serializer.serialize_u16(self.number()?),
            Format::U32 => serializer.serialize_u32(self.number()?),
            Format::U64 => serializer.serialize_u64(self.number()?),
            Format::F64 => serializer.serialize_f64(self.value.as_f64().ok_or_else(|| other("fraction"))?),
            Format::Str => serializer.serialize_str(self.value.as_str().ok_or_else(|| other("text"))?),
            Format::Option(_) if self.value.is_nil() => serializer.serialize_none(),
            Format::Option(inner) => serializer.serialize_some(&self.inner(inner, self.value)),
            Format::Seq(inner) => {
                let values = self.value.as_array().ok_or_else(|| other("list"))?;
                let mut list = serializer.serialize_seq(Some(values.len()))?;
                for value in values {
                    list.serialize_element(&self.inner(inner, value))?;
                }
                list.end()
            }
            Format::Map { key, value } => {
                let values = self.value.as_map().ok_or_else(|| other("map"))?;
                let mut map = serializer.serialize_map(Some(values.len()))?;
                for (name, content) in values {
                    map.serialize_entry(&self.inner(key, name), &self.inner(value, content))?;
                }
                map.end()
            }
            Format::Tuple(formats) => self.several(serializer, &formats.iter().collect::<Vec<_>>()),
            Format::TupleArray { content, size } => self.several(serializer, &vec![&**content; *size]),
        }
    }
}

impl<'a> PositionalReader<'a> {
    fn inner(self, format: &'a Format) -> Self {
        Self { registry: self.registry, format }
    }

    fn shape<'de, D: Deserializer<'de>>(self, deserializer: D, shape: Shape<'a>) -> Result<Value, D::Error> {
        match shape {
            Shape::Nothing => Ok(Value::Nil),
            Shape::One(format) => self.inner(format).deserialize(deserializer),
            Shape::Tuple(formats) => {
                let values = deserializer.deserialize_tuple(formats.len(), Tuple { of: self, formats })?;
                Ok(Value::Array(values))
            }
            Shape::Struct(fields) => {
                let formats = fields.iter().map(|field| &field.value).collect();
                let values = deserializer.deserialize_tuple(fields.len(), Tuple { of: self, formats })?;
                let names = fields.iter().map(|field| Value::from(field.name.as_str()));
                Ok(Value::Map(names.zip(values).collect()))
            }
            Shape::Enum(variants) => {
                deserializer.deserialize_enum(UNNAMED, &[], Variants { of: self, variants })
            }
        }
    }
}

impl<'de> DeserializeSeed<'de> for PositionalReader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        use serde::Deserialize;
        match self.format {
            Format::TypeName(name) => {
                let container = container(self.registry, name).map_err(D::Error::custom)?;
                self.shape(deserializer, shape_of_container(container))
            }
            Format::Unit => Ok(Value::Nil),
            Format::Bool => bool::deserialize(deserializer).map(Value::from),
            Format::U8 => u8::deserialize(deserializer).map(Value::from),
            Format::U16 => u16::deserialize(deserializer).map(Value::from),
            Format::U32 => u32::deserialize(deserializer).map(Value::from),
            Format::U64 => u64::deserialize(deserializer).map(Value::from),
            Format::F64 => f64::deserialize(deserializer).map(Value::from),
            Format::Str => String::deserialize(deserializer).map(Value::from),
            Format::Option(inner) => deserializer.deserialize_option(Optional(self.inner(inner))),
            Format::Seq(inner) => deserializer.deserialize_seq(List(self.inner(inner))),
            Format::Map { key, value } => {
                deserializer.deserialize_map(Pairs(self.inner(key), self.inner(value)))
            }
            Format::Tuple(formats) => self.shape(deserializer, Shape::Tuple(formats.iter().collect())),
            Format::TupleArray { content, size } => {
                self.shape(deserializer, Shape::Tuple(vec![&**content; *size]))
            }
        }
    }
}

/// Implements serde's `Visitor::expecting`. The text is never shown, because the positional format is not
/// self-describing.
macro_rules! expecting {
    ($what:literal) => {
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str($what)
        }
    };
}

struct Tuple<'a> {
    of: PositionalReader<'a>,
    formats: Vec<&'a Format>,
}

impl<'de> Visitor<'de> for Tuple<'_> {
    type Value = Vec<Value>;
    expecting!("fields by their positions");

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Vec<Value>, A::Error> {
        let next = |format| {
            fields.next_element_seed(self.of.inner(format))?.ok_or_else(|| A::Error::custom("cut off"))
        };
        self.formats.iter().copied().map(next).collect()
    }
}

struct Optional<'a>(PositionalReader<'a>);

impl<'de> Visitor<'de> for Optional<'_> {
    type Value = Value;
    expecting!("an optional value");

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Nil)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.0.deserialize(deserializer)
    }
}

struct List<'a>(PositionalReader<'a>);

impl<'de> Visitor<'de> for List<'_> {
    type Value = Value;
    expecting!("a list");

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        // Don't preallocate: the list's length comes from a peer and is not trusted.
        let mut values = Vec::new();
        while let Some(value) = items.next_element_seed(self.0)? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }
}

struct Pairs<'a>(PositionalReader<'a>, PositionalReader<'a>);

impl<'de> Visitor<'de> for Pairs<'_> {
    type Value = Value;
    expecting!("a map");

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(pair) = pairs.next_entry_seed(self.0, self.1)? {
            values.push(pair);
        }
        Ok(Value::Map(values))
    }
}

struct Variants<'a> {
    of: PositionalReader<'a>,
    variants: &'a BTreeMap<u32, Named<VariantFormat>>,
}

impl<'de> Visitor<'de> for Variants<'_> {
    type Value = Value;
    expecting!("a variant by its position");

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Value, A::Error> {
        let (position, content) = access.variant::<u32>()?;
        let variant = self.variants.get(&position);
        let variant =
            variant.ok_or_else(|| A::Error::custom(format!("no variant has position {position}")))?;
        let name = Value::from(variant.name.as_str());
        if let VariantFormat::Unit = variant.value {
            content.unit_variant()?;
            return Ok(name);
        }
        let content = content
            .newtype_variant_seed(ContentReader { of: self.of, shape: shape_of_variant(&variant.value) })?;
        Ok(Value::Map(vec![(name, content)]))
    }
}

struct ContentReader<'a> {
    of: PositionalReader<'a>,
    shape: Shape<'a>,
}

impl<'de> DeserializeSeed<'de> for ContentReader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.of.shape(deserializer, self.shape)
    }
}

//! The settings of one object, in the same canonical form for files and for the pool, so that they can be compared.

use super::schema::{Kind, Type};
use proto::{ByteCount, units::duration, v1};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The identity of a NIC, which changes only by replugging. An empty address leaves the choice to the pool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    pub network: String,
    pub mac: String,
}

/// A NIC with the settings that change in place.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NicSettings {
    #[serde(flatten)]
    pub nic: Nic,
    /// The fixed address, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ip: String,
    /// The fields of `NicOptions`. A file may give some of them; the canonical form has all or none.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub options: Map<String, Value>,
}

impl NicSettings {
    pub fn options(&self) -> v1::NicOptions {
        serde_json::from_value(self.options.clone().into()).unwrap_or_default()
    }

    pub fn canonical(mut self) -> Self {
        let options = self.options();
        if !options.fixed_ip {
            self.ip.clear();
        }
        self.options = match json!(options) {
            Value::Object(fields) if !fields.values().all(is_blank) => fields,
            _ => Map::new(),
        };
        self
    }
}

/// Values by the keys of the schema.
#[derive(Debug, Clone, Default)]
pub struct Settings(pub BTreeMap<&'static str, Value>);

impl Settings {
    /// Takes the settings from the top level of an API message.
    pub fn of(kind: Kind, message: &impl Serialize) -> Self {
        let printed = json!(message);
        let setting = |(key, of): &(&'static str, Type)| {
            let mut value = key.split('.').fold(&printed, |value, part| &value[part]).clone();
            match (of, &mut value) {
                (_, Value::Null) => return None,
                (Type::Nics, nics) => {
                    let printed = Vec::<NicSettings>::deserialize(&*nics).ok()?;
                    *nics = printed.into_iter().map(|nic| json!(nic.canonical())).collect();
                }
                (Type::Image, image) => {
                    let name = if is_blank(&image["reference"]) { "template" } else { "reference" };
                    *image = image[name].take();
                }
                (Type::List(_), Value::Array(items)) => items.retain(|item| !is_blank(item)),
                (Type::Retention, Value::Object(rules)) => rules.retain(|_, count| !is_blank(count)),
                _ => {}
            }
            Some((*key, value))
        };
        Self(kind.settings().iter().filter_map(setting).collect())
    }

    /// Returns these settings, overridden by `others`.
    pub fn with(&self, others: &Self) -> Self {
        Self(self.0.clone().into_iter().chain(others.0.clone()).collect())
    }

    /// Returns a setting, or null.
    pub fn value(&self, key: &str) -> &Value {
        self.0.get(key).unwrap_or(&Value::Null)
    }

    pub fn given<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        T::deserialize(self.0.get(key)?).ok()
    }

    /// Returns a setting, or the empty value of its type.
    pub fn get<T: DeserializeOwned + Default>(&self, key: &str) -> T {
        self.given(key).unwrap_or_default()
    }

    pub fn text(&self, key: &str) -> &str {
        self.value(key).as_str().unwrap_or_default()
    }

    pub fn names(&self, key: &str) -> Vec<String> {
        self.get(key)
    }

    pub fn items(&self, key: &str) -> &[Value] {
        self.value(key).as_array().map_or(&[], Vec::as_slice)
    }

    pub fn nics(&self) -> Vec<Nic> {
        self.get("nics")
    }

    pub fn nic_settings(&self) -> Vec<NicSettings> {
        self.get("nics")
    }

    pub fn macs(&self) -> Vec<String> {
        self.nics().into_iter().map(|nic| nic.mac).filter(|mac| !mac.is_empty()).collect()
    }

    /// Returns whether a setting is present and not blank.
    pub fn has(&self, key: &str) -> bool {
        !is_blank(self.value(key))
    }

    /// Returns the first key of a section such as `pc.`.
    pub fn first_of(&self, section: &str) -> Option<&'static str> {
        self.0.keys().copied().find(|key| key.starts_with(section))
    }

    pub fn set(&mut self, key: &'static str, value: impl Serialize) {
        self.0.insert(key, json!(value));
    }

    pub fn set_if_absent(&mut self, key: &'static str, value: Value) {
        self.0.entry(key).or_insert(value);
    }

    /// Returns whether a setting is present and differs from `current`. Older hosts omit the settings that they lack.
    pub fn changes(&self, current: &Self, key: &str) -> bool {
        // An empty list of arguments overrides the image's.
        let is_exact = matches!(key, "container.process.entrypoint" | "container.process.command");
        self.0.get(key).is_some_and(|value| value != current.value(key))
            && (is_exact || self.has(key) || current.has(key))
    }
}

/// Returns whether a value is null, false, zero or empty.
pub fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_on) => !is_on,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
    }
}

/// Formats a value on one line, without rounding.
pub fn show(key: &str, value: &Value) -> String {
    let joined = |parts: Vec<String>| parts.join(", ");
    match (value, value.as_u64()) {
        (_, Some(count @ 1..)) if key.contains("bytes") => {
            let texts = [ByteCount(count).to_string(), format!("{} MiB", count >> 20)];
            texts
                .into_iter()
                .find(|text| text.parse() == Ok(ByteCount(count)))
                .unwrap_or_else(|| count.to_string())
        }
        (_, Some(ms @ 1..)) if key.ends_with("_ms") => duration::show_ms(ms),
        (Value::String(text), _) if !text.is_empty() => text.clone(),
        (Value::Array(items), _) => {
            format!("[{}]", joined(items.iter().map(|item| show(key, item)).collect()))
        }
        (Value::Object(entries), _) => {
            let entries = entries.iter().filter(|(_, value)| key != "nics" || !is_blank(value));
            let inner = if key == "nics" { key } else { "" };
            format!(
                "{{{}}}",
                joined(entries.map(|(name, value)| format!("{name}: {}", show(inner, value))).collect())
            )
        }
        _ => value.to_string(),
    }
}

/// Returns the devices to remove from `current` and those to append, so that the result is `wanted`.
pub fn list_edits<'a, T: PartialEq + Clone>(current: &[T], mut wanted: &'a [T]) -> (Vec<T>, &'a [T]) {
    let mut removed = Vec::new();
    for device in current {
        match wanted {
            [first, rest @ ..] if first == device => wanted = rest,
            _ => removed.push(device.clone()),
        }
    }
    (removed, wanted)
}

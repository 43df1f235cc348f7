//! Writes settings as YAML that `apply` reads.

use super::{
    manifest::Manifest,
    schema::{Kind, Type, short},
    settings::{Settings, show},
};
use serde_norway::{Error, Value, to_string, to_value};

pub fn document(kind: Kind, name: &str, settings: &Settings) -> Result<Value, Error> {
    let mut document = Value::Null;
    document["kind"] = to_value(kind)?;
    document["name"] = name.into();
    for (key, of) in kind.settings() {
        let Some(value) = settings.0.get(key) else { continue };
        let (key, mut value) = match of {
            Type::Size if settings.has(key) => (short(key), show(key, value).into()),
            _ => (*key, to_value(value)?),
        };
        if let (Type::Files, Some(files)) = (of, value.as_sequence_mut()) {
            for mode in files.iter_mut().filter_map(|file| file.get_mut("mode")) {
                *mode = format!("0{:o}", mode.as_u64().unwrap_or_default()).into();
            }
        }
        *key.split('.').fold(&mut document, |section, part| &mut section[part]) = value;
    }
    Ok(document)
}

/// Writes manifests. Secrets and dependencies, which ordinary files can't have, appear only as notes.
pub fn manifests(manifests: &[Manifest]) -> Result<String, Error> {
    let mut text = String::new();
    for Manifest { kind, name, settings, service, .. } in manifests {
        if *kind == Kind::Secret {
            text += &format!("# The secret {name} is not shown.\n");
            continue;
        }
        let mut document = document(*kind, name, settings)?;
        if let Some(service) = service.as_ref().filter(|it| !it.depends_on.is_empty()) {
            document["x-depends-on"] = to_value(&service.depends_on)?;
        }
        text += &format!("---\n{}", to_string(&document)?);
    }
    Ok(text)
}

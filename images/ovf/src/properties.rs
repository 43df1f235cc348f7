//! Properties of product sections, to which capacities and quantities may refer as `${key}`.

use crate::items::{applies, attribute, is_named, is_section};
use roxmltree::Node;
use std::collections::BTreeMap;

/// Maximum length of a chain of property references. A longer chain is treated as a cycle.
const REFERENCES_MAX: usize = 8;

/// Maximum length in bytes of an OVF property's key, class or instance. This bounds memory use, since every property
/// holds a copy of its class and instance.
const NAME_BYTES_MAX: usize = 256;

/// The property values in scope for one machine: its own, then those of its enclosing collections.
pub struct Properties<'a> {
    scopes: Vec<BTreeMap<String, &'a str>>,
}

impl<'a> Properties<'a> {
    /// Collects the default OVF property values that apply to a virtual machine in one deployment configuration.
    pub fn of(system: Node<'a, '_>, configuration: Option<&str>) -> Self {
        let scopes = system.ancestors().map(|entity| scope(entity, configuration));
        Self { scopes: scopes.filter(|scope| !scope.is_empty()).collect() }
    }

    /// Resolves a `${key}` reference. An unresolved reference is returned unchanged, so that an error message can show
    /// it.
    pub fn resolve(&self, mut text: &'a str) -> &'a str {
        for _ in 0..REFERENCES_MAX {
            let Some(key) = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) else { break };
            // Skip values that refer to their own key: that is how an OVF machine inherits a property from its
            // enclosing collection.
            let mut values = self.scopes.iter().filter_map(|scope| scope.get(key).copied());
            let Some(value) = values.find(|value| *value != text) else { break };
            text = value;
        }
        text
    }
}

/// Collects the properties of one machine or collection, under both `key` and `class.key.instance`.
fn scope<'a>(entity: Node<'a, '_>, configuration: Option<&str>) -> BTreeMap<String, &'a str> {
    let mut values = BTreeMap::new();
    let name = |node, name| attribute(node, name).filter(|text| text.len() <= NAME_BYTES_MAX);
    for section in entity.children().filter(|node| is_section(node, "ProductSection")) {
        let (class, instance) = (name(section, "class"), name(section, "instance"));
        for property in section.children().filter(|node| is_named(node, "Property")) {
            let special =
                property.children().rfind(|node| is_named(node, "Value") && applies(*node, configuration));
            let value = special.and_then(|node| attribute(node, "value")).or(attribute(property, "value"));
            let Some((key, value)) = name(property, "key").zip(value) else { continue };
            values.entry(key.to_owned()).or_insert(value);
            values.insert(
                [class, Some(key), instance].into_iter().flatten().collect::<Vec<_>>().join("."),
                value,
            );
        }
    }
    values
}

//! Finds the objects that an object's settings name.

use super::{
    schema::{BUILT_IN_EXITS, MOUNTS},
    settings::Settings,
};
use crate::names;

/// A setting's reference to another object.
pub struct Reference {
    pub key: &'static str,
    pub kind: names::Kind,
    pub name: String,
}

pub fn references(settings: &Settings) -> Vec<Reference> {
    let mut all = Vec::new();
    for (&key, value) in &settings.0 {
        let kind = match key {
            "disks" | "volumes" | "pc.firmware_volume" | MOUNTS => names::Kind::Volume,
            "kernel" | "initrd" | "pc.cdroms" | "pc.firmware_image" => names::Kind::Image,
            "vms" | "except" => names::Kind::Vm,
            "nics" => names::Kind::Network,
            "exit" if !BUILT_IN_EXITS.contains(&settings.text(key)) => names::Kind::Network,
            "firewall" => names::Kind::Firewall,
            "container.secrets" => names::Kind::Secret,
            "cluster" => names::Kind::Cluster,
            "hosts" | "router_host" => names::Kind::Host,
            "groups" => names::Kind::Group,
            "target" | "copy_target" => names::Kind::BackupTarget,
            _ => continue,
        };
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter();
        let named = items
            .filter_map(|item| item.get("network").or(item.get("volume")).unwrap_or(item).as_str())
            .filter_map(|it| if key == "container.secrets" { it.split(':').next() } else { Some(it) })
            .filter(|it| !it.is_empty());
        all.extend(named.map(|name| Reference { key, kind: kind.clone(), name: name.to_owned() }));
    }
    all
}

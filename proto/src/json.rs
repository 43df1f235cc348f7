//! Serializers for fields whose value in `poolctl`'s JSON differs from the wire format: IDs with a type prefix,
//! percentages, and records that always have all keys. `build.rs` assigns them to fields.

use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, HashMap};

macro_rules! ids {
    ($($function:ident $id:ident)*) => {$(
        pub fn $function<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_str(&types::$id(*number))
        }
    )*};
}

ids! {
    backup_plan BackupPlanId
    backup_target BackupTargetId
    disk StoreId
    group GroupId
    host HostId
    image ImageId
    migration MigrationId
    network NetworkId
    snapshot SnapshotId
    task TaskId
    template TemplateId
    token TokenId
    vm VmId
    vm_snapshot VmSnapshotId
    volume VolumeId
}

/// Serializes a cluster ID; the default cluster has none and yields an empty string.
pub fn cluster<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    match number {
        0 => serializer.serialize_str(""),
        number => serializer.collect_str(&types::ClusterId(*number)),
    }
}

pub fn percent<S: Serializer>(permille: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(f64::from(*permille) / 10.0)
}

pub fn percent_if_known<S: Serializer>(permille: &Option<u32>, serializer: S) -> Result<S::Ok, S::Error> {
    permille.map(|permille| f64::from(permille) / 10.0).serialize(serializer)
}

/// Serializes a map in key order, so that the output is deterministic.
pub fn ordered<S: Serializer>(map: &HashMap<String, String>, serializer: S) -> Result<S::Ok, S::Error> {
    map.iter().collect::<BTreeMap<_, _>>().serialize(serializer)
}

/// Serializes `None` as the type's default value, so that the JSON output has every key that scripts expect.
pub fn or_default<T: Default + Serialize, S: Serializer>(
    record: &Option<T>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match record {
        Some(record) => record.serialize(serializer),
        None => T::default().serialize(serializer),
    }
}

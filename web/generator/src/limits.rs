//! Generates `limits.ts`: the table of settings, and the other limits and defaults that the console checks or shows.

use serde_json::json;
use types::{
    defaults, labels,
    limits::{self, api, pool},
    settings::{GroupSetting, NetworkSetting, PoolSetting, Range, Rule, VmSetting, VolumeSetting},
    units::endpoint,
};

/// Lists constants with their own names. `.0` unwraps a unit.
macro_rules! named {
    ($($module:ident::$name:ident $(.$field:tt)?,)+) => {
        &[$((stringify!($name), $module::$name $(.$field)? as u64)),+]
    };
}

const CONSTANTS: &[(&str, u64)] = named![
    defaults::CONTAINER_DISK_DEFAULT.0,
    defaults::CONTAINER_MEMORY_DEFAULT.0,
    defaults::CONTAINER_VCPUS_DEFAULT,
    api::FILLING_PERCENT,
    api::FULL_PERCENT,
    defaults::GROUP_DELAY_S_DEFAULT,
    defaults::HA_PRIORITY_DEFAULT,
    api::MEMORY_GROWTH_MAX,
    api::PASSWORD_CHARS_MIN,
    defaults::RESERVATION_DEFAULT.0,
    defaults::TEMPLATE_MEMORY_DEFAULT.0,
    defaults::TEMPLATE_VCPUS_DEFAULT,
    api::TYPED_BYTES_MAX,
    api::UPLOAD_CHUNK_BYTES_MAX,
    endpoint::PORT_DEFAULT,
    labels::LABELS_MAX,
    labels::WORD_BYTES_MAX,
    limits::GRPC_MESSAGE_BYTES_MAX,
    limits::NAME_BYTES_MAX,
    pool::BALANCE_THRESHOLD_PERCENT,
    pool::CONFIRMATION_MS,
    pool::CONTAINER_KEEP_MS,
    pool::CPU_OVERCOMMIT,
    pool::MOVES_OUT_MAX,
    pool::REPLICAS_DEFAULT,
    pool::SCRUB_BYTES_PER_S,
    pool::SCRUB_INTERVAL_MS,
    pool::SEED_TEXT_BYTES_MAX,
    pool::STOP_TIMEOUT_S_DEFAULT,
    pool::UNCLAIMED_KEEP_MS,
    pool::VM_REVERT_KEEP_MS,
];

const TABLES: [(&str, &[Rule]); 5] = [
    ("VM", VmSetting::RULES),
    ("VOLUME", VolumeSetting::RULES),
    ("NETWORK", NetworkSetting::RULES),
    ("GROUP", GroupSetting::RULES),
    ("POOL", PoolSetting::RULES),
];

pub fn typescript() -> String {
    let mut text =
        "// The pool's limits, defaults and rules of settings. Generated from common/types.\n\n".to_owned();
    text.extend(CONSTANTS.iter().map(|(name, value)| format!("export const {name} = {value};\n")));
    for (kind, rules) in TABLES {
        let rows: String = rules.iter().map(row).collect();
        text += &format!("\nexport const {kind}_RULES = {{\n{rows}}} as const;\n");
    }
    text
}

fn row(Rule { key, effect, range }: &Rule) -> String {
    let bounds = match *range {
        Range::ANY => String::new(),
        Range { min, max } => format!(", min: {min}, max: {max}"),
    };
    format!("  {}: {{ effect: \"{effect:?}\"{bounds} }},\n", json!(key))
}

//! The QMP commands for run control and devices.

use super::{Command, Empty};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Declares commands as `"name" => Type { arguments } -> Reply;`.
macro_rules! commands {
    ($($name:literal => $type:ident { $($(#[$meta:meta])* $field:ident: $kind:ty),* } -> $reply:ty;)+) => {$(
        #[doc = concat!("The command `", $name, "`.")]
        #[derive(Debug, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub struct $type { $($(#[$meta])* pub $field: $kind),* }

        impl Command for $type {
            const NAME: &'static str = $name;
            type Reply = $reply;
        }
    )+};
}
pub(super) use commands;

commands! {
    "qmp_capabilities" => Capabilities {} -> Empty;
    "getfd" => GetFd { fdname: String } -> Empty;
    "stop" => Stop {} -> Empty;
    "cont" => Cont {} -> Empty;
    "quit" => Quit {} -> Empty;
    "system_powerdown" => PressPowerButton {} -> Empty;
    "query-status" => QueryStatus {} -> Status;
    "query-cpus-fast" => QueryCpus {} -> Vec<Cpu>;
    "add_client" => AddClient { protocol: &'static str, fdname: String, skipauth: bool } -> Empty;
    "set_password" => SetPassword { protocol: &'static str, password: String } -> Empty;
    "qom-set" => QomSet { path: &'static str, property: &'static str, value: u64 } -> Empty;
    "qom-get" => QomGet { path: &'static str, property: &'static str } -> Value;
    "human-monitor-command" => MonitorCommand { command_line: String } -> String;
    "device_add" => DeviceAdd { #[serde(flatten)] options: Value } -> Empty;
    "device_del" => DeviceDel { id: String } -> Empty;
    "netdev_add" => NetdevAdd { #[serde(flatten)] options: Value } -> Empty;
    "netdev_del" => NetdevDel { id: String } -> Empty;
    "blockdev-add" => BlockdevAdd { #[serde(flatten)] options: Value } -> Empty;
    "blockdev-del" => BlockdevDel { node_name: String } -> Empty;
    "blockdev-reopen" => BlockdevReopen { options: [Value; 1] } -> Empty;
    "block_resize" => BlockResize { node_name: String, size: u64 } -> Empty;
    "blockdev-open-tray" => OpenTray { id: String, force: bool } -> Empty;
    "blockdev-close-tray" => CloseTray { id: String } -> Empty;
    "blockdev-remove-medium" => RemoveMedium { id: String } -> Empty;
    "blockdev-insert-medium" => InsertMedium { id: String, node_name: String } -> Empty;
}

/// QEMU's run state, such as `running` or `internal-error`.
#[derive(Debug, Deserialize)]
pub struct Status {
    pub status: String,
}

/// A vCPU.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Cpu {
    pub thread_id: u32,
}

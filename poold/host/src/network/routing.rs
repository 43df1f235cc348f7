//! Manages IP forwarding, which NAT needs and which Linux enables for all interfaces at once. All calls block.
//!
//! If forwarding was off, the daemon takes ownership of it. The pool's nftables table then restricts forwarding to the
//! pool's links, and the daemon disables forwarding after the last NAT network is deleted. A file in the data directory
//! records the ownership across daemon restarts. A reboot ends it, since that resets the sysctl.
//!
//! Release 0.2 wrote no such file. If its nftables table is found, the daemon takes ownership of forwarding, unless the
//! host's configuration or another program's NAT rules show that the host is meant to route.

use super::ruleset::Ruleset;
use poold_core::identity::write_private;
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// The IP forwarding sysctl of this network namespace.
pub const SWITCH: &str = "/proc/sys/net/ipv4/ip_forward";

/// File in the data directory that records that poold enabled IP forwarding.
const RECORD: &str = "ip-forward";

/// The directories of sysctl.d(5). A file overrides those of the same name in earlier directories.
const SYSCTL_FOLDERS: [&str; 4] =
    ["usr/lib/sysctl.d", "usr/local/lib/sysctl.d", "run/sysctl.d", "etc/sysctl.d"];

/// Sysctl configuration files that are applied after the sysctl.d directories.
const SYSCTL_FILES: [&str; 2] = ["etc/sysctl.conf", "etc/ufw/sysctl.conf"];

#[derive(Debug, Clone, Copy)]
struct Claim {
    /// Whether the sysctl configuration files already enabled IP forwarding when the daemon found it off and turned it
    /// on. The daemon stays responsible for the setting unless those files start enabling it later.
    was_configured: bool,
    is_recorded: bool,
}

/// Tracks whether the daemon has enabled IP forwarding, and so must restrict it and later disable it.
pub struct Routing {
    record: PathBuf,
    /// Root of the file system from which the sysctl configuration is read.
    root: PathBuf,
    boot_id: String,
    claim: Option<Claim>,
}

/// Returns whether IP forwarding is enabled.
pub fn is_on() -> bool {
    fs::read_to_string(SWITCH).is_ok_and(|value| value.trim() != "0")
}

impl Routing {
    /// Loads the IP forwarding record. If an earlier daemon enabled forwarding since the machine booted, this daemon
    /// becomes responsible for disabling it.
    pub fn new(data_dir: &Path, root: &Path, boot_id: &str) -> Self {
        let record = data_dir.join(RECORD);
        let text = fs::read_to_string(&record).unwrap_or_default();
        let recorded = text.trim_end().rsplit_once(' ').filter(|(boot, _)| *boot == boot_id);
        let claim = recorded.map(|(_, flag)| Claim { was_configured: flag == "true", is_recorded: true });
        Self { record, root: root.to_owned(), boot_id: boot_id.to_owned(), claim }
    }

    /// Returns whether IP forwarding is enabled only for the pool's sake, so that the daemon is responsible for the
    /// setting.
    pub fn is_claimed(&self) -> bool {
        self.claim.is_some()
    }

    /// Updates the record of whether IP forwarding is enabled only because the pool needs it. Must be called before the
    /// pool's nftables table is replaced.
    pub fn review(&mut self, is_needed: bool, ruleset: &Ruleset, table: &str) {
        if !is_on() {
            self.forget();
        }
        let is_configured = || is_configured(&self.root);
        if let Some(claim) = self.claim {
            if !claim.was_configured && is_configured() {
                tracing::info!(
                    "the sysctl configuration now enables IP forwarding; forwarding is no longer limited to the pool's links"
                );
                self.forget();
            }
        } else if is_on() {
            let is_of_0_2 = ruleset.has_chain(table, "postrouting") && !ruleset.has_chain(table, "forward");
            if is_of_0_2 && !is_configured() && !ruleset.has_foreign_source_nat() {
                tracing::warn!(
                    "IP forwarding is now limited to the pool's links; if this host must route other traffic, set \
                     net.ipv4.ip_forward=1 in /etc/sysctl.d"
                );
                self.claim = Some(Claim { was_configured: false, is_recorded: false });
            }
        } else if is_needed {
            self.claim = Some(Claim { was_configured: is_configured(), is_recorded: false });
        }
        if is_on() {
            self.record();
        }
    }

    /// Records on disk that the pool is the one enabling IP forwarding, and then enables it.
    ///
    /// # Errors
    /// Fails if the sysctl can't be written.
    pub fn switch_on(&mut self) -> io::Result<()> {
        self.record();
        fs::write(SWITCH, "1")
    }

    fn record(&mut self) {
        if let Some(claim) = self.claim.as_mut().filter(|claim| !claim.is_recorded) {
            let text = format!("{} {}\n", self.boot_id, claim.was_configured);
            // Only log a failure to write the IP forwarding record, so that a full disk doesn't break the guests'
            // network. The write is retried later.
            match write_private(&self.record, text.as_bytes()) {
                Ok(()) => claim.is_recorded = true,
                Err(error) => {
                    tracing::warn!(%error, file = %self.record.display(), "can't write the IP forwarding record")
                }
            }
        }
    }

    /// Disables IP forwarding if it was enabled only for the pool's sake.
    ///
    /// # Errors
    /// Fails if the sysctl can't be written; the daemon then stays responsible for disabling forwarding.
    pub fn switch_off(&mut self) -> io::Result<()> {
        if self.is_claimed() {
            fs::write(SWITCH, "0")?;
            self.forget();
        }
        Ok(())
    }

    /// Gives up the daemon's responsibility for disabling IP forwarding, without changing the sysctl.
    pub fn forget(&mut self) {
        if self.claim.take().is_some_and(|claim| claim.is_recorded)
            && let Err(error) = fs::remove_file(&self.record)
        {
            tracing::warn!(%error, file = %self.record.display(), "can't remove the IP forwarding record");
        }
    }
}

/// Returns whether the host's sysctl configuration enables forwarding at boot.
fn is_configured(root: &Path) -> bool {
    let entries = SYSCTL_FOLDERS.iter().filter_map(|folder| fs::read_dir(root.join(folder)).ok());
    let by_name: BTreeMap<_, _> = entries.flatten().flatten().map(|it| (it.file_name(), it.path())).collect();
    let files = by_name.into_values().filter(|path| path.extension().is_some_and(|it| it == "conf"));
    let mut is_enabled = false;
    for file in files.chain(SYSCTL_FILES.map(|file| root.join(file))) {
        let text = fs::read_to_string(file).unwrap_or_default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let key = key.trim().trim_start_matches('-').replace('/', ".");
            if key == "net.ipv4.ip_forward" || key == "net.ipv4.conf.all.forwarding" {
                is_enabled = value.trim() != "0";
            }
        }
    }
    is_enabled
}

/// Returns whether a bridge name belongs to Docker, Podman, libvirt, LXC, LXD or Incus. If such a program starts after
/// the daemon, it finds forwarding enabled and relies on it.
pub fn is_managed_bridge(name: &str) -> bool {
    const PREFIXES: [&str; 7] = ["docker", "podman", "cni", "virbr", "lxcbr", "lxdbr", "incusbr"];
    let is_docker_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix("br-").is_some_and(is_docker_id)
}

//! Formats volumes for tables and messages.

use crate::{
    cells::{bytes, timestamp, words},
    commands::labels,
    output::Object,
};
use proto::{VolumeId, v1};

impl Object for v1::Volume {
    const KIND: &'static str = "Volume";
    const COLUMNS: &'static [&'static str] = &["NAME", "SIZE", "USED", "HEALTH", "OWNER", "REPLICAS"];
    const WIDE: &'static [&'static str] = &[
        "ID",
        "EPOCH",
        "ISR VERSION",
        "NBD",
        "ON DISK",
        "SCRUBBED",
        "PROBLEM",
        "PENDING",
        "CREATED",
        "DAMAGE",
        "HELD FOR BACKUPS",
        "LABELS",
        "PROTECTED",
        "DESCRIPTION",
    ];
    const WHEN_SET: &'static [&'static str] = &["LABELS"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let replicas: Vec<String> = self.replicas.iter().map(replica).collect();
        let row = vec![
            self.name.clone(),
            bytes(self.size_bytes),
            self.used_bytes.map(bytes).unwrap_or_default(),
            health(self),
            owner(self),
            words(&replicas),
            VolumeId(self.id).to_string(),
            self.epoch.to_string(),
            self.isr_version.to_string(),
            nbd_uri(self).to_owned(),
            self.physical_bytes.map(bytes).unwrap_or_default(),
            self.last_scrub.as_ref().map(|scrub| timestamp(scrub.ended_ms)).unwrap_or_default(),
            self.problem.clone(),
            self.pending.clone(),
            timestamp(self.created_ms),
            self.damage.as_ref().map(|damage| damage.summary.clone()).unwrap_or_default(),
            self.backup_held_bytes.map(bytes).unwrap_or_default(),
        ];
        labels::with_cells(row, (&self.labels, self.protected, &self.description))
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let io = self.io.unwrap_or_default();
        let means =
            [("read", io.read_latency_us), ("write", io.write_latency_us), ("flush", io.flush_latency_us)];
        let latencies = means
            .iter()
            .filter_map(|(request, us)| Some(format!("{request} {:.2} ms", (*us)? as f64 / 1000.0)));
        let rows = [
            ("LATENCY", Vec::from_iter(latencies).join(", ")),
            (
                "IOPS LIMIT",
                Some(self.operations_per_s_max)
                    .filter(|max| *max > 0)
                    .map(|max| max.to_string())
                    .unwrap_or_default(),
            ),
            (
                "BANDWIDTH LIMIT",
                Some(self.bytes_per_s_max)
                    .filter(|max| *max > 0)
                    .map(|max| bytes(max) + "/s")
                    .unwrap_or_default(),
            ),
        ];
        rows.into_iter().filter(|(_, value)| !value.is_empty()).collect()
    }
}

/// Formats a volume's health, adding `damaged` if it has damaged blocks as well as missing replicas.
fn health(volume: &v1::Volume) -> String {
    match &volume.damage {
        Some(_) if volume.health != "damaged" => format!("{},damaged", volume.health),
        _ => volume.health.clone(),
    }
}

/// Returns the text that `poolctl` shows as a volume's owner: whatever has it open, or else the VM or snapshot that it
/// belongs to.
fn owner(volume: &v1::Volume) -> String {
    match (volume.owner.as_str(), volume.vm_state.as_str()) {
        ("", "") => volume.attached_to.clone(),
        ("", state) => format!("{} ({state})", volume.attached_to),
        (owner, _) => owner.to_owned(),
    }
}

/// Formats a volume's name together with its problem.
pub fn name_with_problem(volume: &v1::Volume) -> String {
    match (volume.problem.as_str(), &volume.damage) {
        ("", None) => volume.name.clone(),
        ("", Some(damage)) => format!("{} ({})", volume.name, damage.summary),
        (problem, _) => format!("{} ({}: {problem})", volume.name, volume.health),
    }
}

/// Returns a warning if a volume is larger than the pool's disks can hold.
pub fn too_large(volume: &v1::Volume) -> Option<String> {
    let why = Some(volume.outgrows.as_str()).filter(|why| !why.is_empty())?;
    Some(format!("warning: volume {}: {why}; add larger disks before it is full", volume.name))
}

/// Describes the data on hosts that belongs to no known volume, or returns `None` if there is none.
pub fn unclaimed(data: &[v1::UnclaimedData]) -> Option<String> {
    let place = |data: &v1::UnclaimedData| {
        format!("{} at {} ({})", VolumeId(data.volume_id), data.host, bytes(data.used_bytes))
    };
    let places: Vec<String> = data.iter().map(place).collect();
    let places = places.join(", ");
    (!data.is_empty()).then(|| {
        format!("hosts are keeping data that the pool has no record of since its recovery: {places}; see `poolctl volume \
         lost-found list`")
    })
}

/// Describes a volume's IOPS and bandwidth limits in one sentence.
pub fn limits(volume: &v1::Volume) -> String {
    let operations = match volume.operations_per_s_max {
        0 => "no IOPS limit".to_owned(),
        limit => format!("at most {limit} operations per second"),
    };
    let amount = match volume.bytes_per_s_max {
        0 => "no bandwidth limit".to_owned(),
        limit => format!("at most {} per second", bytes(limit)),
    };
    format!("volume {}: {operations}, {amount}", volume.name)
}

/// Describes the result of a volume's last scrub in one sentence.
pub fn scrubbed(volume: &v1::Volume) -> String {
    match &volume.last_scrub {
        Some(v1::VolumeScrub { checked, damaged: 0, .. }) => {
            format!("volume {}: {checked} blocks verified, none damaged", volume.name)
        }
        Some(v1::VolumeScrub { checked, damaged, repaired, .. }) => format!(
            "volume {}: {checked} blocks verified, {damaged} damaged, {repaired} repaired",
            volume.name
        ),
        None => format!("volume {} has never been scrubbed", volume.name),
    }
}

/// Returns a volume's NBD URI, or an empty string if it is not served.
pub fn nbd_uri(volume: &v1::Volume) -> &str {
    volume.nbd.as_ref().map_or("", |nbd| nbd.uri.as_str())
}

/// Formats a replica as `h1:in-sync`, with the progress of a resync if one is running.
fn replica(replica: &v1::Replica) -> String {
    if !replica.obstacle.is_empty() {
        return format!("{}:{}(stuck)", replica.host, replica.state);
    }
    let share = replica.sync.as_ref().map(|sync| match sync.permille {
        Some(permille) => format!("({}%)", f64::from(permille) / 10.0),
        None => format!("({})", bytes(sync.copied_bytes)),
    });
    format!("{}:{}{}", replica.host, replica.state, share.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_outgrows_its_disks_is_told_as_a_warning() {
        let volume = v1::Volume { name: "data".into(), ..Default::default() };
        assert_eq!(too_large(&volume), None);
        let outgrows = "it can never hold 9 TiB".to_owned();
        let told = too_large(&v1::Volume { outgrows, ..volume }).unwrap();
        assert!(told.starts_with("warning: volume data: it can never hold 9 TiB; "), "{told}");
    }

    #[test]
    fn a_scrub_is_told_with_what_it_repaired() {
        let scrub = v1::VolumeScrub { checked: 9, damaged: 2, repaired: 1, ..Default::default() };
        let volume = v1::Volume { name: "data".into(), last_scrub: Some(scrub), ..Default::default() };
        assert_eq!(scrubbed(&volume), "volume data: 9 blocks verified, 2 damaged, 1 repaired");
    }
}

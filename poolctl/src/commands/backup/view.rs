//! Formats backups and repositories. Their texts come from the target or the guest, so they are escaped.

use crate::{
    cells::{bytes, printable, timestamp, words},
    output::Object,
};
use proto::v1::{Backup, BackupDisk, BackupRepository, UnprotectedObject};

/// Names a backup in a sentence.
pub fn title(backup: &Backup) -> String {
    let vm =
        if backup.vm.is_empty() { String::new() } else { format!(" (with vm {})", printable(&backup.vm)) };
    format!("backup {}@{} of {}{vm}", printable(&backup.name), backup.id, timestamp(backup.created_ms))
}

/// Returns the SOURCE that selects exactly this repository, even after its VM's name has been reused.
fn source(content: &str, path: &str) -> String {
    if content == "pool" { "pool/".to_owned() } else { printable(path) }
}

impl Object for BackupRepository {
    const KIND: &'static str = "BackupRepository";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "CONTENT", "TARGET", "BACKUPS", "LAST", "STORED", "PROBLEM"];
    const WIDE: &'static [&'static str] = &["PATH", "VERIFIED", "TESTED"];

    fn name(&self) -> String {
        source(&self.content, &self.path)
    }

    fn cells(&self) -> Vec<String> {
        let problems = [&self.damage, &self.problem].into_iter().filter(|text| !text.is_empty());
        vec![
            if self.content == "pool" { self.name() } else { printable(&self.name) },
            format!(
                "{}{}",
                self.content,
                if self.deleted {
                    ",orphaned,deleted"
                } else if self.orphaned {
                    ",orphaned"
                } else {
                    ""
                }
            ),
            self.target.clone(),
            self.backups.to_string(),
            timestamp(self.last_ms),
            bytes(self.stored_bytes),
            problems.map(|text| printable(text)).collect::<Vec<_>>().join("; "),
            printable(&self.path),
            timestamp(self.verified_ms),
            timestamp(self.tested_ms),
        ]
    }
}

impl Object for Backup {
    const KIND: &'static str = "Backup";
    const COLUMNS: &'static [&'static str] =
        &["ID", "TIME", "TARGET", "FROZEN", "SIZE", "READ", "ADDED", "KEPT", "PROBLEM"];
    const WIDE: &'static [&'static str] =
        &["SOURCE", "REPOSITORY", "PLAN", "DISKS", "NETWORKS", "NOT FROZEN"];

    fn name(&self) -> String {
        format!("{}@{}", source(&self.content, &self.repository), self.id)
    }

    fn cells(&self) -> Vec<String> {
        let disk = |disk: &BackupDisk| format!("{} {} {}", disk.folder, disk.volume, bytes(disk.size_bytes));
        let cells = [
            self.id.clone(),
            timestamp(self.created_ms),
            self.target.clone(),
            if self.frozen { "yes" } else { "no" }.to_owned(),
            bytes(self.disks.iter().map(|disk| disk.size_bytes).fold(0, u64::saturating_add)),
            bytes(self.read_bytes),
            bytes(self.added_bytes),
            if self.kept.is_empty() { "expired".to_owned() } else { words(&self.kept) },
            if self.damaged { "damaged" } else { "" }.to_owned(),
            if self.vm.is_empty() {
                format!("{} {}", self.content, self.name)
            } else {
                format!("volume {} of vm {}", self.name, self.vm)
            },
            self.repository.clone(),
            self.plan.clone(),
            words(&self.disks.iter().map(disk).collect::<Vec<_>>()),
            words(&self.networks),
            self.not_frozen.clone(),
        ];
        cells.iter().map(|cell| printable(cell)).collect()
    }
}

impl Object for UnprotectedObject {
    const KIND: &'static str = "UnprotectedObject";
    const COLUMNS: &'static [&'static str] = &["NAME", "CONTENT", "LAST BACKUP", "PROBLEM"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        format!("{}/{}", self.content, self.name)
    }

    fn cells(&self) -> Vec<String> {
        let problem = if self.lost { "its data is lost" } else { "no active plan backs it up" };
        vec![self.name.clone(), self.content.clone(), timestamp(self.last_ms), problem.to_owned()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::shape;
    use proto::v1::{BackupFile, BackupPlan, BackupTarget};

    #[test]
    fn every_column_has_a_cell() {
        let name = || "a".to_owned();
        assert_eq!(shape(&Backup { id: name(), ..Default::default() })["id"], "a");
        assert_eq!(shape(&BackupRepository { path: name(), ..Default::default() })["path"], "a");
        assert_eq!(shape(&BackupFile { path: name(), ..Default::default() })["path"], "a");
        assert_eq!(shape(&BackupPlan { name: name(), ..Default::default() })["name"], "a");
        assert_eq!(shape(&BackupTarget { name: name(), ..Default::default() })["name"], "a");
    }

    #[test]
    fn terminal_escapes_stay_text() {
        let text = || "Bob's Menü\u{1b}[2J\n\u{202e}".to_owned();
        let file = BackupFile { path: text(), detail: text(), problem: text(), ..Default::default() };
        assert_eq!(file.name(), r"Bob's Menü\u{1b}[2J\n\u{202e}");
        let backup = Backup { name: text(), not_frozen: text(), ..Default::default() };
        assert!(![file.cells(), backup.cells()].concat().concat().contains(char::is_control));
    }
}

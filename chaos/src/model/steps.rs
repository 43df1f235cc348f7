//! The operations of the model-checked workload.

use rand::RngExt;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use std::fs;
use std::path::Path;
use tests::wait::wait_for;

use super::content::{SECTOR_BYTES, bytes};
use super::{HEALED_DEADLINE, Model, OtherLoad, Volume};
use crate::nbd::Export;
use crate::observation::{ModelEvent, Run};
use crate::workload::PREFIX;

/// Number of sectors in a 4 KiB block and in a MiB.
const BLOCK: usize = 8;
const MIB: usize = 2048;

/// Maximum number of snapshots per volume.
const SNAPSHOTS_MAX: usize = 4;

/// The pool's default number of replicas.
const REPLICAS_DEFAULT: u64 = 3;

#[derive(Debug, Clone, Copy)]
enum Step {
    Create,
    Write,
    Snapshot,
    DeleteSnapshot,
    Clone,
    Revert,
    Resize,
    Increment,
    SetReplicas,
    Scrub,
    Delete,
    Read,
    Maintenance,
}

/// The operations with their relative frequencies.
const STEPS: [(Step, u32); 13] = [
    (Step::Create, 5),
    (Step::Write, 20),
    (Step::Snapshot, 12),
    (Step::DeleteSnapshot, 4),
    (Step::Clone, 8),
    (Step::Revert, 5),
    (Step::Resize, 2),
    (Step::Increment, 4),
    (Step::SetReplicas, 5),
    (Step::Scrub, 1),
    (Step::Delete, 6),
    (Step::Read, 18),
    (Step::Maintenance, 3),
];

impl Model<'_> {
    /// Performs one random operation of the model workload, such as a volume write, clone or read.
    pub fn step(&mut self) {
        let Ok(&(step, _)) = STEPS.choose_weighted(&mut self.random, |(_, weight)| *weight) else { return };
        let usable =
            self.volumes.iter().filter(|(_, volume)| !volume.is_retired).map(|(name, _)| name.clone());
        let Some(name) = usable.choose(&mut self.random) else { return self.create() };
        if !self.unserve(&name) {
            return;
        }
        let snapshots = self.volumes[&name].snapshots.clone();
        let snapshot = snapshots.choose(&mut self.random);
        let most = if self.company == OtherLoad::Alone { 10 } else { 4 };
        let is_crowded = self.volumes.len() >= most;
        match (step, snapshot) {
            (Step::Create | Step::Clone | Step::Increment, _) if is_crowded => self.delete_one(&name),
            (Step::Create, _) => self.create(),
            (Step::Write, _) => self.write(&name),
            (Step::Clone, Some(snapshot)) => self.clone_snapshot(&name, snapshot),
            (Step::Revert, Some((snapshot, _))) => self.revert(&name, snapshot),
            (Step::Increment, _) if snapshots.len() > 1 => self.import_increment(&name, &snapshots),
            (Step::DeleteSnapshot, Some((snapshot, _))) => self.delete_snapshot(&name, snapshot),
            (Step::Snapshot, Some((snapshot, _))) if snapshots.len() >= SNAPSHOTS_MAX => {
                self.delete_snapshot(&name, snapshot);
            }
            (Step::Snapshot | Step::Clone | Step::Revert | Step::Increment | Step::DeleteSnapshot, _) => {
                self.snapshot(&name);
            }
            (Step::Resize, _) => self.resize(&name),
            (Step::SetReplicas, _) => self.set_replicas(&name),
            (Step::Scrub, _) => _ = self.run(&["volume", "scrub", &name]),
            (Step::Delete, _) => self.delete_one(&name),
            (Step::Maintenance, _) if self.company == OtherLoad::Alone => self.maintain(),
            (Step::Read | Step::Maintenance, snapshot) => {
                let snapshot = snapshot.filter(|_| self.random.random_bool(0.5));
                self.read(&name, snapshot.map(|(name, _)| name.as_str()));
                self.record_tasks();
            }
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Picks a name for a new volume, often that of a deleted one, to check that old data doesn't reappear.
    fn new_name(&mut self) -> String {
        let used = self.random.random_bool(0.7).then(|| self.free_names.pop()).flatten();
        used.unwrap_or_else(|| format!("{PREFIX}model{:07}", self.next_serial()))
    }

    fn some_replicas(&mut self) -> u64 {
        let fewest = if self.company == OtherLoad::Alone { 1 } else { 2 };
        self.random.random_range(fewest..=REPLICAS_DEFAULT)
    }

    /// Runs a command that creates a volume, with either a random or the default number of replicas.
    fn make_with_replicas(&mut self, name: &str, sectors: usize, arguments: &[&str]) {
        let replicas = self.random.random_bool(0.5).then(|| self.some_replicas());
        let option = replicas.map(|replicas| format!("--replicas={replicas}"));
        let arguments: Vec<&str> = arguments.iter().copied().chain(option.as_deref()).collect();
        let hosts = self.pool.hosts().len() as u64;
        self.make(name, sectors, replicas.or(Some(REPLICAS_DEFAULT.min(hosts))), &arguments);
    }

    fn make(&mut self, name: &str, sectors: usize, replicas: Option<u64>, arguments: &[&str]) {
        *self.volume(name) = Volume { sectors, replicas, ..Volume::default() };
        self.volume(name).is_retired = !self.change(name, arguments);
    }

    /// Creates a volume of random size, either empty or by importing data, and records it in the model.
    fn create(&mut self) {
        let name = self.new_name();
        let sectors = self.random.random_range(1..=3) * MIB + self.random.random_range(0..2) * 127 * BLOCK;
        self.record(ModelEvent::Created { volume: name.clone(), sectors });
        if self.random.random_bool(0.5) {
            return self.make_with_replicas(
                &name,
                sectors,
                &["volume", "create", &name, "--size", &size(sectors)],
            );
        }
        let (file, run) = (self.file("import.raw"), Run { sectors: sectors / 2, stamp: self.next_serial() });
        let mut content = bytes(0, run);
        content.resize(sectors * SECTOR_BYTES, 0);
        if fs::write(&file, content).is_ok() {
            self.record(ModelEvent::Wrote { volume: name.clone(), first: 0, run, is_sure: true });
            self.make_with_replicas(&name, sectors, &["volume", "import", &name, &file, "--format", "raw"]);
        }
    }

    /// Writes, zeroes and discards sectors through a random host. The export is sometimes left running, so that faults
    /// hit an open volume.
    fn write(&mut self, name: &str) {
        let host = self.pool.host(self.random.random_range(0..self.pool.hosts().len())).name();
        let socket = self.file(&format!("{}.sock", self.serial));
        self.next_serial();
        self.volume(name).is_served = true;
        if !self.change(name, &["volume", "nbd", name, "--host", host, "--listen", &format!("unix:{socket}")])
        {
            return;
        }
        if let Ok(mut export) = Export::open(Path::new(&socket), name) {
            let requests = self.random.random_range(1..=8);
            (0..requests).all(|_| self.request(name, &mut export));
        }
        if self.random.random_bool(0.7) {
            self.unserve(name);
        }
    }

    /// Issues one random write, zero or discard, and returns whether it was acknowledged as durable.
    fn request(&mut self, name: &str, export: &mut Export) -> bool {
        let total = self.volumes[name].sectors;
        let sectors =
            [1, 3, BLOCK, 3 * BLOCK, 137, 130 * BLOCK, MIB].choose(&mut self.random).map_or(1, |it| *it);
        let mut first = self.random.random_range(0..=total - sectors);
        let kind = self.random.random_range(0..6);
        // Discard only whole, aligned blocks, because only those are guaranteed to read as zeros afterwards.
        let is_discard = kind == 0 && sectors.is_multiple_of(BLOCK);
        if is_discard || self.random.random_bool(0.6) {
            first -= first % BLOCK;
        }
        let run = Run { sectors, stamp: if kind < 2 { 0 } else { self.next_serial() } };
        let (offset, len) = ((first * SECTOR_BYTES) as u64, sectors * SECTOR_BYTES);
        let done = match run.stamp {
            0 if is_discard => export.discard(offset, len),
            0 => export.write_zeroes(offset, len),
            _ => export.write(offset, &bytes(first, run)),
        };
        self.record(ModelEvent::Wrote { volume: name.to_owned(), first, run, is_sure: done.is_ok() });
        done.is_ok()
    }

    /// Takes a snapshot. If the request gets no answer, the model never reads that snapshot, since it may be taken at
    /// any later time.
    fn snapshot(&mut self, name: &str) {
        let snapshot = format!("s{:07}", self.next_serial());
        if self.change(name, &["volume", "snapshot", name, &snapshot]) {
            self.record(ModelEvent::Copied { from: name.to_owned(), to: format!("{name}@{snapshot}") });
            let volume = self.volume(name);
            volume.snapshots.push((snapshot, volume.sectors));
        }
    }

    fn delete_snapshot(&mut self, name: &str, snapshot: &str) {
        self.volume(name).snapshots.retain(|(other, _)| other != snapshot);
        self.change(name, &["snapshot", "delete", &format!("{name}@{snapshot}")]);
    }

    fn clone_snapshot(&mut self, origin: &str, (snapshot, sectors): &(String, usize)) {
        let (from, name) = (format!("{origin}@{snapshot}"), self.new_name());
        self.record(ModelEvent::Copied { from: from.clone(), to: name.clone() });
        if self.random.random_bool(0.3) {
            self.make_with_replicas(&name, *sectors, &["volume", "clone", &from, &name, "--full"]);
        } else {
            self.make(&name, *sectors, self.volumes[origin].replicas, &["volume", "clone", &from, &name]);
        }
    }

    fn revert(&mut self, name: &str, snapshot: &str) {
        let snapshot = format!("{name}@{snapshot}");
        let is_sure = self.change(name, &["volume", "revert", &snapshot]);
        self.record(ModelEvent::Reverted { volume: name.to_owned(), snapshot, is_sure });
        self.volume(name).is_retired = !is_sure;
    }

    fn resize(&mut self, name: &str) {
        let sectors =
            self.volumes[name].sectors + [BLOCK, 129 * BLOCK].choose(&mut self.random).unwrap_or(&BLOCK);
        if self.change(name, &["volume", "resize", name, &size(sectors)]) {
            self.record(ModelEvent::Resized { volume: name.to_owned(), sectors });
            self.volume(name).sectors = sectors;
        } else {
            // The resize may or may not have happened, so reads of the volume can't be checked any more. Delete it.
            self.delete(name);
            self.volumes.remove(name);
        }
    }

    /// Exports a snapshot and an increment on top of it, and imports both as a new volume.
    fn import_increment(&mut self, origin: &str, snapshots: &[(String, usize)]) {
        let newer = self.random.random_range(1..snapshots.len());
        let ((older, _), (newer, sectors)) =
            (&snapshots[self.random.random_range(0..newer)], &snapshots[newer]);
        let base = self.file(if self.serial.is_multiple_of(2) { "base.raw" } else { "base.qcow2" });
        let increment = self.file("increment.qcow2");
        let export = ["volume", "export", origin, "--snapshot"];
        if self.run(&[&export[..], &[older, &base]].concat())
            && self.run(&[&export[..], &[newer, "--since", older, "--backing", &base, &increment]].concat())
        {
            let name = self.new_name();
            self.record(ModelEvent::Copied { from: format!("{origin}@{newer}"), to: name.clone() });
            self.make_with_replicas(&name, *sectors, &["volume", "import", &name, &increment]);
            self.read(&name, None);
        }
    }

    fn set_replicas(&mut self, name: &str) {
        let replicas = self.some_replicas();
        let is_done = self.change(name, &["volume", "set", name, "--replicas", &replicas.to_string()]);
        // After any unanswered call, the model treats the replica count as unknown for good, since that call may take
        // effect after later ones.
        let volume = self.volume(name);
        volume.replicas = volume.replicas.filter(|_| is_done).map(|_| replicas);
    }

    /// Reads back and then deletes one volume: a random retired one if there is any, otherwise `name`.
    fn delete_one(&mut self, name: &str) {
        let retired = self.volumes.iter().filter(|(_, volume)| volume.is_retired).choose(&mut self.random);
        let name = retired.map_or(name, |(name, _)| name).to_owned();
        self.read(&name, None);
        self.delete(&name);
    }

    /// Drains a random host or its disk, creates a volume while it is out of service, and then returns it to service.
    fn maintain(&mut self) {
        let host = self.pool.host(self.random.random_range(0..self.pool.hosts().len())).name();
        let (kind, begin, end) = if self.random.random_bool(0.5) {
            ("host", "drain", "restore")
        } else {
            ("disk", "remove", "use")
        };
        self.run(&[kind, begin, host]);
        self.record_tasks();
        self.create();
        // Retry until the host or disk is back in service. Two must never be out at once, because the default replica
        // count depends on the disks in service.
        wait_for(HEALED_DEADLINE, "the maintenance ends", || Ok(self.run(&[kind, end, host]))).ok();
    }
}

fn size(sectors: usize) -> String {
    format!("{}KiB", sectors * SECTOR_BYTES / 1024)
}

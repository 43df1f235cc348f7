//! A random workload of backups, retention, restores, `apply` and Kubernetes attachments, on a target that throttles.
//!
//! Its rule: data that the user has not deleted by name or by policy can be reached under the name that the user knows.
//! The guests stay stopped, and each volume holds one stamp. A command is repeated until it succeeds, so the model always
//! knows the result.

use super::{HEALED_DEADLINE, NOT_FOUND, content};
use crate::nbd::Export;
use crate::observation::{ModelEvent, Recorder, Run, Seen};
use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::Value;
use std::{collections::BTreeMap, fs};
use tests::{
    Pool,
    containers::Image,
    throttle::Throttle,
    wait::{wait_for, wait_until},
};

/// Each guest with its volumes. The nodes come first.
const GUESTS: [(&str, &[&str]); 3] =
    [("n1", &["n1-disk0", "sql"]), ("n2", &["n2-disk0"]), ("app", &["state"])];
const CLAIM: &str = "csi-0123456789abcdef";
const SECTORS: usize = 2048;
const FILES: &str = "\
- {kind: Vm, name: n1, vcpus: 1, memory: 64MiB, disk_size: 1MiB, disks: [sql]}
- {kind: Vm, name: n2, vcpus: 1, memory: 64MiB, disk_size: 1MiB, disks: []}
- {kind: Vm, name: app, container: {image: 'busybox:test', mounts: ['state:/data']}}
- {kind: Volume, name: sql, size: 1MiB}
- {kind: Volume, name: state, size: 1MiB}
";
const LOGS: &str = "- {kind: Volume, name: logs, size: 1MiB}";

/// The user's data at one time.
#[derive(Clone, Default)]
struct Data {
    stamps: BTreeMap<&'static str, u64>,
    /// The node that has the claim.
    node: Option<&'static str>,
}

pub(crate) struct Estate<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    throttle: Throttle,
    random: StdRng,
    live: Data,
    /// The data at the plan's last run.
    saved: Data,
    /// The ID of a manual backup of `n1`, and the stamp of `sql` in it.
    manual: (String, u64),
}

impl<'a> Estate<'a> {
    pub(crate) fn new(pool: &'a Pool, recorder: &'a Recorder, throttle: Throttle, seed: u64) -> Result<Self> {
        let (live, saved, manual) = Default::default();
        let mut estate =
            Self { pool, recorder, throttle, random: StdRng::seed_from_u64(seed), live, saved, manual };
        let dir = pool.dir().display();
        fs::create_dir(pool.dir().join("far"))?;
        estate.run(&format!("backup target add far --folder {dir}/far --key-out {dir}/far.key"))?;
        estate.run(&format!("container import {}", Image::Busybox.docker_archive()?.display()))?;
        estate.apply_text(&[FILES, LOGS].concat())?;
        estate.run(&format!("volume create {CLAIM} --size 1MiB --label csi.poold/volume={CLAIM}"))?;
        estate.run("backup plan create all --target offsite --everything --every 7d --keep last=1 --copy-to far --copy-keep last=2")?;
        GUESTS
            .iter()
            .flat_map(|it| it.1)
            .chain(&[CLAIM, "logs"])
            .try_for_each(|volume| estate.write(volume))?;
        estate.run("backup run n1 --target offsite")?;
        estate.manual = (estate.names("backup list n1")?.concat(), estate.live.stamps["sql"]);
        estate.back_up()?;
        Ok(estate)
    }

    /// Takes each kind of step once, in random order.
    pub(crate) fn round(&mut self) -> Result<()> {
        let mut steps = [
            Self::back_up,
            Self::replace,
            Self::delete_and_restore,
            Self::move_claim,
            Self::prune_by_mistake,
            Self::throttle,
        ];
        steps.shuffle(&mut self.random);
        for step in steps {
            for volume in self.live.stamps.clone().into_keys() {
                if self.random.random_bool(0.4) {
                    self.write(volume)?;
                }
            }
            step(self)?;
            self.apply()?;
            self.check_live()?;
        }
        self.check_backups()
    }

    /// Removes what the end of a campaign does not expect.
    pub(crate) fn finish(&self) -> Result<()> {
        self.run_unless("backup plan delete all", NOT_FOUND)?;
        for target in ["offsite", "far"] {
            self.run_unless(&format!("backup target remove {target} --yes"), NOT_FOUND)?;
        }
        for (list, delete) in [
            ("vm list", "vm delete"),
            ("template list", "template delete"),
            ("volume trash list", "volume trash purge"),
        ] {
            self.names(list)?
                .iter()
                .try_for_each(|name| self.run_unless(&format!("{delete} {name}"), NOT_FOUND).map(drop))?;
        }
        self.names("volume list")?
            .iter()
            .try_for_each(|name| self.run_unless(&format!("volume delete {name}"), NOT_FOUND).map(drop))
    }

    fn back_up(&mut self) -> Result<()> {
        self.run("backup plan run all")?;
        self.saved = self.live.clone();
        self.wait_idle()?;
        self.run("backup prune n1").map(drop)
    }

    fn replace(&mut self) -> Result<()> {
        let (guest, volumes) = GUESTS[self.random.random_range(0..GUESTS.len())];
        self.run(&format!("backup restore vm/{guest}@latest --replace"))?;
        self.apply()?;
        let has_claim = [self.saved.node, self.live.node] == [Some(guest); 2];
        for volume in volumes.iter().chain(has_claim.then_some(&CLAIM)) {
            self.check(volume, self.saved.stamps[volume])?;
            self.check(&format!("{volume}-old"), self.live.stamps[volume])?;
            self.live.stamps.insert(volume, self.saved.stamps[volume]);
        }
        for kind in ["vm", "volume"] {
            for name in self.names(&format!("{kind} list"))?.iter().filter(|name| name.contains("-old")) {
                self.run_unless(&format!("{kind} delete {name}"), NOT_FOUND)?;
            }
        }
        Ok(())
    }

    fn delete_and_restore(&mut self) -> Result<()> {
        let (guest, volumes) = GUESTS[self.random.random_range(0..GUESTS.len())];
        self.run_unless(&format!("vm delete {guest} --disks --yes"), NOT_FOUND)?;
        self.live.node.take_if(|node| *node == guest);
        for volume in volumes {
            self.run_unless(&format!("volume delete {volume}"), NOT_FOUND)?;
            self.live.stamps.insert(volume, self.saved.stamps[volume]);
        }
        self.create("vm", guest, &format!("backup restore vm/{guest}@latest"))
    }

    /// Detaches and attaches the claim with the calls that the Kubernetes driver makes.
    fn move_claim(&mut self) -> Result<()> {
        let next = [None, Some("n1"), Some("n2")][self.random.random_range(0..3)];
        for (node, change) in [(std::mem::replace(&mut self.live.node, next), "remove"), (next, "add")] {
            let Some(node) = node else { continue };
            wait_for(HEALED_DEADLINE, "the claim has moved", || {
                self.attempt(&format!("vm set {node} --{change}-disk {CLAIM}"))?;
                Ok(self.disks(node)?.contains(&CLAIM.into()) == (change == "add"))
            })?;
        }
        Ok(())
    }

    fn prune_by_mistake(&mut self) -> Result<()> {
        self.apply_text(FILES)?;
        self.create("volume", "logs", "volume trash restore logs")
    }

    /// The commands may fail, but must not harm the backups.
    fn throttle(&mut self) -> Result<()> {
        self.wait_idle()?;
        self.throttle.begin("/snapshots/", 0);
        self.attempt("backup delete n1@missing --target offsite --yes --async")?;
        self.throttle.begin("/data/", 0);
        self.attempt("--timeout 20s backup verify n1 --target offsite --all")?;
        self.throttle.end();
        self.wait_idle()
    }

    fn apply(&mut self) -> Result<()> {
        let omitted = if self.random.random() { "disk_size: 1MiB," } else { "" };
        self.apply_text(&[FILES, LOGS].concat().replace(omitted, ""))
    }

    fn apply_text(&self, text: &str) -> Result<()> {
        let file = self.pool.dir().join("estate.yaml");
        fs::write(&file, text)?;
        self.run(&format!("apply --prune --all -f {}", file.display())).map(drop)
    }

    fn write(&mut self, volume: &'static str) -> Result<()> {
        let stamp = self.random.random_range(1..u32::MAX.into());
        wait_for(HEALED_DEADLINE, &format!("{volume} is written"), || {
            self.run(&format!("volume nbd {volume} --stop"))?;
            let host = self.pool.host(self.random.random_range(0..self.pool.hosts().len())).name();
            let socket = self.pool.dir().join(format!("{}.sock", self.random.random::<u32>()));
            self.attempt(&format!(
                "--timeout 10s volume nbd {volume} --host {host} --listen unix:{}",
                socket.display()
            ))?
            .ok()?;
            Export::open(&socket, volume)?
                .write(0, &content::bytes(0, Run { sectors: SECTORS, stamp }))
                .map(|()| true)
        })?;
        self.live.stamps.insert(volume, stamp);
        self.run(&format!("volume nbd {volume} --stop")).map(drop)
    }

    fn check_live(&self) -> Result<()> {
        for (guest, volumes) in GUESTS {
            let disks = self.disks(guest)?;
            for volume in volumes.iter().chain((self.live.node == Some(guest)).then_some(&CLAIM)) {
                ensure!(disks.contains(&(*volume).into()), "{guest} has lost its disk {volume}");
            }
        }
        self.live.stamps.iter().try_for_each(|(volume, stamp)| self.check(volume, *stamp))
    }

    fn check_backups(&self) -> Result<()> {
        let mut expected = vec![(format!("{} --disk sql", self.manual.0), self.manual.1)];
        for (volume, stamp) in &self.saved.stamps {
            expected.extend(
                ["offsite", "far"]
                    .map(|target| (format!("volume/{volume}@latest --target {target}"), *stamp)),
            );
        }
        for (backup, stamp) in expected {
            self.create("volume", "probe", &format!("backup restore {backup} --name probe"))?;
            self.check("probe", stamp).context(backup)?;
            self.run_unless("volume delete probe", NOT_FOUND)?;
        }
        Ok(())
    }

    fn check(&self, volume: &str, stamp: u64) -> Result<()> {
        let file = self.pool.dir().join("estate.raw");
        fs::remove_file(&file).ok();
        self.run_unless(&format!("volume export ={volume} {}", file.display()), NOT_FOUND)?;
        let found = content::runs(&fs::read(file).ok().with_context(|| format!("volume {volume} is gone"))?);
        ensure!(
            found == [Run { sectors: SECTORS, stamp }],
            "volume {volume} should have stamp {stamp}, but has {found:?}"
        );
        self.recorder.add(Seen::Model { event: ModelEvent::Reached { volume: volume.to_owned() } });
        Ok(())
    }

    fn disks(&self, guest: &str) -> Result<Vec<Value>> {
        let shown: Value = serde_json::from_str(&self.run(&format!("vm show ={guest} -o json"))?)?;
        Ok(shown["disks"].as_array().cloned().unwrap_or_default())
    }

    fn names(&self, list: &str) -> Result<Vec<String>> {
        Ok(self.run(&format!("{list} -o name"))?.lines().map(str::to_owned).collect())
    }

    fn wait_idle(&self) -> Result<()> {
        wait_for(2 * HEALED_DEADLINE, "no task runs", || {
            Ok(self.pool.items(&["task", "list", "--state", "running"])?.is_empty())
        })
    }

    /// Repeats a command until the object that it creates exists.
    fn create(&self, kind: &str, name: &str, line: &str) -> Result<()> {
        wait_until(HEALED_DEADLINE, line, || {
            let output = self.attempt(line)?;
            self.wait_idle()?;
            let exists = self.attempt(&format!("{kind} show ={name}"))?.code == 0;
            ensure!(exists || output.code == NOT_FOUND, "{}", output.stderr);
            Ok(Some(exists))
        })?
        .then_some(())
        .with_context(|| format!("`{line}` finds nothing"))
    }

    fn run(&self, line: &str) -> Result<String> {
        self.run_unless(line, 0)
    }

    /// Repeats a command until it succeeds or ends with `code`, and returns its output.
    fn run_unless(&self, line: &str, code: i32) -> Result<String> {
        wait_until(2 * HEALED_DEADLINE, line, || {
            let output = self.attempt(line)?;
            if output.code == 0 || output.code == code {
                return Ok(Some(output.stdout));
            }
            self.wait_idle()?;
            anyhow::bail!(output.stderr)
        })
    }

    fn attempt(&self, line: &str) -> Result<tests::output::Output> {
        let output = self.pool.poolctl(&line.split(' ').collect::<Vec<_>>())?;
        self.recorder.add(Seen::Note {
            text: format!("poolctl {line}: exit code {}: {}", output.code, output.stderr.trim()),
        });
        Ok(output)
    }
}

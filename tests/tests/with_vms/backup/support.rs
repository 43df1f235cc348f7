//! Targets, disk contents and the manual's restic commands.

use anyhow::{Context as _, Result};
use serde_json::Value;
use std::{fs, path::PathBuf, process::Command};
use tests::{
    Pool, output,
    wait::{PATIENCE, wait_for},
};

const MANUAL: &str = include_str!("../../../../docs/backups.md");
pub(super) const MIB: usize = 1 << 20;

/// The folder target `nas`, with its key `nas.key` next to it.
pub(crate) struct Folder(pub(super) PathBuf);

impl Folder {
    pub(crate) fn add(pool: &Pool) -> Result<Self> {
        let folder = pool.dir().join("nas");
        fs::create_dir_all(&folder)?;
        pool.run(&format!("backup target add nas --folder {0} --key-out {0}.key", folder.display()))?;
        wait_idle(pool)?;
        Ok(Self(folder))
    }

    pub(crate) fn add_existing(&self, pool: &Pool) -> Result<Value> {
        pool.run(&format!("backup target add nas --folder {0} --key {0}.key", self.0.display()))
    }

    /// Returns the directory of a backup's repository.
    pub(super) fn repository(&self, backup: &Value) -> PathBuf {
        self.0.join(text(&backup["repository"]))
    }

    /// Runs a script next to the target, which it calls `/mnt/backup`, and returns its output.
    pub(super) fn bash(&self, script: &str) -> Result<String> {
        let mut command = Command::new("bash");
        command.arg("-ec").arg(script.replace("/mnt/backup", "nas")).env("RESTIC_CACHE_DIR", "cache");
        Ok(output::run(command.current_dir(self.0.with_file_name("")), PATIENCE)?.ok()?.stdout)
    }

    /// Restores a disk of the newest backup with the command of the manual.
    pub(super) fn disk_by_restic(&self, backup: &Value, disk: usize) -> Result<Vec<u8>> {
        let script = manual_block("--to-command")?.replace("vms/POOL-ID", text(&backup["repository"]));
        let size = backup["disks"][disk]["size_bytes"].to_string();
        self.bash(&script.replace("20G", &size).replace("disk-0", &format!("disk-{disk}")))?;
        Ok(fs::read(self.0.with_file_name("disk.raw"))?)
    }
}

/// Returns the manual's block of commands that contains `words`.
pub(super) fn manual_block(words: &str) -> Result<&'static str> {
    let mut blocks = MANUAL.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    blocks.find(|block| block.contains(words)).with_context(|| format!("no block has `{words}`"))
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns incompressible bytes that depend only on `seed`.
pub(super) fn noise(seed: &str, bytes: usize) -> Vec<u8> {
    let mut data = vec![0; bytes];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut data);
    data
}

pub(super) fn import(pool: &Pool, name: &str, content: Vec<u8>) -> Result<Vec<u8>> {
    let file = pool.dir().join(format!("{name}.raw"));
    fs::write(&file, &content)?;
    pool.run(&format!("volume import {name} {} --format raw", file.display()))?;
    Ok(content)
}

/// Runs a backup, and returns it as `backup show` does.
pub(super) fn back_up(pool: &Pool, source: &str) -> Result<Value> {
    pool.run(&format!("backup run {source}"))?;
    pool.run(&format!("backup show {source}@latest"))
}

/// Restores one disk of a backup, and returns its content.
pub(super) fn restored(pool: &Pool, backup: &str, disk: usize) -> Result<Vec<u8>> {
    pool.run(&format!("backup restore {backup} --disk {disk} --name restored"))?;
    let content = tests::contents::exported(pool, "restored")?;
    pool.run("volume delete restored")?;
    Ok(content)
}

/// Returns the sorted names that a `list` command prints.
pub(super) fn names(pool: &Pool, kind: &str) -> Result<Vec<String>> {
    let mut names: Vec<_> =
        pool.items(&[kind, "list"])?.iter().map(|it| text(&it["name"]).to_owned()).collect();
    names.sort();
    Ok(names)
}

pub(crate) fn wait_idle(pool: &Pool) -> Result<()> {
    wait_for(PATIENCE, "no task runs", || {
        Ok(pool.items(&["task", "list"])?.iter().all(|task| task["state"] != "running"))
    })
}

pub(super) fn wait_alert(pool: &Pool, alert: &str, is_raised: bool) -> Result<()> {
    wait_for(PATIENCE, &format!("{alert} is raised: {is_raised}"), || {
        Ok(pool.poolctl(&["alert", "list", "-o", "json"])?.stdout.contains(alert) == is_raised)
    })
}

pub(super) fn one_host() -> Result<Pool> {
    Pool::builder().hosts(1).timing(tests::pool::Timing::Fast).start()
}

/// Runs commands that are separated by semicolons or line breaks, and returns what they have printed as warnings.
pub(crate) fn run_all(pool: &Pool, lines: &str) -> Result<String> {
    let commands = lines.split([';', '\n']).map(|line| line.split_whitespace().collect::<Vec<_>>());
    commands
        .filter(|words| !words.is_empty())
        .map(|words| {
            Ok(output::run(pool.poolctl_command(&words).current_dir(pool.dir()), PATIENCE)?.ok()?.stderr)
        })
        .collect()
}

/// Fills the first MiB of a volume with a byte, and returns the volume's content.
pub(super) fn overwrite(pool: &Pool, volume: &str, byte: u8) -> Result<Vec<u8>> {
    tests::nbd::qemu_io(&pool.serve_nbd(volume, "h1")?, &[&format!("write -P {byte} 0 1M")])?.ok()?;
    pool.run(&format!("volume nbd {volume} --stop"))?;
    tests::contents::exported(pool, volume)
}

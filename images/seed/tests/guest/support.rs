//! Test support: a fully populated seed, and helpers that run other programs on it.

use seed::{Seed, ssh_keys};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use tempfile::TempDir;
use types::MacAddress;

pub const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 me: \"here\" # ü";

/// Hash of the password `secret`.
pub const PASSWORD_HASH: &str =
    "$6$abcdefgh$ltjgWl6579NluT/Vi1nwEvcil.G5Nbc4NiXZaNGStk8PSwGfQv72N2CKPPrVACtLtip/cZ/1GM/O6IND4WQhG.";

/// Test MAC addresses. A YAML 1.1 parser would read the second as a base-60 number.
pub const MACS: [[u8; 6]; 2] = [[0x0a, 0, 0, 0, 0, 1], [0x12, 0x34, 0x56, 0x12, 0x34, 0x56]];

pub fn nics() -> Vec<MacAddress> {
    MACS.map(MacAddress).to_vec()
}

/// Returns a cloud-init seed with every setting except a custom network configuration.
pub fn seed() -> Seed {
    Seed {
        instance_id: "012".to_owned(),
        host_name: "web.example.com".to_owned(),
        user: Some("alice".to_owned()),
        ssh_keys: ssh_keys(KEY.as_bytes()).unwrap(),
        password_hash: Some(PASSWORD_HASH.to_owned()),
        user_data: b"#!/bin/sh\necho \"$0\" > /root/ran\n".to_vec(),
        network_config: None,
        nics: nics(),
        network_changed: false,
        key_resets: Vec::new(),
        keeps_passwords: false,
    }
}

/// Returns a temporary directory with the seed disk in `disk` and its contents, extracted by bsdtar, in `files`.
pub fn unpacked(seed: &Seed) -> TempDir {
    extract(&seed.image(), "!joliet")
}

/// Like [`unpacked`], but without Rock Ridge, as Windows reads a CD.
pub fn unpacked_by_windows(seed: &Seed) -> TempDir {
    extract(&seed.windows_image(), "!rockridge")
}

fn extract(image: &seed::Image, options: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let (disk, files) = (folder.path().join("disk"), folder.path().join("files"));
    fs::write(&disk, image.to_vec()).unwrap();
    fs::create_dir(&files).unwrap();
    run(skip::command("bsdtar").args(["--options", options, "-xf"]).arg(&disk).arg("-C").arg(&files));
    folder
}

/// Runs a program, asserts that it succeeds, and returns its standard output.
pub fn run(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}; `cargo xtask test` installs what is missing"));
    let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(status.success(), "{command:?} ended with {status}:\n{stdout}\n{stderr}");
    stdout.into_owned()
}

/// Returns a cached directory that is slow to build, rebuilding it with `make` when `recipe` changes.
pub fn cached_directory(name: &str, recipe: &str, make: impl FnOnce(&Path)) -> PathBuf {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let (made, unfinished) = (cache.join(name), cache.join(format!("{name}.unfinished")));
    let label = cache.join(format!("{name}.recipe"));
    if fs::read_to_string(&label).ok().as_deref() != Some(recipe) {
        for old in [&made, &unfinished] {
            drop(fs::remove_dir_all(old));
        }
        make(&unfinished);
        fs::rename(&unfinished, &made).unwrap();
        // Write the recipe file last, because it marks the cached directory as completely built.
        fs::write(&label, recipe).unwrap();
    }
    made
}

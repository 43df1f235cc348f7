//! Folders, and what may be found in them.

use crate::support::{conforms, fails, folder, target};
use backup_store::{Sandbox, Target, open};
use std::fs::{self, File};
use tempfile::{TempDir, tempdir};

fn created() -> (TempDir, Target) {
    let root = tempdir().unwrap();
    let target = target(&folder(root.path()));
    target.create().unwrap();
    (root, target)
}

#[test]
fn a_folder_conforms() {
    conforms(&folder(tempdir().unwrap().path()));
}

#[test]
fn only_an_existing_empty_folder_becomes_a_target() {
    let root = tempdir().unwrap();
    fails(open(&folder(&root.path().join("absent")), Sandbox::None), "create the folder");
    fs::create_dir(root.path().join("lost+found")).unwrap();
    fs::write(root.path().join("letter"), "").unwrap();
    fails(target(&folder(root.path())).create(), "contains \"letter\"");
    fs::remove_file(root.path().join("letter")).unwrap();
    target(&folder(root.path())).create().unwrap();
}

#[test]
fn a_vanished_target_is_neither_written_nor_taken_for_empty() {
    let (root, target) = created();
    fs::remove_file(root.path().join("target.json")).unwrap();
    let store = target.store();
    fails(store.write("probes/file", "x".into()), "no target.json");
    fails(store.list("vms"), "no target.json");
    fails(store.read("vms/a/config", None), "no target.json");
    assert_eq!(store.list("").unwrap(), []);
}

#[test]
fn links_fifos_and_huge_files_are_refused() {
    let ((root, target), outside) = (created(), tempdir().unwrap());
    fs::write(outside.path().join("file"), "kept").unwrap();
    std::os::unix::fs::symlink(&outside, root.path().join("link")).unwrap();
    nix::unistd::mkfifo(&root.path().join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let store = target.store();
    assert_eq!(store.list("").unwrap().len(), 1);
    fails(store.read("link/file", None), "symbolic link");
    fails(store.write("link/file", "x".into()), "can't write");
    fails(store.remove("link/file"), "can't remove");
    assert_eq!(fs::read(outside.path().join("file")).unwrap(), b"kept");
    fails(store.read("fifo", None), "not a regular file");
    File::create(root.path().join("huge")).unwrap().set_len(1 << 36).unwrap();
    fails(store.read("huge", None), "exceed the limit");
}

#[test]
fn unfinished_files_are_hidden_and_a_writer_removes_old_ones() {
    let (root, writer) = created();
    let [old, new] = [".poold-tmp-1", ".poold-tmp-2"].map(|name| root.path().join(name));
    File::create(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    File::create(&new).unwrap();
    assert_eq!(target(&folder(root.path())).store().list("").unwrap().len(), 1);
    assert!(old.exists());
    writer.store().list("").unwrap();
    assert!(!old.exists() && new.exists());
}

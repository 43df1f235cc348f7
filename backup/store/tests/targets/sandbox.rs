//! The sandbox of a folder target, and mounts. These tests need root.

use crate::support::{enter, fails, folder, run_confined, target};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::Path;

#[test]
fn a_confined_process_uses_files_of_root_but_only_in_its_folder() {
    if let Some(target) = enter() {
        target.probe().unwrap();
        let data = target.store().read("vms/a/old", None).unwrap();
        target.store().write("vms/a/new", data).unwrap();
        target.store().remove("vms/a/old").unwrap();
        assert!(fs::read(std::env::var("OUTSIDE").unwrap()).is_err() && fs::read("../outside").is_err());
        assert!(symlink("a", "link").is_err());
        return;
    }
    skip::require(skip::Need::Root);
    for (owner, user) in [(0, 0x7100_0001), (1234, 1234)] {
        let parent = tempfile::tempdir().unwrap();
        let (root, outside) = (parent.path().join("target"), parent.path().join("outside"));
        fs::set_permissions(&parent, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        fs::write(&outside, "").unwrap();
        fs::create_dir(&root).unwrap();
        chown(&root, Some(owner), None).unwrap();
        let as_root = target(&folder(&root));
        as_root.create().unwrap();
        as_root.store().write("vms/a/old", "data".into()).unwrap();
        run_confined(&folder(&root), &[("OUTSIDE", outside.to_str().unwrap())]);
        assert_eq!(
            [&root, &root.join("vms/a/new")].map(|path| path.metadata().unwrap().uid()),
            [owner, user]
        );
    }
}

#[test]
fn a_full_read_only_or_unmounted_disk_leaves_nothing_behind() {
    if let Some(target) = enter() {
        target.check_readable().unwrap();
        fails(target.probe(), "mount it read-write");
        return;
    }
    skip::require(skip::Need::Root);
    let root = tempfile::tempdir().unwrap();
    let tmpfs = |path: &Path, flags| {
        mount(Some("none"), path, Some("tmpfs"), flags, Some("size=1m,mode=700")).unwrap()
    };
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
    tmpfs(Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    tmpfs(root.path(), MsFlags::empty());
    let target = target(&folder(root.path()));
    target.create().unwrap();
    fails(target.store().write("pool/pack", vec![1; 2 << 20].into()), "enlarge the target");
    assert_eq!(fs::read_dir(root.path().join("pool")).unwrap().count(), 0);

    // A child of another test may briefly hold a file of this one open for writing.
    let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    let remount = || Ok(mount(None::<&str>, root.path(), None::<&str>, read_only, None::<&str>).is_ok());
    tests::wait::wait_for(tests::wait::PATIENCE, "the disk is read-only", remount).unwrap();
    run_confined(&folder(root.path()), &[]);
    umount2(root.path(), MntFlags::MNT_DETACH).unwrap();
    fails(target.take_over(), "can't write");
    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
}

use super::*;
use tempfile::TempDir;

const DISK: StoreId = StoreId(45);

/// A host with its data directory on one file system and a disk directory on another.
struct Host {
    data: TempDir,
    other: TempDir,
}

fn owner(host: u64) -> Owner {
    Owner { pool: "p".to_owned(), host: HostId(host) }
}

fn unknown(_: StoreId) -> Option<String> {
    None
}

impl Host {
    fn new() -> Self {
        let host =
            Self { data: tempfile::tempdir().unwrap(), other: tempfile::tempdir_in("/dev/shm").unwrap() };
        let device = |dir: &TempDir| fs::metadata(dir.path()).unwrap().dev();
        assert_ne!(device(&host.data), device(&host.other), "/dev/shm is a file system of its own");
        host
    }

    fn folder(&self) -> DiskFolder {
        DiskFolder::new(&self.other.path().join("pool"), self.data.path())
    }

    /// Creates a host whose extra disk has been prepared and opened once.
    fn started() -> Self {
        let host = Self::new();
        host.folder().prepare(&owner(1), None, unknown).unwrap();
        host.folder().claim(&owner(1), DISK, unknown).unwrap();
        host
    }

    fn copy(&self) -> String {
        fs::read_to_string(self.folder().path.join(LABEL)).unwrap()
    }

    fn restore(&self, copy: &str) {
        fs::write(self.folder().path.join(LABEL), copy).unwrap();
    }
}

#[test]
fn a_start_makes_no_folder_and_fills_none() {
    let host = Host::new();
    let claim = |folder: &DiskFolder| folder.claim(&owner(1), DISK, unknown);
    assert!(matches!(claim(&host.folder()), Err(FolderError::Missing { .. })));
    fs::create_dir(&host.folder().path).unwrap();
    assert!(matches!(claim(&host.folder()), Err(FolderError::Empty { .. })));
    let unmounted = DiskFolder::new(&host.data.path().join("mnt"), host.data.path());
    fs::create_dir(&unmounted.path).unwrap();
    assert!(matches!(claim(&unmounted), Err(FolderError::NotMounted { .. })));
    assert!(matches!(unmounted.prepare(&owner(1), None, unknown), Err(FolderError::NotMounted { .. })));
    for folder in [&host.folder(), &unmounted] {
        assert_eq!(fs::read_dir(&folder.path).unwrap().count(), 0);
    }
}

#[test]
fn files_written_after_a_disk_was_emptied_do_not_prevent_its_replacement() {
    let host = Host::started();
    let folder = host.folder();
    let replace = || folder.prepare(&owner(1), Some(DISK), unknown);
    fs::remove_file(folder.path.join(LABEL)).unwrap();
    for name in ["labels", "unclaimed", "labels.tmp"] {
        fs::write(folder.path.join(name), "").unwrap();
    }
    assert!(matches!(folder.claim(&owner(1), DISK, unknown), Err(FolderError::Empty { .. })));
    // On a new disk, files with these names are somebody else's.
    assert!(matches!(folder.prepare(&owner(1), None, unknown), Err(FolderError::NotEmpty { .. })));

    fs::create_dir(folder.path.join("segments")).unwrap();
    assert!(matches!(replace(), Err(FolderError::NotEmpty { example, .. }) if example == "segments"));
    assert!(folder.path.join("unclaimed").exists(), "a refused command has deleted a file");
    fs::rename(folder.path.join("segments"), folder.path.join("unclaimed.tmp")).unwrap();
    assert!(matches!(replace(), Err(FolderError::NotEmpty { .. })), "a directory is never deleted");
    fs::remove_dir(folder.path.join("unclaimed.tmp")).unwrap();

    replace().unwrap();
    folder.claim(&owner(1), DISK, unknown).unwrap();
    assert_eq!(fs::read_dir(&folder.path).unwrap().count(), 1, "only the label remains");
}

#[test]
fn two_folders_of_one_disk_are_no_two_disks() {
    let host = Host::started();
    let (first, second) = (host.folder().path, host.other.path().join("second"));
    let second = DiskFolder::new(&second, host.data.path());
    let refused = second.clone().beside(vec![first.clone()]).prepare(&owner(1), None, unknown);
    assert!(matches!(refused, Err(FolderError::NotMounted { other, .. }) if other == first));
    assert!(!second.path.exists(), "a refused command has left a folder");
    second.prepare(&owner(1), None, unknown).unwrap();
}

#[test]
fn a_disk_is_served_only_where_it_belongs() {
    let host = Host::started();
    let folder = host.folder();
    folder.claim(&owner(1), DISK, unknown).unwrap();
    let refused = |owner: &Owner, store: StoreId| {
        let name = |id: StoreId| (id == DISK).then(|| "h1:/mnt/ssd2".to_owned());
        folder.claim(owner, store, name).unwrap_err().to_string()
    };
    assert!(refused(&owner(1), StoreId(46)).ends_with("it belongs to disk h1:/mnt/ssd2"));
    assert!(refused(&owner(2), DISK).ends_with("it belongs to another host, host-1"));
    assert!(
        refused(&Owner { pool: "q".to_owned(), ..owner(1) }, DISK).ends_with("it belongs to another pool")
    );
}

#[test]
fn an_older_copy_of_a_disk_is_told_from_the_disk() {
    let host = Host::started();
    let (folder, older) = (host.folder(), host.copy());
    folder.claim(&owner(1), DISK, unknown).unwrap();
    let newest = host.copy();
    host.restore(&older);
    let claimed = folder.claim(&owner(1), DISK, unknown);
    assert!(matches!(claimed, Err(FolderError::OlderCopy { found: 1, known: 2, .. })), "{claimed:?}");
    assert!(
        folder.prepare(&owner(1), Some(DISK), unknown).is_err(),
        "nor does an operator get it in by mistake"
    );
    host.restore(&newest);
    folder.claim(&owner(1), DISK, unknown).unwrap();
}

#[test]
fn a_disk_is_replaced_when_an_operator_says_so_and_may_come_back_the_same_way() {
    let host = Host::started();
    let (folder, first) = (host.folder(), host.copy());
    fs::remove_file(folder.path.join(LABEL)).unwrap();
    assert!(matches!(folder.claim(&owner(1), DISK, unknown), Err(FolderError::Empty { .. })));
    folder.prepare(&owner(1), Some(DISK), unknown).unwrap();
    // An operator has prepared the replacement disk for this store, so the host accepts the disk at startup.
    folder.claim(&owner(1), DISK, unknown).unwrap();
    host.restore(&first);
    assert!(matches!(folder.claim(&owner(1), DISK, unknown), Err(FolderError::Earlier { .. })));
    folder.prepare(&owner(1), Some(DISK), unknown).unwrap();
    folder.claim(&owner(1), DISK, unknown).unwrap();
}

#[test]
fn only_an_empty_folder_becomes_a_disk_or_one_whose_store_nobody_knows() {
    let host = Host::new();
    let folder = host.folder();
    fs::create_dir_all(folder.path.join(LOST_AND_FOUND)).unwrap();
    fs::write(folder.path.join("letter"), "dear").unwrap();
    let refused = folder.prepare(&owner(1), None, unknown);
    assert!(matches!(refused, Err(FolderError::NotEmpty { example, .. }) if example == "letter"));
    fs::remove_file(folder.path.join("letter")).unwrap();
    // Preparing the same directory twice must succeed.
    folder.prepare(&owner(1), None, unknown).unwrap();
    folder.prepare(&owner(1), None, unknown).unwrap();
    folder.claim(&owner(1), DISK, unknown).unwrap();
    let known = |_| Some("h1:/mnt/ssd2".to_owned());
    assert!(matches!(folder.prepare(&owner(1), None, known), Err(FolderError::Another { .. })));
    // The pool was recovered from a backup that lacks the disk's store.
    folder.prepare(&owner(1), None, unknown).unwrap();
    let place = folder.claim(&owner(1), StoreId(90), unknown).unwrap();
    folder.clear(StoreId(90), place).unwrap();
    assert_eq!(fs::read_dir(&folder.path).unwrap().count(), 1, "what is not ours stays");
}

#[test]
fn a_disk_without_space_for_a_store_is_refused() {
    let host = Host::new();
    let refused = host.folder().with_free(u64::MAX).prepare(&owner(1), None, unknown);
    assert!(matches!(refused, Err(FolderError::TooSmall { needed: u64::MAX, .. })));
    assert!(!host.folder().path.exists());
    host.folder().with_free(1).prepare(&owner(1), None, unknown).unwrap();
    // Check that an already prepared disk is accepted regardless of its free space, since it may have filled up in use.
    host.folder().with_free(u64::MAX).prepare(&owner(1), None, unknown).unwrap();
}

#[test]
fn a_disk_with_other_files_is_not_called_empty() {
    let host = Host::new();
    fs::create_dir(&host.folder().path).unwrap();
    fs::write(host.folder().path.join("letter"), "dear").unwrap();
    let refused = host.folder().claim(&owner(1), DISK, unknown);
    assert!(matches!(refused, Err(FolderError::NotEmpty { example, .. }) if example == "letter"));
}

#[test]
fn a_disk_that_came_to_the_place_of_a_removed_one_is_not_emptied() {
    let host = Host::started();
    let folder = host.folder();
    let place = folder.directory_id().unwrap();
    fs::rename(&folder.path, host.other.path().join("removed")).unwrap();
    folder.prepare(&owner(1), None, unknown).unwrap();
    fs::create_dir(folder.path.join("segments")).unwrap();
    assert!(matches!(folder.clear(DISK, place), Err(FolderError::Exchanged { .. })));
    assert!(folder.path.join("segments").is_dir() && folder.is_labelled().unwrap());
}

#[test]
fn a_cut_label_or_record_is_damaged() {
    let host = Host::started();
    let (label, record) = (host.copy(), Record::path(host.data.path(), DISK));
    for cut in 0..label.len() {
        assert_eq!(Label::parse(&label[..cut]), None, "cut at {cut}");
    }
    let whole = fs::read_to_string(&record).unwrap();
    for cut in 0..whole.len() {
        assert_eq!(Record::parse(&whole[..cut]), None, "cut at {cut}");
    }
}

#[test]
fn a_removed_disk_takes_its_folder_along_only_if_the_daemon_created_it() {
    for existed in [false, true] {
        let host = Host::new();
        let folder = host.folder();
        if existed {
            fs::create_dir(folder.path()).unwrap();
        }
        folder.prepare(&owner(1), None, unknown).unwrap();
        let place = folder.claim(&owner(1), DISK, unknown).unwrap();
        folder.clear(DISK, place).unwrap();
        assert_eq!(folder.path().exists(), existed);
    }
}

#[test]
fn a_removed_disk_can_be_added_again_after_a_crash_left_temporary_files() {
    let host = Host::started();
    let folder = host.folder();
    for name in
        "labels labels.tmp unclaimed unclaimed.tmp superblock.tmp cert.tmp key.tmp disk.tmp".split(' ')
    {
        fs::write(folder.path.join(name), "").unwrap();
    }
    folder.clear(DISK, folder.directory_id().unwrap()).unwrap();
    assert!(!folder.path.exists());
    folder.prepare(&owner(1), None, unknown).unwrap();
}

#[test]
fn a_crash_while_the_first_label_is_written_does_not_block_the_disk() {
    let label = Host::started().copy();
    for store in [None, Some(DISK)] {
        for written in ["", &label[..4], &label, &"\0".repeat(label.len())] {
            let host = Host::new();
            let folder = host.folder();
            fs::create_dir(&folder.path).unwrap();
            fs::write(folder.path.join("disk.tmp"), written).unwrap();
            assert!(matches!(folder.claim(&owner(1), DISK, unknown), Err(FolderError::Empty { .. })));
            folder.prepare(&owner(1), store, unknown).unwrap();
            folder.claim(&owner(1), DISK, unknown).unwrap();
            assert_eq!(fs::read_dir(&folder.path).unwrap().count(), 1, "only the label remains");
        }
    }
}

#[test]
fn a_foreign_file_with_the_name_of_the_temporary_label_is_not_overwritten() {
    let host = Host::new();
    let folder = host.folder();
    let path = folder.path.join("disk.tmp");
    let assert_refused = || {
        let refusal = folder.prepare(&owner(1), None, unknown);
        assert!(matches!(refusal, Err(FolderError::NotEmpty { example, .. }) if example == "disk.tmp"));
    };
    fs::create_dir(&folder.path).unwrap();
    for content in [b"notes".to_vec(), [&vec![0; 1 << 20][..], b"image"].concat()] {
        fs::write(&path, &content).unwrap();
        assert_refused();
        assert!(fs::read(&path).unwrap() == content);
    }
    fs::remove_file(&path).unwrap();
    let target = host.data.path().join("empty");
    fs::write(&target, "").unwrap();
    std::os::unix::fs::symlink(&target, &path).unwrap();
    assert_refused();
}

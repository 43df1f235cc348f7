//! Tests of the seed disk image itself, without a guest.

use crate::support::{run, seed, unpacked, unpacked_by_windows};
use std::fs;
use std::process::Command;

#[test]
fn others_read_the_files_under_their_names() {
    let seed = seed();
    for folder in [unpacked(&seed), unpacked_by_windows(&seed)] {
        let files = folder.path().join("files");
        let mut names: Vec<_> =
            fs::read_dir(&files).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["meta-data", "network-config", "user-data", "vendor-data"]);
        assert_eq!(fs::read(files.join("user-data")).unwrap(), seed.user_data);
        let kind = run(Command::new("blkid").args(["-p", "-o", "export"]).arg(folder.path().join("disk")));
        assert!(kind.contains("\nLABEL=CIDATA\n") && kind.contains("\nTYPE=iso9660\n"), "{kind}");
    }
}

#[test]
fn user_data_of_any_size_is_passed_on() {
    for bytes in [0, 1, 2047, 2048, 2049, seed::USER_DATA_BYTES_MAX] {
        let user_data: Vec<u8> = (0..bytes).map(|index| (index % 251) as u8).collect();
        let folder = unpacked(&seed::Seed { user_data: user_data.clone(), ..seed() });
        assert!(fs::read(folder.path().join("files/user-data")).unwrap() == user_data, "{bytes} bytes");
    }
}

#[test]
fn the_same_settings_make_the_same_disk() {
    assert_eq!(seed().image(), seed().image());
    let other = seed::Seed { instance_id: "13".to_owned(), ..seed() };
    assert_ne!(other.machine_uuid(), seed().machine_uuid());
}

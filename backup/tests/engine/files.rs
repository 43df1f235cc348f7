//! Single files from a real file system.

use crate::client::{Client, REPOSITORY, folder};
use crate::source::Vm;
use backup_protocol::{Event, FailureKind, FileQuery, PIECE_BYTES, Request};
use std::fs;

#[test]
fn files_are_read_except_for_those_whose_data_is_lost() {
    let [root, work, target] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (content, image) =
        ([1, 2].map(|seed| Vm::large(1, seed).0[0].piece(0)).concat(), work.path().join("image"));
    fs::write(root.path().join("data"), &content).unwrap();
    fs::write(root.path().join("other"), "intact").unwrap();
    let output =
        skip::command("mkfs.ext4").arg("-d").args([root.path(), &image]).arg("12M").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut vm = Vm::large(3, 1).with_disk(PIECE_BYTES, []);
    vm.0[0].image = Some(fs::read(image).unwrap());
    let mut client = Client::program(folder(target.path()));
    // The middle piece, which has only data of the large file, gets a pack of its own.
    let mut middle = vm.clone();
    middle.0[0].seeds.retain(|number, _| *number == 1);
    client.try_save(&middle, middle.full()).unwrap();
    let folders = fs::read_dir(target.path().join(REPOSITORY).join("data")).unwrap();
    let packs = folders.flat_map(|folder| fs::read_dir(folder.unwrap().path()).unwrap());
    let pack = packs.map(Result::unwrap).max_by_key(|pack| pack.metadata().unwrap().len()).unwrap().path();
    let backup = client.try_save(&vm, vm.full()).unwrap().backup.id;

    let query = FileQuery {
        path: "/data".into(),
        file_system: String::new(),
        get: true,
        disk: None,
        mounts: Vec::new(),
    };
    let request = Request::Files { repository: REPOSITORY.into(), backup, query };
    let mut found = Vec::new();
    let collect = |_: &mut Client, event, data: Vec<u8>| match event {
        Event::File(entry) => assert_eq!(entry.size_bytes, 2 * PIECE_BYTES),
        _ => found.extend_from_slice(&data),
    };
    client.exchange(&request, collect).unwrap();
    assert!(found == content);

    crate::damage::flip_large_files(&pack);
    assert_eq!(client.exchange(&request, |_, _, _| {}).unwrap_err().kind, FailureKind::Damaged);

    let query =
        FileQuery { path: "/".into(), file_system: String::new(), get: true, disk: None, mounts: Vec::new() };
    let (mut failed, mut has_other) = (Vec::new(), false);
    let collect = |_: &mut Client, event, data: Vec<u8>| match event {
        Event::File(entry) if !entry.problem.is_empty() => failed.push(entry.path),
        _ => has_other |= data == b"intact",
    };
    client.exchange(&Request::Files { repository: REPOSITORY.into(), backup, query }, collect).unwrap();
    assert!(failed == ["data"] && has_other, "{failed:?}");
}

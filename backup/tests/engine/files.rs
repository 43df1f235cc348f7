//! Single files from a real file system.

use crate::client::{Client, REPOSITORY, folder};
use crate::source::Vm;
use backup_protocol::{Event, FailureKind, FileQuery, PIECE_BYTES, Request};
use std::{fs, process::Command};

#[test]
fn file_that_spans_pieces_is_read_unless_its_data_is_lost() {
    let [root, work, target] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (content, image) = (Vm::large(1, 1).0[0].piece(0), work.path().join("image"));
    fs::write(root.path().join("data"), &content).unwrap();
    let output = Command::new("mkfs.ext4").arg("-d").args([root.path(), &image]).arg("8M").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut vm = Vm::large(2, 1).with_disk(PIECE_BYTES, []);
    vm.0[0].image = Some(fs::read(image).unwrap());
    let mut client = Client::program(folder(target.path()));
    let backup = client.try_save(&vm, vm.full()).unwrap().backup.id;

    let query = FileQuery { path: "/data".into(), file_system: String::new(), get: true };
    let request = Request::Files { repository: REPOSITORY.into(), backup, query };
    let mut found = Vec::new();
    let collect = |_: &mut Client, event, data: Vec<u8>| match event {
        Event::File(entry) => assert_eq!(entry.size_bytes, PIECE_BYTES),
        _ => found.extend_from_slice(&data),
    };
    client.exchange(&request, collect).unwrap();
    assert!(found == content);

    crate::damage::flip_large_files(target.path());
    assert_eq!(client.exchange(&request, |_, _, _| {}).unwrap_err().kind, FailureKind::Damaged);
}

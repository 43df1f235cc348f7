//! The program itself, on real file systems.

use crate::client::{Client, PROGRAM, REPOSITORY, folder};
use crate::source::Vm;
use backup_protocol::{Answer, Event, FailureKind, Request, frame};
use std::{fs, net::Shutdown, process::Command};

#[test]
fn only_help_and_version_work_without_the_daemon() {
    let run = |arguments: &[&str]| Command::new(PROGRAM).args(arguments).output().unwrap();
    assert!(run(&["--version"]).stdout.starts_with(b"poold-backup "));
    let codes = [run(&["--help"]), run(&[]), run(&["list"])].map(|output| output.status.code().unwrap());
    assert_eq!(codes, [0, 1, 2]);
}

#[test]
fn missing_folder_fails_each_request() {
    let directory = tempfile::tempdir().unwrap();
    let mut client = Client::spawn(Command::new(PROGRAM), folder(&directory.path().join("absent")));
    for request in [Request::Probe, Request::Repositories] {
        assert!(client.call(&request).unwrap_err().cause.contains("absent"));
    }
}

#[test]
fn full_target_keeps_its_backups_and_is_usable_after_pruning() {
    let directory = tempfile::tempdir().unwrap();
    skip::require(skip::Need::Root);
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-c", r#"mount -t tmpfs -o size=6m tmpfs "$1" && exec "$0""#, PROGRAM])
        .arg(directory.path());
    let mut client = Client::spawn(command, folder(directory.path()));
    client.call(&Request::Create).unwrap();
    let (old, new) = (Vm::large(1, 1), Vm::large(1, 2));
    let id = client.try_save(&old, old.full()).unwrap().backup.id;
    let failure = client.try_save(&new, new.full()).unwrap_err();
    assert!(failure.kind == FailureKind::Unavailable && failure.cause.contains("No space"), "{failure:?}");
    // A piece that was still on its way.
    frame::write(&client.socket, &Answer::Piece { index: 1, bytes_per_s_max: 0 }, &[1]).unwrap();
    client.restore(id, &old).unwrap();
    client.forget(&[id]).unwrap();
    client.prune_twice(&[]);
    client.save(&new, new.full());
}

#[test]
fn busy_process_has_a_low_priority_and_exits_with_its_socket() {
    let (directory, vm) = (tempfile::tempdir().unwrap(), Vm::small(&[1]));
    let mut client = Client::program(folder(directory.path()));
    let request = Request::Save { repository: REPOSITORY.into(), backup: vm.full().into() };
    frame::write(&client.socket, &request, &[]).unwrap();
    while !matches!(frame::read(&client.socket).unwrap().0, Event::Wanted { .. }) {}
    frame::write(&client.socket, &Answer::Piece { index: 1, bytes_per_s_max: 1 }, &vm.0[0].piece(1)).unwrap();
    let process = client.process.as_mut().unwrap();
    let threads = fs::read_dir(format!("/proc/{}/task", process.id())).unwrap();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    assert!(stats.any(|stat| stat.split(' ').nth(18) == Some("19")));
    client.socket.shutdown(Shutdown::Both).unwrap();
    assert!(process.wait().unwrap().success());
}

#[test]
#[ignore = "backs up 18 GiB: `cargo xtask test --long`"]
fn memory_does_not_grow_with_the_disk() {
    let [small_kib, large_kib] = [410, 4096].map(|pieces| {
        let (directory, mut vm) =
            (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), Vm::large(pieces, 1));
        vm.0[0].zero_bytes = 768 << 10;
        let mut client = Client::program(folder(directory.path()));
        client.save(&vm, vm.full());
        let status =
            fs::read_to_string(format!("/proc/{}/status", client.process.as_ref().unwrap().id())).unwrap();
        status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse::<u64>().unwrap()
    });
    eprintln!("peak memory: {small_kib} KiB for 1.6 GiB, {large_kib} KiB for 16 GiB");
    assert!(large_kib < small_kib * 5 / 4);
}

//! The real restic reads and changes the program's repositories.

use crate::client::{Client, KEY, REPOSITORY, folder};
use crate::damage::flip_large_files;
use crate::source::Vm;
use backup_protocol::PIECE_BYTES;
use std::{fs, os::unix::fs::FileExt as _, path::Path, process::Command};

/// Runs a script in a folder whose subfolder `target` is the target, and returns its output.
fn shell(directory: &Path, script: &str) -> String {
    skip::require_tools(script);
    let mut command = Command::new("bash");
    command.args(["-eo", "pipefail", "-c", script]).current_dir(directory);
    let repository = format!("target/{REPOSITORY}");
    command.envs([
        ("RESTIC_PASSWORD", KEY),
        ("RESTIC_REPOSITORY", &repository),
        ("RESTIC_CACHE_DIR", "cache"),
        ("TZ", "UTC"),
    ]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn start() -> (tempfile::TempDir, Client) {
    skip::require_tools("restic");
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("target");
    fs::create_dir(&target).unwrap();
    (directory, Client::program(folder(&target)))
}

#[test]
fn restic_checks_and_restores_a_repaired_backup() {
    let (directory, mut client) = start();
    let vm = Vm::small(&[]).with_disk(300 * PIECE_BYTES + 512, [(8, 1), (300, 2)]).with_disk(PIECE_BYTES, []);
    let id = client.save(&vm, vm.full());
    flip_large_files(directory.path());
    assert_eq!(client.verify().unwrap().damaged, [id]);
    client.save(&vm, vm.since(id, &vm));
    client.set_pinned(id, true).unwrap();
    let output = shell(directory.path(), "restic --no-lock check --read-data; restic --no-lock snapshots");
    assert!(output.contains(&format!("{}  2026-12-24 02:00:00  web", &id.to_string()[..8])), "{output}");
    for disk in &vm.0 {
        let (name, size) = (&disk.part.folder, disk.part.size_bytes);
        let dd = format!(
            "dd of={name}.raw bs=4M seek=${{TAR_FILENAME##*/}} conv=notrunc,sparse iflag=fullblock status=none"
        );
        let dump = format!("restic --no-lock dump latest /{name}");
        shell(
            directory.path(),
            &format!("truncate -s {size} {name}.raw; {dump} | tar -x --to-command='{dd}'"),
        );
        let image = fs::File::open(directory.path().join(format!("{name}.raw"))).unwrap();
        assert_eq!(image.metadata().unwrap().len(), size);
        for number in disk.seeds.keys() {
            let expected = disk.piece(*number);
            let mut found = vec![0; expected.len()];
            image.read_exact_at(&mut found, disk.part.piece(*number).start).unwrap();
            assert!(found == expected);
        }
    }
}

#[test]
fn both_programs_prune_the_same_repository() {
    let (directory, mut client) = start();
    let [first, second, third] = [[1, 2, 3], [1, 2, 4], [1, 5, 4]].map(|seeds| Vm::small(&seeds));
    let oldest = client.save(&first, first.full());
    let parent = client.save(&second, second.since(oldest, &first));
    let changes =
        format!("echo notes | restic backup --stdin; restic forget {oldest} --prune --max-unused 0");
    shell(directory.path(), &format!("{changes}; chown -R --reference target/target.json target"));
    assert_eq!(client.list().unreadable.len(), 1);
    let id = client.save(&third, third.since(parent, &second));
    assert_eq!(client.wanted, [(1, 1)]);
    client.forget(&[parent]).unwrap();
    for _ in 0..2 {
        client.prune(&[id]).unwrap();
        shell(directory.path(), "restic --no-lock check --read-data");
    }
    assert_eq!(client.verify().unwrap().problem, "");
    client.restore(id, &third).unwrap();
}

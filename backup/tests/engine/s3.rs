//! Real S3 servers are killed, stalled and filled, and have bits changed.

use crate::client::{Client, REPOSITORY};
use crate::damage::flip_large_files;
use crate::source::Vm;
use backup_protocol::{BackupId, FailureKind, Location, S3Credentials, SecretText};
use backup_store::Sandbox;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use std::{fs, thread, time::Duration};
use tests::s3::S3Server;
use tests::wait::{PATIENCE, wait_for};

fn location(server: &S3Server) -> Location {
    let credentials = S3Credentials {
        access_key_id: server.access_key_id().into(),
        secret_access_key: SecretText(server.secret_access_key().into()),
        region: server.region().into(),
        ca_pem: String::new(),
    };
    Location::S3 { url: server.url(), credentials }
}

fn servers() -> impl Iterator<Item = S3Server> {
    [S3Server::garage, S3Server::minio].into_iter().map(|start| start())
}

/// Connects, and stores a first backup.
fn start(server: &S3Server) -> (Client, Vm, BackupId) {
    let (mut client, vm) = (Client::program(location(server)), Vm::large(4, 1));
    let id = client.save(&vm, vm.full());
    (client, vm, id)
}

#[test]
#[ignore = "waits for retries: `cargo xtask test --long`"]
fn run_fails_with_its_server_and_the_next_resends_less() {
    for mut server in servers() {
        let ((mut client, old, parent), new) = (start(&server), Vm::large(16, 2));
        let store = backup_store::open(&location(&server), Sandbox::None).unwrap();
        let files = store.list("vms").unwrap().len();
        client.bytes_per_s_max = 8 << 20;
        let failure = thread::scope(|scope| {
            let run = scope.spawn(|| client.try_save(&new, new.full()));
            wait_for(PATIENCE, "two packs are stored", || Ok(store.list("vms")?.len() >= files + 2)).unwrap();
            server.kill();
            run.join().unwrap().unwrap_err()
        });
        assert_eq!(failure.kind, FailureKind::Unavailable, "{failure:?}");
        server.restart().unwrap();
        let saved = client.try_save(&new, new.full()).unwrap().backup;
        assert!(saved.added_bytes < 50 << 20, "{saved:?}");
        client.restore(saved.id, &new).unwrap();
        client.restore(parent, &old).unwrap();
    }
}

#[test]
#[ignore = "waits for a slow server: `cargo xtask test --long`"]
fn run_outlasts_a_stalling_server() {
    for server in servers() {
        let (mut client, vm) = (Client::program(location(&server)), Vm::large(24, 1));
        let store = backup_store::open(&location(&server), Sandbox::None).unwrap();
        client.bytes_per_s_max = 16 << 20;
        thread::scope(|scope| {
            let run = scope.spawn(|| client.save(&vm, vm.full()));
            for packs in 1..=2 {
                wait_for(PATIENCE, "a pack is stored", || {
                    Ok(store.list(&format!("{REPOSITORY}/data"))?.len() >= packs)
                })
                .unwrap();
                server.pause().unwrap();
                let ended = wait_for(Duration::from_secs(8), "the run ends", || Ok(run.is_finished()));
                server.resume().unwrap();
                assert!(ended.is_err(), "the run did not wait for the server");
            }
        });
        assert_eq!(client.verify().unwrap().problem, "");
    }
}

#[test]
#[ignore = "waits for retries: `cargo xtask test --long`"]
fn changed_bits_are_found_and_the_next_run_heals_them() {
    for server in servers() {
        let (mut client, vm, id) = start(&server);
        flip_large_files(&server.data_directory());
        // A server may answer for a corrupt file as it does when it throttles.
        match client.verify() {
            Ok(found) => assert_eq!(found.damaged, [id]),
            Err(failure) => assert!(failure.remedy.contains("remove it there"), "{failure:?}"),
        }
        client.save(&vm, vm.since(id, &vm));
        client.restore(id, &vm).unwrap();
    }
}

/// Expects a server with room for about 100 MiB.
fn overfill(server: &S3Server) {
    let ((mut client, old, id), large, fitting) = (start(server), Vm::large(40, 2), Vm::large(5, 3));
    let failure = client.try_save(&large, large.full()).unwrap_err();
    assert!(failure.kind == FailureKind::Unavailable && failure.remedy.contains("quota"), "{failure:?}");
    assert!(client.prune_twice(&[id]) < 17 << 20);
    client.restore(id, &old).unwrap();
    // MinIO keeps removed objects for several minutes.
    fs::remove_dir_all(server.data_directory().join(".minio.sys/tmp/.trash")).ok();
    wait_for(PATIENCE, "the space is free", || Ok(client.try_save(&fitting, fitting.full()).is_ok()))
        .unwrap();
}

#[test]
#[ignore = "starts a server: `cargo xtask test --long`"]
fn garage_reaches_its_quota() {
    let server = S3Server::garage();
    server.set_quota(Some(100 << 20)).unwrap();
    overfill(&server);
}

#[test]
#[ignore = "starts a server: `cargo xtask test --long`"]
fn minio_fills_its_disk() {
    let mut server = S3Server::minio();
    server.kill();
    let (data, none) = (server.data_directory(), None::<&str>);
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
    mount(Some("tmpfs"), &data, Some("tmpfs"), MsFlags::empty(), Some("size=120m")).unwrap();
    fs::create_dir(data.join(server.url().rsplit('/').next().unwrap())).unwrap();
    server.restart().unwrap();
    overfill(&server);
    umount2(&data, MntFlags::MNT_DETACH).unwrap();
}

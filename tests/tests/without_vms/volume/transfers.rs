//! Tests that importing and exporting disk images either completes or leaves nothing behind.

use super::image_files::{compare, text};
use anyhow::{Context, Result};
use nix::sys::signal::{SigHandler, Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tests::nbd::tool;
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Pool, Running, in_turn, pool::Timing};

/// Creates a raw image of 48 MiB plus 512 bytes: random data, a hole, and random data up to the unaligned end.
fn raw_image(dir: &Path) -> Result<PathBuf> {
    let path = dir.join("disk.raw");
    let mut noise = vec![0; 4 << 20];
    fs::File::open("/dev/urandom")?.read_exact(&mut noise)?;
    let file = fs::File::create(&path)?;
    std::os::unix::fs::FileExt::write_all_at(&file, &noise, 0)?;
    std::os::unix::fs::FileExt::write_all_at(&file, &noise[..(1 << 20) + 512], 47 << 20)?;
    Ok(path)
}

/// Creates a raw image of random data without holes.
fn noise(dir: &Path, size: u64) -> Result<PathBuf> {
    let path = dir.join("noise.raw");
    let mut part = vec![0; usize::try_from(size.min(4 << 20))?];
    fs::File::open("/dev/urandom")?.read_exact(&mut part)?;
    fs::write(&path, part.repeat(usize::try_from(size)? / part.len()))?;
    Ok(path)
}

#[test]
fn images_come_in_and_go_out_as_they_are() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let raw = raw_image(pool.dir())?;
    let packed = pool.dir().join("packed.qcow2");
    tool("qemu-img", &["convert", "-c", "-f", "raw", "-O", "qcow2", &text(&raw), &text(&packed)])?;
    let volume = pool.json(&["volume", "import", "from-raw", &text(&raw)])?;
    assert_eq!(volume["size_bytes"], (48 << 20) + 4096, "{volume}");
    pool.json(&["volume", "import", "from-qcow2", &text(&packed), "--format", "qcow2"])?;
    // Wait before exporting, because an imported volume stays busy until its owner has closed it.
    let closed = || {
        wait_for(PATIENCE, "both volumes are closed", || {
            Ok(pool.items(&["volume", "list"])?.iter().all(|volume| volume["owner"] == ""))
        })
    };
    closed()?;
    for (volume, format) in [("from-raw", "qcow2"), ("from-qcow2", "raw")] {
        let out = pool.dir().join(format!("{volume}.{format}"));
        pool.json(&["volume", "export", volume, &text(&out), "--format", format])?;
        compare(&raw, &out)?;
        pool.poolctl(&["volume", "export", volume, &text(&out)])?.expect_code(1)?;
    }
    let piped = pool.poolctl_command(&["volume", "export", "from-qcow2", "-"]).output()?;
    let stderr = String::from_utf8_lossy(&piped.stderr);
    assert!(piped.status.success(), "{stderr}");
    assert!(
        piped.stdout == fs::read(pool.dir().join("from-qcow2.raw"))?,
        "a stream differs from a file: {stderr}"
    );
    use std::os::unix::fs::MetadataExt as _;
    let sparse = fs::metadata(pool.dir().join("from-qcow2.raw"))?.blocks() * 512;
    assert!(sparse < 8 << 20, "holes were written out: {sparse} bytes");
    closed()?;

    // A truncated image is rejected, and so is an image with a backing file.
    let cut = pool.dir().join("cut.qcow2");
    let whole = fs::read(pool.dir().join("from-raw.qcow2"))?;
    fs::write(&cut, &whole[..whole.len() / 2])?;
    let refused = pool.poolctl(&["volume", "import", "cut", &text(&cut)])?.expect_code(1)?;
    assert!(refused.stderr.contains("not whole"), "{}", refused.stderr);
    let child = pool.dir().join("child.qcow2");
    let backing = text(&packed);
    tool("qemu-img", &["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b", &backing, &text(&child)])?;
    pool.poolctl(&["volume", "import", "child", &text(&child)])?.expect_code(1)?;
    wait_for(PATIENCE, "nothing is left of them", || Ok(pool.items(&["volume", "list"])?.len() == 2))?;
    Ok(())
}

#[test]
fn an_export_tells_how_far_it_is() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    // Use enough data that the export takes half a minute at the 1 MiB/s limit set below, so its progress is
    // observable.
    let raw = noise(pool.dir(), 32 << 20)?;
    pool.json(&["volume", "import", "data", &text(&raw)])?;
    wait_for(PATIENCE, "it is closed", || Ok(pool.json(&["volume", "show", "data"])?["owner"] == ""))?;
    pool.json(&["volume", "set", "data", "--bandwidth", "1MiB"])?;
    let out = pool.dir().join("out.raw");
    let mut export = pool.poolctl_command(&["volume", "export", "data", &text(&out)]);
    let mut export = export.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    wait_for(PATIENCE, "its task is on its way", || {
        let tasks = pool.items(&["task", "list"])?;
        let is_on_its_way = |task: &&Value| {
            let percent = task["progress"]["percent"].as_f64();
            task["operation"] == "volume.export" && percent.is_some_and(|it| it > 0.0 && it < 100.0)
        };
        Ok(tasks.iter().find(is_on_its_way).is_some_and(|task| task["progress"]["remaining_ms"].is_u64()))
    })?;
    pool.json(&["volume", "set", "data", "--bandwidth", "0"])?;
    assert!(export.wait()?.success());
    compare(&raw, &out)
}

#[test]
fn what_was_exported_comes_back_and_other_files_are_named() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let raw = raw_image(pool.dir())?;
    let file = |name: &str| text(&pool.dir().join(name));
    pool.json(&["volume", "import", "data", &text(&raw)])?;
    pool.json(&["volume", "snapshot", "data", "mon"])?;
    let uri = pool.serve_nbd("data", "h1")?;
    tool("qemu-io", &["-f", "raw", "-c", "write -P 7 1M 64k", "-c", "write -z 2M 1M", "-c", "flush", &uri])?;
    pool.json(&["volume", "nbd", "data", "--stop"])?;
    pool.json(&["volume", "snapshot", "data", "tue"])?;

    // The file extension selects the format, and an incremental export can be imported after moving it together with
    // its base image.
    pool.json(&["volume", "export", "data", "--snapshot", "mon", &file("mon.qcow2")])?;
    let since = ["--snapshot", "tue", "--since", "mon", "--backing", &file("mon.qcow2")];
    pool.json(&[&["volume", "export", "data"], &since[..], &[&file("tue.qcow2")]].concat())?;
    pool.json(&["volume", "export", "data", &file("now.img")])?;
    fs::create_dir(file("moved"))?;
    for name in ["mon.qcow2", "tue.qcow2"] {
        fs::rename(file(name), file(&format!("moved/{name}")))?;
    }
    let imported = pool.poolctl(&["volume", "import", "back", &file("moved/tue.qcow2")])?.ok()?;
    assert!(imported.stderr.contains("mon.qcow2"), "{}", imported.stderr);
    pool.json(&["volume", "export", "back", &file("back.raw")])?;
    for (name, format) in [("back.raw", "raw"), ("moved/tue.qcow2", "qcow2")] {
        let formats = ["compare", "-q", "-f", "raw", "-F", format];
        tool("qemu-img", &[&formats[..], &[&file("now.img"), &file(name)]].concat())?;
    }

    // Check that unsupported image formats are rejected with a suggested `qemu-img` command. An export's format is
    // taken from its file extension.
    tool("qemu-img", &["convert", "-f", "raw", "-O", "qed", &text(&raw), &file("disk.qed")])?;
    let import = ["volume", "import", "disk", &file("disk.qed")];
    let command = format!("qemu-img convert -O qcow2 {} {}", file("disk.qed"), file("disk.qcow2"));
    for (arguments, code, remedy) in [
        (&import[..], 1, &command[..]),
        (&["volume", "export", "data", &file("new.vmdk")], 2, "qemu-img convert -O vmdk"),
        (&["volume", "export", "nothing", &file("no/where.raw")], 1, ""),
    ] {
        let refused = pool.poolctl(arguments)?.expect_code(code)?;
        assert!(refused.stderr.contains(remedy), "{}", refused.stderr);
    }
    // A cloud-init seed image is smaller than the minimum volume size, so its import is rounded up to 1 MiB.
    fs::File::create(file("seed.img"))?.set_len(374_784)?;
    assert_eq!(pool.json(&["volume", "import", "seed", &file("seed.img")])?["size_bytes"], 1 << 20);
    Ok(())
}

/// Resets SIGINT, SIGTERM and SIGHUP to their defaults in the child. It would otherwise inherit ignored signals when
/// the tests run in the background.
fn reset_signal_handlers(command: &mut Command) {
    // SAFETY: the closure makes only async-signal-safe system calls and does not allocate.
    unsafe {
        command.pre_exec(|| {
            for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
                nix::sys::signal::signal(signal, SigHandler::SigDfl)?;
            }
            Ok(())
        });
    }
}

#[test]
fn an_export_that_a_signal_ends_leaves_neither_a_file_nor_a_lock() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    // Use a large volume, so that an export can't finish before the new bandwidth limit takes effect. The limit may
    // arrive late, because the previous export's process can still have the volume open.
    let image = noise(pool.dir(), 64 << 20)?;
    pool.json(&["volume", "import", "data", &text(&image)])?;
    let folder = pool.dir().join("out");
    fs::create_dir(&folder)?;
    for (signal, code) in [(Signal::SIGINT, 130), (Signal::SIGTERM, 143), (Signal::SIGHUP, 129)] {
        pool.json(&["volume", "set", "data", "--bandwidth", "1MiB"])?;
        let mut command = pool.poolctl_command(&["volume", "export", "data", &text(&folder.join("out.raw"))]);
        reset_signal_handlers(&mut command);
        let mut export = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        wait_for(PATIENCE, "it is on its way", || {
            let tasks = pool.items(&["task", "list"])?;
            Ok(tasks.iter().any(|task| task["progress"]["percent"].as_f64().is_some_and(|it| it > 0.0)))
        })?;
        kill(Pid::from_raw(i32::try_from(export.id())?), signal)?;
        assert_eq!(export.wait()?.code(), Some(code));
        assert_eq!(fs::read_dir(&folder)?.count(), 0, "something is left after {signal}");
        pool.json(&["volume", "set", "data", "--bandwidth", "0"])?;
        pool.json(&["volume", "export", "data", &text(&folder.join("whole.raw"))])?;
        fs::remove_file(folder.join("whole.raw"))?;
    }
    Ok(())
}

#[test]
fn an_import_that_breaks_off_leaves_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    // Use an image so large that the import can't finish before the test limits its bandwidth.
    let size = 256_u64 << 20;
    let image = noise(pool.dir(), size)?;
    let begin = |name: &str| -> Result<std::process::Child> {
        let mut command = pool.poolctl_command(&["volume", "import", name, &text(&image)]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        wait_for(PATIENCE, "the import has begun", || {
            Ok(pool.poolctl(&["volume", "set", name, "--bandwidth", "1MiB"])?.code == 0)
        })?;
        wait_for(PATIENCE, "its task tells how far it is", || {
            let tasks = pool.items(&["task", "list"])?;
            let mut running = tasks.iter().filter(|task| task["state"] == "running");
            Ok(running
                .any(|task| task["operation"] == "volume.import" && task["progress"]["total_bytes"] == size))
        })?;
        Ok(child)
    };
    let filling = || {
        wait_until(PATIENCE, "a host fills it", || {
            Ok(pool.hosts().iter().find(|host| !host.volume_processes().is_empty()))
        })
    };
    let gone = |name: &str| {
        wait_for(PATIENCE, "nothing is left of it", || {
            let listed = pool.items(&["volume", "list"])?.iter().any(|volume| volume["name"] == name);
            let tasks = pool.items(&["task", "list"])?;
            let runs =
                tasks.iter().any(|task| task["operation"] == "volume.import" && task["state"] == "running");
            Ok(!listed && !runs && pool.hosts().iter().all(|host| host.volume_processes().is_empty()))
        })
    };
    let mut client = begin("client-dies")?;
    client.kill()?;
    client.wait()?;
    gone("client-dies")?;
    let tasks = pool.items(&["task", "list"])?;
    let told = tasks.iter().any(|task| task.to_string().contains("the client broke the import off"));
    assert!(told, "the pool does not say why: {tasks:?}");

    let mut client = begin("process-dies")?;
    filling()?.volume_processes().first().context("it fills it still")?.kill9()?;
    assert!(!client.wait()?.success());
    gone("process-dies")?;

    let mut client = begin("daemon-dies")?;
    let host = filling()?;
    host.kill9_daemon()?;
    assert!(!client.wait()?.success());
    host.start_daemon()?;
    gone("daemon-dies")
}

#[test]
#[ignore = "waits for a slow link: `cargo xtask test --long`"]
fn imports_and_exports_complete_on_a_slow_link() -> Result<()> {
    let _turn = tests::turn::mostly_idle();
    let pool = Pool::builder().hosts(1).network(tests::Network::Namespaces).start()?;
    let (source, copy) = (noise(pool.dir(), 4 << 20)?, pool.dir().join("copy.raw"));
    pool.limit_link(0, Some(700))?;
    pool.json(&["volume", "import", "disk", &text(&source)])?;
    pool.json(&["volume", "export", "disk", &text(&copy)])?;
    assert!(fs::read(&source)? == fs::read(copy)?);
    assert_eq!(pool.json(&["image", "import", "file", &text(&source)])?["size_bytes"], 4 << 20);
    Ok(())
}

/// At this rate, the data in the host's buffers delays every keep-alive ping by about ten seconds.
#[test]
#[ignore = "waits for a slow link: `cargo xtask test --long`"]
fn an_export_completes_although_its_data_delays_pings() -> Result<()> {
    let _turn = tests::turn::mostly_idle();
    let pool = Pool::builder().hosts(1).network(tests::Network::Namespaces).start()?;
    let (source, copy) = (noise(pool.dir(), 1 << 20)?, pool.dir().join("copy.raw"));
    pool.json(&["volume", "import", "disk", &text(&source)])?;
    pool.limit_link(0, Some(256))?;
    pool.json(&["volume", "export", "disk", &text(&copy)])?;
    assert!(fs::read(&source)? == fs::read(copy)?);
    Ok(())
}

#[test]
#[ignore = "waits for a TCP timeout: `cargo xtask test --long`"]
fn an_import_is_aborted_when_its_client_vanishes() -> Result<()> {
    // Between the TCP timeout, after 25 s, and the timeout of a ping, after 65 s.
    const LIMIT: Duration = Duration::from_secs(55);
    let _turn = tests::turn::mostly_idle();
    let pool = Pool::builder().hosts(1).network(tests::Network::Namespaces).start()?;
    let source = noise(pool.dir(), 16 << 20)?;
    pool.limit_link(0, Some(700))?;
    let _client = Running(pool.poolctl_command(&["volume", "import", "disk", &text(&source)]).spawn()?);
    let is_importing = || !pool.host(0).volume_processes().is_empty();
    wait_for(PATIENCE, "the import has begun", || Ok(is_importing()))?;
    pool.unplug(0, "cable")?;
    wait_for(LIMIT, "the host has aborted the import", || Ok(!is_importing()))?;
    pool.lift_filter("cable")?;
    wait_for(PATIENCE, "the partial volume is deleted", || Ok(pool.items(&["volume", "list"])?.is_empty()))
}

#[test]
fn an_export_reports_the_loss_of_its_host() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    pool.json(&["volume", "import", "disk", &text(&noise(pool.dir(), 32 << 20)?)])?;
    let mut export = pool.poolctl_command(&["volume", "export", "disk", "-"]);
    let mut client = export.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    client.stdout.as_mut().context("no output")?.read_exact(&mut [0])?;
    pool.host(0).kill9_daemon()?;
    let output = client.wait_with_output()?;
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{message}");
    assert!(message.contains("the connection to the host was lost"), "{message}");
    assert!(message.contains("poolctl host list"), "{message}");
    Ok(())
}

#[test]
#[ignore = "waits for a slow link: `cargo xtask test --long`"]
fn a_chunked_upload_completes_on_a_slow_link() -> Result<()> {
    let _turn = tests::turn::mostly_idle();
    let pool = Pool::builder().hosts(1).network(tests::Network::Namespaces).start()?;
    let archive = noise(pool.dir(), 1 << 20)?;
    pool.limit_link(0, Some(256))?;
    // The host examines the archive only after it has received all of it.
    let refusal = pool.poolctl(&["container", "import", &text(&archive), "-o", "json"])?.stderr;
    assert!(refusal.contains("IMAGE_UNREADABLE"), "{refusal}");
    Ok(())
}

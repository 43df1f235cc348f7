//! Tests of `container logs`, `exec` and `cp`, with BusyBox on a real kernel. They share one boot.

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use proto::v1::{ReadExecRequest, StartExecRequest, exec_service_client::ExecServiceClient};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::{fs::symlink, process::CommandExt as _};
use std::process::{Command, Stdio};
use std::{thread, time::Duration};
use test_clients::api;
use tests::wait::wait_for;
use tests::{Accelerator, Output, Pool, Running, containers::Image, in_turn};
use tonic::Code;

/// Timeout that covers an emulated guest on two busy cores.
const SOON: Duration = Duration::from_secs(120);

/// The container's process copies a pipe to its log, and exits when a second pipe is opened.
const PROCESS: &str = "mkfifo /log /exit; cat /log /exit; echo bye >&2; exit 3";

#[test]
fn logs_commands_and_copies_reach_a_container_wherever_it_runs() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).qemu(Accelerator::Tcg).containers().start()?;
    pool.json(&["container", "import", &Image::Busybox.docker_archive()?.to_string_lossy()])?;
    let run = "container run box busybox:test --machine q35 --memory 160MiB --host h2 --ha none --restart no -- sh -c";
    pool.poolctl(&run.split(' ').chain([PROCESS]).collect::<Vec<_>>())?.ok()?;
    let mut logs = spawn(&pool, "logs", &["logs", "box", "--follow"])?;
    check_commands(&pool)?;
    check_terminal(&pool)?;
    check_copies(&pool)?;
    tokio::runtime::Runtime::new()?.block_on(check_access(&pool))?;
    let sent = stream_through_migrations(&pool)?;

    pool.run("vm pause box")?;
    assert!(shell(&pool, "true")?.expect_code(4)?.stderr.contains("is paused"));
    assert_eq!(pool.poolctl(&["container", "logs", "box", "--tail", "1"])?.ok()?.stdout, "last\n");
    pool.run("vm resume box")?;

    // The container's end may overtake the command's.
    shell(&pool, ": >/exit")?;
    assert_eq!(exit_code(&mut logs)?, Some(0));
    assert!(fs::read(pool.dir().join("logs"))? == sent, "the followed log differs");
    wait_for(SOON, "the container stops", || Ok(pool.vm("box")?["state"] == "stopped"))?;
    assert_eq!(pool.vm("box")?["container"]["exit_code"], 3);
    let kept = pool.poolctl(&["container", "logs", "box"])?.ok()?;
    assert!(kept.stdout == String::from_utf8_lossy(&sent) && kept.stderr == "bye\n", "{}", kept.stderr);
    assert_eq!(pool.console("box")?.matches('\0').count(), kept.stdout.matches('\0').count());
    assert!(shell(&pool, "true")?.expect_code(4)?.stderr.contains("stopped"));
    Ok(())
}

fn shell(pool: &Pool, line: &str) -> Result<Output> {
    pool.poolctl(&["container", "exec", "box", "--", "sh", "-c", line])
}

/// Starts a `poolctl container` command whose output goes to the file `output`.
fn spawn(pool: &Pool, output: &str, words: &[&str]) -> Result<Running> {
    let (mut command, output) =
        (pool.poolctl_command(&["container"]), File::create(pool.dir().join(output))?);
    Ok(Running(command.args(words).stdin(Stdio::piped()).stdout(output).spawn()?))
}

fn exit_code(command: &mut Running) -> Result<Option<i32>> {
    wait_for(SOON, "poolctl exits", || Ok(command.try_wait()?.is_some()))?;
    Ok(command.wait()?.code())
}

fn check_commands(pool: &Pool) -> Result<()> {
    let exec = "container exec -u nobody -w /etc -e A=1=2 box sh -c".split(' ');
    let words: Vec<_> = exec.chain(["cat; echo $(whoami) $PWD $A; echo oops >&2; exit 42"]).collect();
    let output = pool.poolctl(&words)?.expect_code(42)?;
    assert_eq!([output.stdout, output.stderr], ["nobody /etc 1=2\n", "oops\n"]);
    assert!(
        pool.poolctl(&["container", "exec", "box", "absent"])?.expect_code(127)?.stderr.contains("absent")
    );
    // The root has grown, and modules load from the tools image.
    shell(pool, "[ $(stat -fc %b /) -gt 200000 ] && ip link add b type bridge")?.ok()?;

    let mut interrupted = spawn(pool, "sleep", &["exec", "box", "sleep", "999"])?;
    let sleeps = || anyhow::Ok(!shell(pool, "pidof sleep")?.stdout.is_empty());
    wait_for(SOON, "the command starts", sleeps)?;
    kill(nix::unistd::Pid::from_raw(interrupted.id().try_into()?), Signal::SIGTERM)?;
    assert_eq!(exit_code(&mut interrupted)?, Some(143));
    wait_for(SOON, "the command ends with its client", || Ok(!sleeps()?))
}

/// Checks that the terminal's size, its change and Ctrl-C reach the command, and that the terminal is restored.
fn check_terminal(pool: &Pool) -> Result<()> {
    let pty = nix::pty::openpty(None, None)?;
    let terminal = File::from(pty.master);
    let stty = |words: &str| {
        anyhow::Ok(Command::new("stty").args(words.split(' ')).stdin(terminal.try_clone()?).output()?)
    };
    let before = stty("-g")?;
    stty("rows 30 cols 100")?;
    let script = "trap 'exit 9' INT; while :; do stty size; sleep 0.2; done";
    let mut command =
        pool.poolctl_command(&["--timeout=120s", "container", "exec", "-it", "box", "sh", "-c", script]);
    // SAFETY: `login_tty` only makes system calls.
    unsafe {
        command
            .stdin(pty.slave)
            .pre_exec(|| Ok(nix::errno::Errno::result(nix::libc::login_tty(0)).map(drop)?))
    };
    let mut exec = Running(command.spawn()?);
    drop(command);
    let mut lines = BufReader::new(&terminal).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("30 100"));
    stty("rows 50")?;
    assert!(lines.any(|line| line == "50 100"));
    (&terminal).write_all(b"\x03")?;
    assert_eq!((exit_code(&mut exec)?, stty("-g")?), (Some(9), before));
    Ok(())
}

fn check_copies(pool: &Pool) -> Result<()> {
    let local = |name: &str| format!("{}/{name}", pool.dir().display());
    let copy = |from: &str, to: &str| pool.poolctl(&["container", "cp", from, to]);
    let (name, data): (_, Vec<_>) = ("ü ".repeat(50), (0..400_000_u32).flat_map(u32::to_le_bytes).collect());
    fs::create_dir_all(local("site/empty"))?;
    fs::write(local(&format!("site/{name}")), &data)?;
    symlink(&name, local("site/link"))?;
    copy(&local("site"), "box:/www")?.ok()?;
    copy(&local("site/."), "box:/www/empty")?.ok()?;
    copy("box:/www/empty", &local("back"))?.ok()?;
    assert!(fs::read(local("back/link"))? == data && fs::read_dir(local("back"))?.count() == 3);
    assert!(copy("box:/absent", &local("absent"))?.expect_code(1)?.stderr.contains("/absent"));
    assert!(copy(&local("site"), "box:/etc/passwd")?.expect_code(1)?.stderr.contains("/etc/passwd"));
    assert!(!fs::exists(local("absent"))?);
    Ok(())
}

/// Checks that a session is audited, and belongs to the user who has started it.
async fn check_access(pool: &Pool) -> Result<()> {
    let config = pool.dir().join("ann").to_string_lossy().into_owned();
    pool.json(&["user", "create", "ann", "--role", "operator", "--out", &config])?;
    let client =
        async |config: &str| anyhow::Ok(ExecServiceClient::new(api::connect(config).await?.remove(0)));
    let (mut ann, mut admin) =
        (client(&config).await?, client(&pool.admin_config().to_string_lossy()).await?);
    let read = ReadExecRequest { vm: "box".into(), session: "s".repeat(16), offset: 0 };
    let ReadExecRequest { vm, session, .. } = read.clone();
    ann.start(StartExecRequest { vm, session, command: vec!["id".into()], ..Default::default() }).await?;
    assert_eq!(admin.read(read.clone()).await.unwrap_err().code(), Code::NotFound);
    ann.read(read).await?;
    let audit = pool.items(&["event", "audit"])?;
    assert!(audit.iter().any(|it| it["action"] == "container.exec" && it["principal"] == "user-ann"));
    Ok(())
}

/// Sends bytes through a command into the log while the container migrates and daemons die. Returns those bytes.
fn stream_through_migrations(pool: &Pool) -> Result<Vec<u8>> {
    let mut exec = spawn(pool, "echoed", &["exec", "-i", "box", "tee", "/log"])?;
    let (mut input, mut sent) = (exec.stdin.take().context("the input")?, Vec::new());
    let echoed = || fs::read(pool.dir().join("echoed"));
    thread::scope(|scope| {
        let disturbing = scope.spawn(|| {
            wait_for(SOON, "the command echoes", || Ok(!echoed()?.is_empty()))?;
            pool.run("vm migrate box --to h3")?;
            pool.run("vm migrate box --to h1")?;
            // `poolctl` is connected to h1, too.
            pool.host_named("h1")?.kill9_daemon()?;
            pool.host_named("h1")?.start_daemon()?;
            pool.wait_hosts_up()
        });
        // The lines hold the frames' delimiters, and all of them fit into the log.
        for number in (0..60_000).take_while(|_| !disturbing.is_finished()) {
            let line = [number.to_string().as_bytes(), b"\xf5\xf7\0\xf6\n"].concat();
            input.write_all(&line)?;
            sent.extend(line);
            if number % 100 == 99 {
                wait_for(SOON, "most input has come back", || Ok(echoed()?.len() + 500 >= sent.len()))?;
            }
        }
        disturbing.join().expect("the thread returns its errors")
    })?;
    input.write_all(b"last\n")?;
    sent.extend(b"last\n");
    drop(input);
    assert_eq!(exit_code(&mut exec)?, Some(0));
    assert!(echoed()? == sent, "the command's output differs from its input");
    wait_for(SOON, "the log is complete", || Ok(pool.console("box")?.contains("last\r\n")))?;
    Ok(sent)
}

//! Runs every action of the web console against real daemons; see `web/tests/actions.spec.ts`.
//!
//! ```text
//!  web/tests/actions.spec.ts ──poolctl web──▶ hosts in network namespaces
//!        └── Unix socket: "kill h3" ──▶ this module, which performs operations that need host access
//! ```

use super::node;
use crate::build::end_with_us;
use ::tests::binaries::{build_probe, workspace_dir};
use ::tests::disks::{SpareDisk, unmount};
use ::tests::fabric::Network;
use ::tests::pool::Timing;
use ::tests::{Accelerator, Binaries, Host, Pool, guest::grub};
use anyhow::{Context, Result, bail, ensure};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::thread;

const SPARE_DISK_BYTES: u64 = 4 << 30;

/// Starts a pool and runs the web console's actions against it; `is_long` includes the slow ones.
pub fn run(programs: &Path, is_long: bool) -> Result<()> {
    // Network namespaces are required, because one action creates a NAT network that must not affect this machine's
    // network.
    if let Some(need) = [skip::Need::Root, skip::Need::Kvm].into_iter().find(|need| !need.is_met()) {
        skip::record("web/tests/actions.spec.ts", need);
        return Ok(());
    }
    let binaries = Binaries::in_dir(programs)?;
    let builder = Pool::builder().name("web").hosts(2).network(Network::Namespaces).timing(Timing::Fast);
    let mut pool = builder.qemu(Accelerator::Tcg).binaries(binaries.clone()).start()?;
    pool.import_probe()?;
    let socket = pool.dir().join("control.sock");
    let listener = UnixListener::bind(&socket).with_context(|| format!("listen on {}", socket.display()))?;

    let web = workspace_dir().join("web");
    let npm = node::npm(&web, &["run", "--silent", "journeys", "--", "actions.spec.ts"]);
    let mut spec = pool.operator_command(Path::new(npm.get_program()));
    spec.args(npm.get_args()).current_dir(&web).envs(is_long.then_some(("LONG", "1")));
    spec.env("POOL_CONTROL", &socket)
        .env("POOL_PROBE", build_probe()?)
        .env("POOL_ISO", grub::write_cd(pool.dir())?);
    spec.env("POOL_POOLCTL", &binaries.poolctl).env("POOL_CONFIG", pool.admin_config());
    end_with_us(&mut spec);
    let mut spec = spec.spawn().context("start npm")?;
    let waiter = thread::spawn(move || {
        let status = spec.wait();
        // Once npm has exited, connect to the control socket without sending a request, which makes `serve` return.
        drop(UnixStream::connect(socket));
        status
    });
    serve(&listener, &mut pool)?;
    let status = waiter.join().ok().context("wait for npm")??;
    ensure!(status.success(), "a web console action failed against real daemons ({status})");
    Ok(())
}

/// Serves the control socket: executes each one-line request and answers with `ok` or the error.
fn serve(listener: &UnixListener, pool: &mut Pool) -> Result<()> {
    for (number, stream) in listener.incoming().enumerate() {
        let mut stream = stream?;
        let mut line = String::new();
        if BufReader::new(&stream).read_line(&mut line)? == 0 {
            break;
        }
        let words: Vec<_> = line.split_whitespace().collect();
        let answer =
            execute(pool, &words, number).map_or_else(|error| format!("{error:#}"), |()| "ok".into());
        stream.write_all(answer.as_bytes())?;
    }
    Ok(())
}

fn execute(pool: &mut Pool, words: &[&str], number: usize) -> Result<()> {
    match words {
        ["join", token] => {
            let index = pool.prepare_host()?.index();
            pool.join(index, token)?.ok()?;
            pool.host(index).start_daemon()
        }
        ["kill", names @ ..] => {
            let hosts = names.iter().map(|name| pool.host_named(name)).collect::<Result<Vec<_>>>()?;
            // Kill the daemons of all named hosts before any of their other processes, so that the pool sees the hosts
            // fail together.
            hosts.iter().copied().try_for_each(Host::kill9_daemon)?;
            hosts.into_iter().try_for_each(Host::kill9_host)
        }
        ["start", name] => pool.host_named(name)?.start_daemon(),
        ["empty-store", name] => pool.host_named(name)?.empty_store(),
        ["mount", point] => {
            SpareDisk::new(pool.dir(), &format!("disk{number}"), SPARE_DISK_BYTES)?.mount_at(Path::new(point))
        }
        ["unmount", point] => unmount(Path::new(point)),
        ["recover", name, backup] => {
            let host = pool.host_named(name)?;
            let data = host.data_dir().to_string_lossy();
            let recover = ["recover", "--data", &data, "--from", backup, "--the-majority-is-gone"];
            pool.poold_at(host.index(), &recover)?.ok().map(drop)
        }
        _ => bail!("unknown request {words:?}"),
    }
}

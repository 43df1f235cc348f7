//! A Unix socket through which the console's tests act on the machines of their pool, as in `kill h3`.

use crate::build::end_with_us;
use ::tests::disks::{SpareDisk, unmount};
use ::tests::{Host, Pool};
use anyhow::{Context, Result, bail, ensure};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::{path::Path, process::Command, thread};

const SPARE_DISK_BYTES: u64 = 4 << 30;

/// Runs a test command, and serves its requests until it exits.
pub fn run(mut spec: Command, pool: &mut Pool) -> Result<()> {
    let socket = pool.dir().join("control.sock");
    let listener = UnixListener::bind(&socket).with_context(|| format!("listen on {}", socket.display()))?;
    end_with_us(spec.env("POOL_CONTROL", &socket));
    let mut spec = spec.spawn().context("start npm")?;
    let waiter = thread::spawn(move || {
        let status = spec.wait();
        // Once npm has exited, connect to the control socket without sending a request, which makes `serve` return.
        drop(UnixStream::connect(socket));
        status
    });
    serve(&listener, pool)?;
    let status = waiter.join().ok().context("wait for npm")??;
    ensure!(status.success(), "a web console test failed against real daemons ({status})");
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

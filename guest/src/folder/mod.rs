//! Volumes that are copies of a client's folder.
//!
//! ```text
//!  boot with a new digest ─▶ the process waits ─▶ the client compares ─▶ it copies what has changed ─▶ the process starts
//! ```
//! The volume records the listing of the last copy, beside the data that the container sees. That is the common ancestor which
//! shows whether the client or the guest has changed an entry. No entry is ever deleted.

mod comparison;
mod gate;
mod writer;

pub use gate::{Gate, prepare};

use crate::sys::Tree;
use crate::volume;
use anyhow::{Context as _, Result, ensure};
use guest_protocol::Settings;
use guest_protocol::folder::{FolderRequest, Listing, MESSAGE_BYTES_MAX, SINGLE_FILES_PATH};
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, unshare};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Component, Path, PathBuf};

/// The listing of the last copy.
const RECORD: &str = ".poold-folder";

/// Exists until the first copy is complete. The record then lists what that copy may have written.
const UNFILLED: &str = ".poold-folder-unfilled";

/// Serves a session for the volume of the mount `index`, in a child of the agent.
pub fn serve(index: usize) -> Result<()> {
    // Unlike the agent, this process may be killed if a listing does not fit into memory.
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    unshare(CloneFlags::CLONE_NEWNS)?;
    let top = uncover(index)?;
    let data = volume::data_of(&top);

    let mut input = BufReader::with_capacity(writer::BUFFER_BYTES, io::stdin());
    let FolderRequest { listing, copies } = read_request(&mut input)?;
    let is_filled = !top.join(UNFILLED).exists();
    let mut comparison = comparison::compare(&listing, &read_record(&top)?, &data, is_filled)?;
    comparison.is_awaited = gate::is_closed(index);
    if !comparison.conflicts.is_empty() {
        // The container must run for its user to resolve the conflict.
        if is_filled {
            gate::open(index)?;
        }
    } else if let Some(copies) = copies {
        ensure!(copies == comparison.changed, "the volume's files have changed during the copy");
        if !is_filled {
            write_record(&top, &listing)?;
        }
        copies.iter().try_for_each(|name| writer::write(&data, name, &listing, &mut input))?;
        write_record(&top, &listing)?;
        if !is_filled {
            fs::remove_file(top.join(UNFILLED))?;
            File::open(&top)?.sync_all()?;
        }
        gate::open(index)?;
    }
    Ok(io::stdout().write_all(&serde_json::to_vec(&comparison)?).and_then(|()| io::stdout().flush())?)
}

/// Returns the top of the volume of the mount `index`. The container's part is mounted over it, so the caller must be in a
/// private mount namespace.
fn uncover(index: usize) -> Result<PathBuf> {
    let top = PathBuf::from(format!("volumes/{index}"));
    umount2(&top, MntFlags::MNT_DETACH).context("can't reach the volume")?;
    Ok(top)
}

/// Returns the client's single files with their paths in the container. The caller must be in a private mount namespace.
pub fn single_files(settings: &Settings) -> Result<Vec<(String, Tree)>> {
    let Some(index) = settings.mounts.iter().position(|mount| mount.path == SINGLE_FILES_PATH) else {
        return Ok(Vec::new());
    };
    let top = uncover(index)?;
    let data = volume::data_of(&top);
    // The volume also keeps the files that the client no longer mounts, but the record does not list them.
    let names = read_record(&top)?.into_keys().filter(|name| data.join(name).is_file());
    names.map(|name| Ok((format!("/{name}"), Tree::of(&data.join(name).to_string_lossy())?))).collect()
}

fn read_request(input: &mut BufReader<io::Stdin>) -> Result<FolderRequest> {
    let mut line = Vec::new();
    input.take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line)?;
    let request: FolderRequest = serde_json::from_slice(&line).context("can't read the folder's listing")?;
    for name in request.listing.keys() {
        let is_plain = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_plain, "the entry {name} leaves the folder");
    }
    Ok(request)
}

fn read_record(top: &Path) -> Result<Listing> {
    match File::open(top.join(RECORD)) {
        Ok(file) => {
            serde_json::from_reader(BufReader::new(file)).context("can't read the record of the last copy")
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Listing::new()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces the record, once all data that it describes is durable.
fn write_record(top: &Path, listing: &Listing) -> Result<()> {
    let temporary = top.join(format!("{RECORD}.partial"));
    let mut writer = BufWriter::new(File::create(&temporary)?);
    serde_json::to_writer(&mut writer, listing)?;
    nix::unistd::syncfs(writer.into_inner().map_err(io::IntoInnerError::into_error)?)?;
    fs::rename(temporary, top.join(RECORD))?;
    Ok(File::open(top)?.sync_all()?)
}

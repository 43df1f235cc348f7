//! Reads the daemon's requests, and answers each with one `Done` or `Failed`.

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::repository::{self, Repository};
use crate::requests::{backups, files, prune, restore, save, verify};
use backup_protocol::{Answer, Event, Failure, Reply, Request, SecretText, frame};
use backup_store::{Store, Target};
use serde::{Deserialize, de::IgnoredAny};
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::{io, os::unix::net::UnixStream, sync::Arc};

#[derive(Deserialize)]
#[serde(untagged)]
enum Incoming {
    Request(Request),
    /// A piece that was on its way when its request failed.
    Late(#[expect(dead_code, reason = "only its shape matters")] Answer),
    Unknown(IgnoredAny),
}

/// Serves requests until the daemon closes the socket. If the store could not be opened, each request fails.
///
/// Saving, verifying and pruning run on a thread that first calls `lower_priority`. A user waits for the other requests.
///
/// # Errors
/// The socket fails, or a frame is malformed.
pub fn serve(
    socket: UnixStream,
    settings: &backup_protocol::Target,
    store: Result<Arc<dyn Store>, Failure>,
    lower_priority: fn(),
) -> io::Result<()> {
    let target = store.map(|store| Arc::new(Target::new(store, settings)));
    let socket = Arc::new(socket);
    loop {
        match serve_one(&socket, &target, settings, lower_priority) {
            Err(error) if matches!(error.kind(), UnexpectedEof | BrokenPipe | ConnectionReset) => {
                return Ok(());
            }
            other => other?,
        }
    }
}

fn serve_one(
    socket: &Arc<UnixStream>,
    target: &Result<Arc<Target>, Failure>,
    settings: &backup_protocol::Target,
    lower_priority: fn(),
) -> io::Result<()> {
    let (incoming, _) = frame::read(&**socket)?;
    let daemon = &Arc::new(Daemon::new(socket.clone(), settings.bytes_per_s_max));
    let result = match (incoming, target) {
        (Incoming::Late(_), _) => return Ok(()),
        (Incoming::Unknown(_), _) => Err(Error::invalid("this release does not know it")),
        (Incoming::Request(_), Err(failure)) => Err(Error::Reported(failure.clone())),
        (Incoming::Request(request), Ok(target)) => std::thread::scope(|scope| {
            let handler = scope.spawn(|| {
                if matches!(request, Request::Save { .. } | Request::Verify { .. } | Request::Prune { .. }) {
                    lower_priority();
                }
                Session { target, password: &settings.key, daemon }.handle(request)
            });
            handler.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }),
    };
    daemon.send(&result.map_or_else(|error| Event::Failed(error.into()), Event::Done), &[])
}

struct Session<'a> {
    target: &'a Arc<Target>,
    password: &'a SecretText,
    daemon: &'a Arc<Daemon>,
}

impl Session<'_> {
    fn handle(&self, request: Request) -> Result<Reply> {
        let identity = |(id, owner)| Reply::Target { id, owner };
        match request {
            Request::Create => Ok(identity(self.target.create()?)),
            Request::Probe => Ok(identity(self.target.probe()?)),
            Request::TakeOver => Ok(identity(self.target.take_over()?)),
            Request::Repositories => {
                let paths = repository::list(self.target);
                self.target.check_readable()?;
                paths.map(Reply::Repositories)
            }
            Request::List { repository } => self.read(repository, backups::list),
            Request::Size { repository } => {
                self.read(repository, |it| Ok(Reply::Size { stored_bytes: it.inventory()?.total_bytes() }))
            }
            Request::Manifest { repository, backup } => {
                self.read(repository, |it| restore::manifest(it, backup))
            }
            Request::Restore { repository, backup, folder, options } => {
                self.read(repository, |it| restore::restore(it, backup, &folder, &options))
            }
            Request::Digests { repository, backup, folder } => {
                self.read(repository, |it| restore::digests(it, backup, &folder))
            }
            Request::Files { repository, backup, query } => {
                self.read(repository, |it| files::serve(it, backup, &query))
            }
            Request::Verify { repository, slice, slices } => {
                self.read(repository, |it| verify::verify(it, verify::Slice { number: slice, count: slices }))
            }
            Request::Save { repository, backup } => save::save(&self.owned(repository)?, &backup),
            Request::Pin { repository, backup, pinned: true } => {
                backups::pin(&self.owned(repository)?, backup)
            }
            Request::Pin { repository, backup, pinned: false } => {
                backups::unpin(&self.owned(repository)?, backup)
            }
            Request::Forget { repository, backups } => backups::forget(&self.owned(repository)?, &backups),
            Request::Prune { repository, expected, grace_ms } => {
                prune::prune(&self.owned(repository)?, &expected, grace_ms)
            }
        }
    }

    /// Runs a request that any pool may make. A share that is unmounted meanwhile looks as if files were lost, so the
    /// result counts only if the target is still there afterwards.
    fn read(&self, path: String, request: impl FnOnce(&Repository) -> Result<Reply>) -> Result<Reply> {
        self.target.check_readable()?;
        let result = request(&self.open(path)?);
        self.target.check_readable()?;
        result
    }

    fn owned(&self, path: String) -> Result<Repository> {
        self.target.check_owned()?;
        self.open(path)
    }

    fn open(&self, path: String) -> Result<Repository> {
        Repository::open(self.target.clone(), self.daemon.clone(), path, self.password)
    }
}

//! Runs the parsers on a thread that can open no file or TCP connection. The calling thread reads and sends for it.

use crate::error::FilesError;
use crate::walk;
use backup_protocol::{Event, Failure, FileQuery};
use bootdisk::browse::BrowseError;
use bootdisk::{Disk, ReadDone, ReadError};
use bytes::Bytes;
use landlock::{ABI, Access as _, AccessFs, AccessNet, Ruleset, RulesetAttr as _, RulesetError};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

/// Number of waiting messages, each with up to 1 MiB.
const QUEUE_MAX: usize = 8;
/// Stack size of the parser, which recurses once for each level of a tree.
const STACK_BYTES: usize = 16 << 20;

enum Message {
    Read { disk: usize, offset: u64, len: usize, reply: SyncSender<Result<Bytes, ReadError>> },
    Event(Event, Vec<u8>),
}

struct RelayedDisk {
    disk: usize,
    bytes: u64,
    queue: SyncSender<Message>,
}

impl Disk for RelayedDisk {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Blocks, so that a slow target or client does not run into the parser's read timeout.
    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        let (reply, result) = sync_channel(1);
        // A failure drops `reply`, which fails the read.
        drop(self.queue.send(Message::Read { disk: self.disk, offset, len, reply }));
        done(result.recv().unwrap_or_else(|closed| Err(closed.into())));
    }
}

/// Answers a query with [`Event::File`] and [`Event::Data`]. The disks and `send` are used only on the calling thread.
///
/// The requested path itself comes first. If a file system may lack its latest changes, the last entries name it with
/// that problem.
///
/// # Errors
/// The path or its file system is absent or unreadable, or a disk or `send` fails.
pub fn serve(
    disks: Vec<Arc<dyn Disk>>,
    query: &FileQuery,
    send: &mut dyn FnMut(Event, &[u8]) -> io::Result<()>,
) -> Result<(), Failure> {
    let (queue, messages) = sync_channel(QUEUE_MAX);
    let relay =
        |disk: usize| Arc::new(RelayedDisk { disk, bytes: disks[disk].bytes(), queue: queue.clone() }) as _;
    let (relayed, query) = ((0..disks.len()).map(relay).collect(), query.clone());
    let parser =
        std::thread::Builder::new().name("files".to_owned()).stack_size(STACK_BYTES).spawn(move || {
            confine().map_err(io::Error::other)?;
            walk::answer(relayed, &query, &|event, data| {
                queue.send(Message::Event(event, data.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe.into())
            })
        });
    let parser = parser.map_err(FilesError::Io)?;
    for message in messages {
        match message {
            Message::Read { disk, offset, len, reply } => {
                disks[disk].read(offset, len, Box::new(move |read| drop(reply.send(read))));
            }
            // After a failure, the parser ends at its next message.
            Message::Event(event, data) => send(event, &data).map_err(FilesError::Io)?,
        }
    }
    Ok(parser.join().unwrap_or_else(|_| Err(BrowseError::unreadable("the disk is damaged").into()))?)
}

fn confine() -> Result<(), RulesetError> {
    let rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V6))?;
    rules.handle_access(AccessNet::from_all(ABI::V6))?.create()?.restrict_self().map(drop)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_confined_thread_loses_access_to_files() {
        let folder = tempfile::tempdir().unwrap();
        let write = || std::fs::write(folder.path().join("file"), "");
        std::thread::scope(|scope| {
            scope.spawn(|| super::confine().map(|()| write()).unwrap().unwrap_err());
        });
        write().unwrap();
    }
}

//! The daemon's side of the protocol.

use crate::source::Vm;
use backup_protocol::*;
use backup_store::Store;
use std::os::{fd::OwnedFd, unix::net::UnixStream};
use std::process::{Child, Command};
use std::{path::Path, sync::Arc};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_poold-backup");
pub const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
pub const REPOSITORY: &str = "vms/ours-7";

pub struct Client {
    pub socket: UnixStream,
    pub process: Option<Child>,
    pub repository: String,
    pub permit_ms: u64,
    pub bytes_per_s_max: u64,
    /// The parts and pieces that the last backup asked for.
    pub wanted: Vec<(usize, u32)>,
    /// The totals of the last request's progress events.
    pub progress: Vec<u64>,
}

pub fn settings(location: Location, pool: &str) -> Target {
    Target {
        location,
        key: SecretText(KEY.into()),
        id: None,
        pool: Owner { id: pool.into(), name: pool.into() },
        bytes_per_s_max: 0,
    }
}

pub fn folder(path: &Path) -> Location {
    Location::Folder { path: path.to_str().unwrap().into() }
}

impl Client {
    fn new(socket: UnixStream, process: Option<Child>) -> Self {
        let (repository, wanted, progress) = (REPOSITORY.into(), Vec::new(), Vec::new());
        Self { socket, process, repository, permit_ms: 60_000, bytes_per_s_max: 0, wanted, progress }
    }

    /// Serves a store on a thread of the test.
    pub fn in_process(store: Arc<dyn Store>, pool: &str) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let settings = settings(folder(Path::new("/memory")), pool);
        std::thread::spawn(move || poold_backup::serve(theirs, &settings, Ok(store), || {}));
        Self::new(ours, None)
    }

    pub fn spawn(mut command: Command, location: Location) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let process = command.stdin(OwnedFd::from(theirs)).spawn().unwrap();
        frame::write(&ours, &settings(location, "ours"), &[]).unwrap();
        Self::new(ours, Some(process))
    }

    /// Starts the program, and creates the target if necessary.
    pub fn program(location: Location) -> Self {
        let mut client = Self::spawn(Command::new(PROGRAM), location);
        client.call(&Request::Create).unwrap();
        client
    }

    pub fn call(&mut self, request: &Request) -> Result<Reply, Failure> {
        self.exchange(request, |_, event, _| panic!("unexpected {event:?}"))
    }

    pub fn exchange(
        &mut self,
        request: &Request,
        mut handle: impl FnMut(&mut Self, Event, Vec<u8>),
    ) -> Result<Reply, Failure> {
        self.progress.clear();
        frame::write(&self.socket, request, &[]).unwrap();
        loop {
            match frame::read(&self.socket).unwrap() {
                (Event::Done(reply), _) => return Ok(reply),
                (Event::Failed(failure), _) => return Err(failure),
                (Event::Progress { total_bytes, .. }, _) => self.progress.push(total_bytes),
                (Event::MayRemove, _) => {
                    frame::write(&self.socket, &Answer::Permit { valid_ms: self.permit_ms }, &[]).unwrap()
                }
                (event, data) => handle(self, event, data),
            }
        }
    }

    pub fn try_save(&mut self, vm: &Vm, backup: NewBackup) -> Result<Saved, Failure> {
        self.wanted.clear();
        let request = Request::Save { repository: self.repository.clone(), backup: backup.into() };
        let reply = std::thread::scope(|scope| {
            self.exchange(&request, |client, event, _| {
                let Event::Wanted { part, pieces } = event else { panic!("unexpected {event:?}") };
                let mut numbers = pieces.into_iter().flatten();
                client.wanted.extend(numbers.clone().map(|number| (part, number)));
                let (socket, bytes_per_s_max) = (client.socket.try_clone().unwrap(), client.bytes_per_s_max);
                let send = move |index| {
                    frame::write(&socket, &Answer::Piece { index, bytes_per_s_max }, &vm.0[part].piece(index))
                };
                scope.spawn(move || numbers.try_for_each(send).unwrap());
            })
        })?;
        let Reply::Saved(saved) = reply else { panic!("unexpected {reply:?}") };
        Ok(saved)
    }

    /// Stores a backup, and checks that it restores.
    #[track_caller]
    pub fn save(&mut self, vm: &Vm, backup: NewBackup) -> BackupId {
        let id = self.try_save(vm, backup).unwrap().backup.id;
        self.restore(id, vm).unwrap();
        id
    }

    /// Restores all disks. Wrong data is a panic, and so is success with missing data.
    pub fn restore(&mut self, backup: BackupId, vm: &Vm) -> Result<(), Failure> {
        for disk in &vm.0 {
            let mut numbers = disk.seeds.keys();
            let (repository, folder) = (self.repository.clone(), disk.part.folder.clone());
            self.exchange(
                &Request::Restore { repository, backup, folder, options: Default::default() },
                |_, event, data| {
                    let number = *numbers.next().unwrap();
                    assert!(
                        matches!(event, Event::Data { offset } if offset == disk.part.piece(number).start)
                    );
                    assert!(data == disk.piece(number), "piece {number} differs");
                },
            )?;
            assert_eq!(numbers.next(), None);
        }
        Ok(())
    }

    pub fn list(&mut self) -> Listing {
        match self.call(&Request::List { repository: self.repository.clone() }) {
            Ok(Reply::Listing(listing)) => listing,
            other => panic!("unexpected {other:?}"),
        }
    }

    pub fn set_pinned(&mut self, backup: BackupId, pinned: bool) -> Result<Reply, Failure> {
        self.call(&Request::Pin { repository: self.repository.clone(), backup, pinned })
    }

    pub fn forget(&mut self, backups: &[BackupId]) -> Result<Reply, Failure> {
        self.call(&Request::Forget { repository: self.repository.clone(), backups: backups.into() })
    }

    /// Prunes without a grace period, and returns the repository's size.
    pub fn prune(&mut self, expected: &[BackupId]) -> Result<u64, Failure> {
        match self.call(&Request::Prune {
            repository: self.repository.clone(),
            expected: expected.into(),
            grace_ms: 0,
        })? {
            Reply::Pruned { stored_bytes } => Ok(stored_bytes),
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Marks and then removes the unused packs.
    #[track_caller]
    pub fn prune_twice(&mut self, expected: &[BackupId]) -> u64 {
        self.prune(expected).unwrap();
        self.prune(expected).unwrap()
    }

    pub fn verify(&mut self) -> Result<Verified, Failure> {
        self.verify_slice(0, 1)
    }

    pub fn verify_slice(&mut self, slice: u32, slices: u32) -> Result<Verified, Failure> {
        match self.call(&Request::Verify { repository: self.repository.clone(), slice, slices })? {
            Reply::Verified(verified) => Ok(verified),
            other => panic!("unexpected {other:?}"),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            process.kill().and_then(|()| process.wait()).unwrap();
        }
    }
}

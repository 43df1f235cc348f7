//! A target in memory that fails or lies on demand.

use crate::client::{Client, REPOSITORY};
use backup_protocol::Request;
use backup_store::{Store, StoredFile};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    List,
    Read,
    Write,
    Remove,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Fail,
    /// The error of a bad sector.
    IoError,
    /// The server refuses the call for now.
    Throttle,
    /// A write takes effect, but reports an error.
    FailLate,
    /// A write or removal is only acknowledged; a read finds no file.
    Drop,
    Truncate,
    Flip,
    /// A file is lost once it has been read.
    Vanish,
    /// A listing lacks the paths that contain this text.
    Omit(&'static str),
}

type Hook = Box<dyn FnMut(Call, &str) -> Option<Fault> + Send>;

/// Clones share their files.
#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<BTreeMap<String, Bytes>>>);

struct Faulty {
    memory: Memory,
    hook: Mutex<Hook>,
}

impl Memory {
    /// Creates a target, and connects to it.
    pub fn create() -> (Self, Client) {
        let memory = Self::default();
        let mut client = memory.client("ours");
        client.call(&Request::Create).unwrap();
        (memory, client)
    }

    pub fn files(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock().unwrap()
    }

    pub fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.files().clone())))
    }

    /// Returns the repository's files whose names have this prefix, largest first.
    pub fn paths(&self, prefix: &str) -> Vec<String> {
        let (files, prefix) = (self.files(), format!("{REPOSITORY}/{prefix}"));
        let mut paths: Vec<_> = files.keys().filter(|path| path.starts_with(&prefix)).cloned().collect();
        paths.sort_by_key(|path| std::cmp::Reverse(files[path].len()));
        paths
    }

    pub fn damage(&self, path: &str, fault: Fault) {
        let data = self.files().remove(path).unwrap();
        self.files().extend(distort(data, Some(fault)).map(|data| (path.into(), data)));
    }

    pub fn client(&self, pool: &str) -> Client {
        self.connect(pool, Box::new(|_, _| None))
    }

    /// Connects with a hook that runs before each call and chooses its fault.
    pub fn faulty(&self, hook: impl FnMut(Call, &str) -> Option<Fault> + Send + 'static) -> Client {
        self.connect("ours", Box::new(hook))
    }

    /// Connects with a fault in each such call on a path that contains `text`.
    pub fn failing(&self, call: Call, text: &'static str, fault: Fault) -> Client {
        self.faulty(move |made, path| (made == call && path.contains(text)).then_some(fault))
    }

    /// Connects, and runs `action` before the first such call on a path that contains `text`.
    pub fn interrupted(
        &self,
        call: Call,
        text: &'static str,
        action: impl FnOnce(Self) + Send + 'static,
    ) -> Client {
        let (memory, mut action) = (self.clone(), Some(action));
        self.faulty(move |made, path| {
            action.take_if(|_| made == call && path.contains(text))?(memory.clone());
            None
        })
    }

    fn connect(&self, pool: &str, hook: Hook) -> Client {
        Client::in_process(Arc::new(Faulty { memory: self.clone(), hook: Mutex::new(hook) }), pool)
    }
}

/// A flipped bit hits the first blob of a pack, and truncation the last third.
fn distort(data: Bytes, fault: Option<Fault>) -> Option<Bytes> {
    match fault {
        Some(Fault::Drop) => None,
        Some(Fault::Truncate) => Some(data.slice(..data.len() * 2 / 3)),
        Some(Fault::Flip) => {
            let mut flipped = data.to_vec();
            flipped[20 % data.len()] ^= 1;
            Some(flipped.into())
        }
        _ => Some(data),
    }
}

impl Faulty {
    fn fault(&self, call: Call, path: &str) -> io::Result<Option<Fault>> {
        match self.hook.lock().unwrap()(call, path) {
            Some(Fault::Fail) => Err(ErrorKind::TimedOut.into()),
            Some(Fault::IoError) => Err(ErrorKind::InvalidData.into()),
            Some(Fault::Throttle) => Err(io::Error::other("503 SlowDown")),
            other => Ok(other),
        }
    }
}

fn below<'a>(folder: &str, path: &'a str) -> Option<&'a str> {
    if folder.is_empty() { Some(path) } else { path.strip_prefix(folder)?.strip_prefix('/') }
}

impl Store for Faulty {
    fn list(&self, folder: &str) -> io::Result<Vec<StoredFile>> {
        let fault = self.fault(Call::List, folder)?;
        let is_omitted = |path: &str| matches!(fault, Some(Fault::Omit(text)) if path.contains(text));
        let files = self.memory.files();
        let listed = files.iter().filter(|(path, _)| below(folder, path).is_some() && !is_omitted(path));
        Ok(listed
            .map(|(path, data)| StoredFile { path: path.clone(), size_bytes: data.len() as u64 })
            .collect())
    }

    fn folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let name = |file: StoredFile| Some(below(folder, &file.path)?.split_once('/')?.0.to_owned());
        Ok(Vec::from_iter(self.list(folder)?.into_iter().filter_map(name).collect::<BTreeSet<_>>()))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let fault = self.fault(Call::Read, path)?;
        let mut files = self.memory.files();
        let data = if fault == Some(Fault::Vanish) { files.remove(path) } else { files.get(path).cloned() };
        let data = data.ok_or(ErrorKind::NotFound)?;
        let range = range.map_or(0..data.len(), |range| range.start as usize..range.end as usize);
        let part = data.slice_ref(data.get(range).ok_or(ErrorKind::UnexpectedEof)?);
        Ok(distort(part, fault).ok_or(ErrorKind::NotFound)?)
    }

    fn write(&self, path: &str, data: Bytes) -> io::Result<()> {
        let fault = self.fault(Call::Write, path)?;
        self.memory.files().extend(distort(data, fault).map(|data| (path.into(), data)));
        if fault == Some(Fault::FailLate) { Err(ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        if self.fault(Call::Remove, path)?.is_none() {
            self.memory.files().remove(path);
        }
        Ok(())
    }
}

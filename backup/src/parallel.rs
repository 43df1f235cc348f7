//! Parallel loops with a fixed number of threads, so that memory use does not depend on the host's processors.

use crate::error::Result;
use std::sync::{Mutex, MutexGuard, OnceLock, mpsc};
use std::thread;

/// Threads that compress pieces or check packs. Each holds one of them in memory.
pub const WORKERS: usize = 4;
/// Threads that read small files or pieces, and mostly wait for the target.
pub const READERS: usize = 8;

/// Locks a mutex, and passes on the panic of a thread that held it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("another thread has panicked")
}

/// Processes items in any order, until the first error.
pub fn for_each<T>(
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    let (items, failure) = (Mutex::new(items.fuse()), OnceLock::new());
    let next = || {
        let mut items = lock(&items);
        if failure.get().is_some() { None } else { items.next() }
    };
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                if let Err(error) = std::iter::from_fn(next).try_for_each(&work) {
                    failure.get_or_init(|| error);
                }
            });
        }
    });
    failure.into_inner().map_or(Ok(()), Err)
}

/// Passes the results of `read` to `consume` in order, until the first error. Each thread is one item ahead.
pub fn read_ahead<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    read: impl Fn(&T) -> Result<R> + Sync,
    mut consume: impl FnMut(&T, R) -> Result<()>,
) -> Result<()> {
    thread::scope(|scope| {
        let start = |first: usize| {
            let (sender, receiver) = mpsc::sync_channel(0);
            let mut results = items[first..].iter().step_by(threads).map(&read);
            scope.spawn(move || results.all(|result| sender.send(result).is_ok()));
            receiver
        };
        let receivers: Vec<_> = (0..threads.min(items.len())).map(start).collect();
        for (item, receiver) in items.iter().zip(receivers.iter().cycle()) {
            consume(item, receiver.recv().expect("a reader has panicked")?)?;
        }
        Ok(())
    })
}

//! Writes log lines on a thread of their own, so that a stalled disk or journal blocks no other thread.
//!
//! A caller waits briefly for its line, which is therefore written before a crash. After a timeout no caller waits
//! until the thread has caught up, and lines beyond the queue's capacity are dropped and counted.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_millis(100);
const QUEUE_LINES: usize = 1_024;

/// A line, and a sender that is dropped once it is written.
type Job = (Vec<u8>, SyncSender<()>);

/// Handle of the thread, which ends with the last clone.
#[derive(Clone)]
pub struct LogThread {
    queue: SyncSender<Job>,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    is_stalled: AtomicBool,
    dropped: AtomicU64,
}

impl LogThread {
    pub fn start(write: impl FnMut(&[u8]) + Send + 'static) -> io::Result<Self> {
        let (queue, jobs) = mpsc::sync_channel(QUEUE_LINES);
        let handle = Self { queue, backlog: Arc::default() };
        let backlog = handle.backlog.clone();
        std::thread::Builder::new().name("log".to_owned()).spawn(move || run(&jobs, &backlog, write))?;
        Ok(handle)
    }

    pub fn write(&self, line: &[u8]) {
        let Backlog { is_stalled, dropped } = &*self.backlog;
        let (done, written) = mpsc::sync_channel(0);
        if self.queue.try_send((line.to_vec(), done)).is_err() {
            dropped.fetch_add(1, Relaxed);
        } else if !is_stalled.load(Relaxed)
            && written.recv_timeout(WAIT_MAX) == Err(RecvTimeoutError::Timeout)
        {
            is_stalled.store(true, Relaxed);
        }
    }
}

fn run(jobs: &Receiver<Job>, backlog: &Backlog, mut write: impl FnMut(&[u8])) {
    while let Ok(first) = jobs.recv() {
        for (line, _done) in std::iter::once(first).chain(jobs.try_iter()) {
            write(&line);
        }
        backlog.is_stalled.store(false, Relaxed);
        let dropped = backlog.dropped.swap(0, Relaxed);
        if dropped > 0 {
            write(format!("poold: {dropped} log lines were dropped while the log was stalled\n").as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_log_blocks_no_caller_and_counts_the_dropped_lines() {
        let (disk, written) = mpsc::sync_channel(0);
        let log = LogThread::start(move |line| disk.send(String::from_utf8(line.to_vec()).unwrap()).unwrap())
            .unwrap();
        (0..2 * QUEUE_LINES).for_each(|_| log.write(b"line"));
        drop(log);
        let mut lines: Vec<String> = written.iter().collect();
        let notice = lines.pop().unwrap();
        assert!(lines.len() >= QUEUE_LINES);
        assert!(notice.contains(&format!(" {} log lines", 2 * QUEUE_LINES - lines.len())), "{notice}");
    }
}

//! The worker thread of a virtio device. It runs on a queue notification, on input from the device's external
//! descriptor, and optionally at an interval.

use super::device::VirtioDevice;
use nix::errno::Errno;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use vmm_sys_util::eventfd::EventFd;

/// A device's worker thread, which is stopped and joined on drop.
pub struct Worker {
    kick: EventFd,
    end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    /// Starts a thread that processes `device` whenever `kick` is signalled. `kick` must be non-blocking.
    ///
    /// # Errors
    /// The thread can't be created.
    pub fn spawn(name: String, device: Arc<dyn VirtioDevice>, kick: EventFd) -> io::Result<Self> {
        let end = Arc::new(AtomicBool::new(false));
        let (wait, ended) = (kick.try_clone()?, end.clone());
        let work = move || {
            while wait_for_work(&wait, device.poll_fd(), device.poll_interval())
                && !ended.load(Ordering::SeqCst)
            {
                device.process();
            }
        };
        let thread = std::thread::Builder::new().name(name).spawn(work)?;
        Ok(Self { kick, end, thread: Some(thread) })
    }

    /// Wakes the device's worker thread, for state changes that none of the file descriptors it polls would signal.
    pub fn wake(&self) {
        if let Err(error) = self.kick.write(1) {
            // The write fails only if the eventfd counter is saturated, in which case the thread is already awake.
            tracing::debug!(%error, "kick");
        }
    }
}

/// Waits for a queue notification (`kick`), readable input or the timeout. Returns `false` if `poll` fails.
fn wait_for_work(kick: &EventFd, input: Option<RawFd>, longest: Option<Duration>) -> bool {
    let readable = |fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    let mut fds = vec![readable(kick.as_raw_fd())];
    fds.extend(input.map(readable));
    // A negative timeout makes `poll` wait indefinitely.
    let longest = longest.map_or(-1, |longest| i32::try_from(longest.as_millis()).unwrap_or(i32::MAX));
    // SAFETY: pointer and length describe the vector `fds`. The caller and its device keep the descriptors open.
    let ready = unsafe { libc::poll(fds.as_mut_ptr(), fds.len() as libc::nfds_t, longest) };
    match Errno::result(ready) {
        Ok(_) | Err(Errno::EINTR) => {}
        Err(error) => {
            tracing::error!(%error, "a device's thread can't wait");
            return false;
        }
    }
    // Consume the kick before processing the queues, so that a kick during processing isn't lost. The read fails
    // harmlessly if there was no kick.
    drop(kick.read());
    true
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.end.store(true, Ordering::SeqCst);
        self.wake();
        if let Some(thread) = self.thread.take() {
            // Ignore a panic of the worker thread; its message was already printed.
            drop(thread.join());
        }
    }
}

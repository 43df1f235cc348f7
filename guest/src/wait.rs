//! The descriptors and the deadline for which one turn of the event loop waits.

use nix::poll::{PollFd, PollFlags, ppoll};
use std::os::fd::AsFd;
use std::time::Instant;

#[derive(Default)]
pub struct Wait<'a> {
    fds: Vec<PollFd<'a>>,
    deadline: Option<Instant>,
}

impl<'a> Wait<'a> {
    pub fn readable(&mut self, fd: &'a impl AsFd) {
        self.fds.push(PollFd::new(fd.as_fd(), PollFlags::POLLIN));
    }

    pub fn writable(&mut self, fd: &'a impl AsFd) {
        self.fds.push(PollFd::new(fd.as_fd(), PollFlags::POLLOUT));
    }

    pub fn until(&mut self, deadlines: impl IntoIterator<Item = Instant>) {
        self.deadline = deadlines.into_iter().chain(self.deadline).min();
    }

    /// Blocks until a descriptor is ready or the earliest deadline has passed.
    pub fn block(mut self) {
        let timeout = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()).into());
        // An interrupted call only causes one more turn of the loop.
        let _ = ppoll(&mut self.fds, timeout, None);
    }
}

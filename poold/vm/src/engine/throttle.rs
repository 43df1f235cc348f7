//! vCPU throttling for a guest that dirties memory faster than a migration can send it. Each vCPU sleeps for its own
//! share of every period.
//!
//! The throttling thread exists only while a vCPU is throttled. A sleep is neither a pause nor a hold: it ends by
//! itself, and pausing the VM for a lease expiry or a switchover does not wait for it. Throttling therefore can't run a
//! VM without a lease or undo a pause.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Length of one cycle in which a throttled vCPU runs and then sleeps. It is short enough that the guest seems slow
/// rather than frozen, and long compared with the tens of microseconds that a guest exit takes.
const PERIOD: Duration = Duration::from_millis(20);

/// Maximum vCPU throttling, in percent. The guest must keep making some progress, or its clocks and watchdogs fail.
pub const PERCENT_MAX: u8 = 99;

/// Interface for throttling vCPUs, which each engine implements.
pub trait ThrottleVcpus {
    /// Keeps one vCPU out of the guest until the given time.
    fn rest(&self, vcpu: usize, until: Instant);
}

/// Handle to the vCPU throttling of one VM.
pub struct Throttle<M> {
    machine: Arc<M>,
    worker: Mutex<Option<Worker>>,
}

struct Worker {
    percents: Sender<Vec<u8>>,
    thread: JoinHandle<()>,
}

impl<M: ThrottleVcpus + Send + Sync + 'static> Throttle<M> {
    /// Creates a throttle that is initially off.
    pub fn new(machine: Arc<M>) -> Self {
        Self { machine, worker: Mutex::new(None) }
    }

    /// Throttles vCPU `i` by `percents[i]`; vCPUs without an entry run at full speed. If all are zero, no new sleep
    /// starts after this returns, and a current one ends within a period.
    ///
    /// # Errors
    /// The throttling thread can't be started.
    pub fn set(&self, percents: &[u8]) -> io::Result<()> {
        let mut worker = self.worker.lock().unwrap_or_else(PoisonError::into_inner);
        if percents.iter().all(|percent| *percent == 0) {
            if let Some(worker) = worker.take() {
                worker.end();
            }
            return Ok(());
        }
        let percents = percents.iter().map(|percent| *percent.min(&PERCENT_MAX)).collect();
        match &*worker {
            // Ignore the result: the send can't fail, because the throttling thread runs until this sender is dropped.
            Some(worker) => drop(worker.percents.send(percents)),
            None => *worker = Some(Worker::spawn(self.machine.clone(), percents)?),
        }
        Ok(())
    }
}

impl<M> Drop for Throttle<M> {
    fn drop(&mut self) {
        if let Some(worker) = self.worker.get_mut().unwrap_or_else(PoisonError::into_inner).take() {
            worker.end();
        }
    }
}

impl Worker {
    fn spawn<M: ThrottleVcpus + Send + Sync + 'static>(machine: Arc<M>, first: Vec<u8>) -> io::Result<Self> {
        let (percents, inbox) = mpsc::channel();
        let run = move || run(&*machine, &inbox, first);
        let thread = thread::Builder::new().name("throttle".to_owned()).spawn(run)?;
        Ok(Self { percents, thread })
    }

    fn end(self) {
        drop(self.percents);
        // Ignore a panic of the thread, which has already been printed.
        let _ = self.thread.join();
    }
}

/// Puts the vCPUs to sleep at the start of every period, until the handle is dropped.
fn run<M: ThrottleVcpus>(machine: &M, inbox: &Receiver<Vec<u8>>, mut percents: Vec<u8>) {
    loop {
        let begun = Instant::now();
        for (vcpu, percent) in percents.iter().enumerate().filter(|(_, percent)| **percent > 0) {
            machine.rest(vcpu, begun + PERIOD * u32::from(*percent) / 100);
        }
        match inbox.recv_timeout(PERIOD) {
            Ok(next) => percents = next,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake throttle that records each requested vCPU sleep: the vCPU's index and the duration.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<(usize, Duration)>>);

    impl ThrottleVcpus for Recorder {
        fn rest(&self, vcpu: usize, until: Instant) {
            let length = until.saturating_duration_since(Instant::now());
            self.0.lock().unwrap().push((vcpu, length));
        }
    }

    fn wait_for(recorder: &Recorder, count: usize) -> Vec<(usize, Duration)> {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let told = recorder.0.lock().unwrap().clone();
            if told.len() >= count {
                return told;
            }
            assert!(Instant::now() < deadline, "nobody rests: {told:?}");
            thread::yield_now();
        }
    }

    #[test]
    fn each_vcpu_rests_for_its_own_part_of_every_period() {
        let machine = Arc::new(Recorder::default());
        let throttle = Throttle::new(machine.clone());
        throttle.set(&[75, 0, 25]).unwrap();
        let told = wait_for(&machine, 6);
        assert!(told.iter().all(|(vcpu, _)| *vcpu != 1), "{told:?}");
        assert!(told.iter().all(|(vcpu, length)| *length <= PERIOD * [3, 0, 1][*vcpu] / 4), "{told:?}");
        assert!(told.iter().any(|(vcpu, length)| *vcpu == 0 && *length > PERIOD / 4), "{told:?}");
        throttle.set(&[0, 50]).unwrap();
        let before = machine.0.lock().unwrap().len();
        let told = wait_for(&machine, before + 4);
        assert!(told[before + 2..].iter().all(|(vcpu, _)| *vcpu == 1), "{told:?}");
        throttle.set(&[]).unwrap();
        let ended = machine.0.lock().unwrap().len();
        throttle.set(&[0, 0]).unwrap();
        drop(throttle);
        assert_eq!(machine.0.lock().unwrap().len(), ended, "nobody is left who could tell them");
    }
}

//! openraft's runtime for tests: tokio's by default, or a deterministic one with its own clock and random source on a
//! simulating thread.
//!
//! ```text
//!  simulate(seed, history) ─▶ run all tasks until each waits ─▶ set the clock to the earliest timer ─▶ wake it ─▶ …
//! ```
//! The simulation runs on one thread and time advances only between events, so a simulated hour takes only as long as
//! its work. Random values such as election timeouts come from the seed. All of openraft's tasks and timers use this
//! runtime.
//!
//! tokio's own random source must not matter. It orders the wake-ups of a watch channel, so woken tasks run in the order
//! of their creation. It also picks among the ready branches of `select!`, so timers expire one at a time.

use futures::future::LocalBoxFuture;
use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use rand::Rng as _;
use sim_core::agenda::{Agenda, Ticket};
use sim_core::random::Random;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::sync::oneshot;

/// Per-thread state of the simulated async runtime.
struct Simulation {
    now: Duration,
    timers: Agenda<Waker>,
    rng: Random,
    /// The unfinished tasks by number, except the one that is being polled.
    tasks: BTreeMap<u64, (LocalBoxFuture<'static, ()>, Waker)>,
    spawned: u64,
    woken: Woken,
}

type Woken = Arc<Mutex<BTreeSet<u64>>>;

struct TaskWaker(u64, Woken);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().insert(self.0);
    }
}

impl Simulation {
    fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.spawned += 1;
        let waker = Waker::from(Arc::new(TaskWaker(self.spawned, self.woken.clone())));
        waker.wake_by_ref();
        self.tasks.insert(self.spawned, (Box::pin(task), waker));
    }
}

fn run_until_stalled() {
    let take_woken = |simulation: &mut Simulation| std::mem::take(&mut *simulation.woken.lock().unwrap());
    while let Some(woken) = simulated(take_woken).filter(|it| !it.is_empty()) {
        for number in woken {
            let Some((mut task, waker)) = simulated(|it| it.tasks.remove(&number)).flatten() else {
                continue;
            };
            if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                simulated(|it| it.tasks.insert(number, (task, waker)));
            }
        }
    }
}

/// Ends the simulation, also after a panic. Its tasks use the thread-local while they are dropped.
struct Cleanup;

impl Drop for Cleanup {
    fn drop(&mut self) {
        drop(SIMULATION.take());
    }
}

thread_local! {
    static SIMULATION: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// Runs a closure on this thread's simulation, or returns `None` if the thread has none.
fn simulated<T>(with: impl FnOnce(&mut Simulation) -> T) -> Option<T> {
    SIMULATION.with_borrow_mut(|simulation| simulation.as_mut().map(with))
}

/// Returns the simulated time, or CLOCK_BOOTTIME outside a simulation.
pub fn now() -> Duration {
    simulated(|simulation| simulation.now).unwrap_or_else(crate::clock::boottime)
}

/// Runs a scenario to its end on this thread, in simulated time.
///
/// # Panics
/// The scenario deadlocks: no task can run and no timer is pending.
pub fn simulate<T: 'static>(seed: u64, history: impl Future<Output = T> + 'static) -> T {
    let mut simulation = Simulation {
        now: Duration::ZERO,
        timers: Agenda::default(),
        rng: Random::new(seed),
        tasks: BTreeMap::new(),
        spawned: 0,
        woken: Woken::default(),
    };
    let result = Rc::new(Cell::new(None));
    let kept = result.clone();
    simulation.spawn(async move { kept.set(Some(history.await)) });
    SIMULATION.set(Some(simulation));
    let _cleanup = Cleanup;
    loop {
        run_until_stalled();
        if let Some(end) = result.take() {
            break end;
        }
        let next = simulated(|simulation| {
            let (deadline, waker) = simulation.timers.next_until(Duration::MAX)?;
            simulation.now = simulation.now.max(deadline);
            Some(waker)
        });
        next.flatten().expect("a history goes on until its end").wake();
    }
}

/// An instant in simulated time, or in real time outside a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TestInstant(Duration);

fn machine_start() -> tokio::time::Instant {
    static START: OnceLock<tokio::time::Instant> = OnceLock::new();
    *START.get_or_init(tokio::time::Instant::now)
}

impl openraft::Instant for TestInstant {
    fn now() -> Self {
        Self(simulated(|simulation| simulation.now).unwrap_or_else(|| machine_start().elapsed()))
    }
}

impl Add<Duration> for TestInstant {
    type Output = Self;
    fn add(self, more: Duration) -> Self {
        Self(self.0 + more)
    }
}

impl AddAssign<Duration> for TestInstant {
    fn add_assign(&mut self, more: Duration) {
        self.0 += more;
    }
}

impl Sub<Duration> for TestInstant {
    type Output = Self;
    fn sub(self, less: Duration) -> Self {
        Self(self.0.saturating_sub(less))
    }
}

impl Sub for TestInstant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl SubAssign<Duration> for TestInstant {
    fn sub_assign(&mut self, less: Duration) {
        *self = *self - less;
    }
}

/// A future that sleeps until a real or simulated instant.
pub enum TestSleep {
    Machine(Pin<Box<tokio::time::Sleep>>),
    Simulated { deadline: Duration, set: Option<Ticket> },
}

impl Future for TestSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match self.get_mut() {
            Self::Machine(sleep) => sleep.as_mut().poll(context),
            Self::Simulated { deadline, set } => {
                // Return the cancelled timer's waker out of the closure, so that it is dropped only after the
                // simulation is no longer borrowed.
                let looked = simulated(|simulation| {
                    let was_set = set.is_some();
                    let before = set.take().and_then(|old| simulation.timers.cancel(old));
                    if was_set && before.is_none() {
                        return (Poll::Ready(()), before);
                    }
                    *set = Some(simulation.timers.plan(*deadline, context.waker().clone()));
                    (Poll::Pending, before)
                });
                looked.map_or(Poll::Ready(()), |(poll, _)| poll)
            }
        }
    }
}

impl Drop for TestSleep {
    fn drop(&mut self) {
        if let Self::Simulated { set: Some(set), .. } = self {
            let waker = simulated(|simulation| simulation.timers.cancel(*set));
            drop(waker);
        }
    }
}

/// Sleeps for this long in simulated time.
pub fn pass(time: Duration) -> TestSleep {
    TestRuntime::sleep(time)
}

/// The error that a `TestTimeout` returns when it expires.
#[derive(Debug, thiserror::Error)]
#[error("it took too long")]
pub struct Elapsed;

/// A future with a timeout in real or simulated time.
pub struct TestTimeout<T> {
    future: Pin<Box<T>>,
    sleep: TestSleep,
}

impl<T: Future> Future for TestTimeout<T> {
    type Output = Result<T::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut self.sleep).poll(context).map(|()| Err(Elapsed))
    }
}

/// Join handle of a real or simulated task.
pub enum TestHandle<T> {
    Machine(tokio::task::JoinHandle<T>),
    Simulated(oneshot::Receiver<T>),
}

/// Error for a task that ended without a result.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Machine(#[from] tokio::task::JoinError),
    #[error("the task is gone")]
    Simulated,
}

impl<T> Future for TestHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Machine(handle) => Pin::new(handle).poll(context).map_err(JoinError::Machine),
            Self::Simulated(end) => Pin::new(end).poll(context).map_err(|_| JoinError::Simulated),
        }
    }
}

/// Random source that is seeded by the simulation, if there is one.
pub struct TestRng;

impl rand_of_openraft::RngCore for TestRng {
    fn next_u32(&mut self) -> u32 {
        simulated(|simulation| simulation.rng.next_u32()).unwrap_or_else(rand::random)
    }

    fn next_u64(&mut self) -> u64 {
        simulated(|simulation| simulation.rng.next_u64()).unwrap_or_else(rand::random)
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.next_u32().to_le_bytes()[0]);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand_of_openraft::Error> {
        self.fill_bytes(bytes);
        Ok(())
    }
}

/// openraft runtime for tests; see the [module documentation](self).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TestRuntime;

impl AsyncRuntime for TestRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = TestHandle<T>;
    type Sleep = TestSleep;
    type Instant = TestInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = TestTimeout<T>;
    type ThreadLocalRng = TestRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiver<T: OptionalSend> = oneshot::Receiver<T>;
    type OneshotReceiverError = oneshot::error::RecvError;

    fn spawn<T>(future: T) -> TestHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match simulated(|_| ()) {
            None => TestHandle::Machine(tokio::spawn(future)),
            Some(()) => {
                let (done, end) = oneshot::channel();
                let task = async move {
                    // Ignore a send error: the task's join handle may have been dropped.
                    let _ = done.send(future.await);
                };
                simulated(|simulation| simulation.spawn(task));
                TestHandle::Simulated(end)
            }
        }
    }

    fn sleep(duration: Duration) -> TestSleep {
        Self::sleep_until(<TestInstant as openraft::Instant>::now() + duration)
    }

    fn sleep_until(deadline: TestInstant) -> TestSleep {
        match simulated(|_| ()) {
            None => TestSleep::Machine(Box::pin(tokio::time::sleep_until(machine_start() + deadline.0))),
            Some(()) => TestSleep::Simulated { deadline: deadline.0, set: None },
        }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> TestTimeout<F> {
        TestTimeout { future: Box::pin(future), sleep: Self::sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: TestInstant,
        future: F,
    ) -> TestTimeout<F> {
        TestTimeout { future: Box::pin(future), sleep: Self::sleep_until(deadline) }
    }

    fn is_panic(error: &JoinError) -> bool {
        matches!(error, JoinError::Machine(error) if error.is_panic())
    }

    fn thread_rng() -> TestRng {
        TestRng
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, oneshot::Receiver<T>) {
        TokioRuntime::oneshot()
    }
}

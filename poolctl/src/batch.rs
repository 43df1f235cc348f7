//! Runs a command for several objects. A failure for one object does not stop the others.
//!
//! ```text
//!  names ─▶ start each ─▶ wait for each ─▶ all succeeded: exit 0
//!               └── failures are printed ──┴─▶ their common exit code, or 1
//! ```
//! With a single name, that object's failure is the command's failure.

use crate::{
    failure::{Exit, Failure},
    output,
    session::Session,
};
use std::ops::ControlFlow;

/// Collects the exit codes of the failures of a command that acts on several objects.
struct Tally {
    objects: usize,
    exits: Vec<Exit>,
}

impl Tally {
    /// Reports one object's failure. Returns `Break` for a failure that would affect all other objects too.
    fn note(&mut self, failure: Failure, session: &Session) -> ControlFlow<Failure> {
        if failure.reason == crate::client::dry_run::COLLECTED {
            return ControlFlow::Continue(());
        }
        let is_for_all = matches!(failure.exit, Exit::NoQuorum | Exit::TimedOut | Exit::Denied);
        if self.objects == 1 || is_for_all {
            return ControlFlow::Break(failure);
        }
        self.exits.push(failure.exit);
        let _ = output::report(&failure, session.output.format());
        ControlFlow::Continue(())
    }

    fn end(self) -> Result<(), Failure> {
        let Some(first) = self.exits.first().copied() else { return Ok(()) };
        let exit = if self.exits.iter().all(|exit| *exit == first) { first } else { Exit::Failed };
        let cause = format!("{} of {} failed", self.exits.len(), self.objects);
        Err(Failure::new(exit, "SOME_FAILED", "", cause))
    }
}

/// Extends a timeout failure, which names only one object of a batch, with the number of other unfinished objects and
/// their state, `fate`.
fn with_others(failure: Failure, fate: &str, others: usize) -> Failure {
    if others == 0 || failure.exit != Exit::TimedOut {
        return failure;
    }
    let cause = format!("{}; others {fate}: {others}", failure.cause);
    Failure { cause, ..failure }.with_remedy("`poolctl task list --state running` lists the running tasks")
}

/// Runs `work` for each object sequentially.
///
/// # Errors
/// Fails if `work` fails for any object.
pub async fn each<T>(
    session: &mut Session,
    objects: Vec<T>,
    mut work: impl AsyncFnMut(&mut Session, T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut tally = Tally { objects: objects.len(), exits: Vec::new() };
    let mut objects = objects.into_iter();
    while let Some(object) = objects.next() {
        if let Err(failure) = work(session, object).await
            && let ControlFlow::Break(failure) = tally.note(failure, session)
        {
            return Err(with_others(failure, "not begun", objects.len()));
        }
    }
    tally.end()
}

/// Starts an operation for all objects, then waits for each, so that the operations run concurrently in the pool.
///
/// # Errors
/// Fails if the operation fails for any object.
pub async fn together<T, B>(
    session: &mut Session,
    objects: Vec<T>,
    mut begin: impl AsyncFnMut(&mut Session, T) -> Result<B, Failure>,
    mut end: impl AsyncFnMut(&mut Session, B) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut tally = Tally { objects: objects.len(), exits: Vec::new() };
    let mut begun = Vec::new();
    for object in objects {
        match begin(session, object).await {
            Ok(work) => begun.push(work),
            Err(failure) => {
                if let ControlFlow::Break(failure) = tally.note(failure, session) {
                    return Err(with_others(failure, "begun", begun.len()));
                }
            }
        }
    }
    let mut begun = begun.into_iter();
    while let Some(work) = begun.next() {
        if let Err(failure) = end(session, work).await
            && let ControlFlow::Break(failure) = tally.note(failure, session)
        {
            return Err(with_others(failure, "begun", begun.len()));
        }
    }
    tally.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_is_the_one_that_all_failures_have() {
        let ended = |exits: &[Exit]| Tally { objects: 3, exits: exits.to_vec() }.end();
        assert_eq!(ended(&[]), Ok(()));
        let failure = ended(&[Exit::NotFound, Exit::NotFound]).unwrap_err();
        assert_eq!((failure.exit, failure.cause.as_str()), (Exit::NotFound, "2 of 3 failed"));
        assert_eq!(ended(&[Exit::NotFound, Exit::Blocked]).unwrap_err().exit, Exit::Failed);
    }

    #[test]
    fn a_command_whose_time_is_over_tells_of_all_its_objects() {
        let over = || Failure::new(Exit::TimedOut, "TIMED_OUT", "task-20", "it continues");
        assert_eq!(with_others(over(), "not begun", 0), over());
        let told = with_others(over(), "not begun", 2);
        assert_eq!(told.cause, "it continues; others not begun: 2");
        assert!(told.remedy.contains("poolctl task list"), "{}", told.remedy);
        let denied = || Failure::new(Exit::Denied, "DENIED", "vm a", "no");
        assert_eq!(with_others(denied(), "not begun", 2), denied());
    }
}

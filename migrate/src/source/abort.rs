//! Abort of a migration: the VM continues on the source as if nothing had happened.
//!
//! ```text
//! from Pausing ─▶ WaitingForPause ─▶ Resuming ─▶ StoppingTracking ─▶ Aborted
//! from Saving … Proposed, Committed, Done ┘  │         ▲
//! from Copying, Greeting ─────────────────│────────────┘
//!                                         └─ resume failed ─▶ Lost
//! ```

use super::aborting::{Aborting, Step};
use super::{AbortCause, Source, SourceCommand, State, Transfer};

impl Source {
    /// Aborts the migration, unless its commit may be in the Raft log or it has already ended.
    pub(super) fn abort_unless_proposed(&mut self, cause: AbortCause) -> Vec<SourceCommand> {
        match self.state {
            State::Proposed { .. } | State::Committed { .. } | State::Aborting(_) => Vec::new(),
            State::Done { .. } | State::Aborted { .. } | State::Lost { .. } => Vec::new(),
            _ => self.abort(cause),
        }
    }

    /// Returns whether the pool has given the VM back to this source after the commit, even if the VM has not resumed
    /// yet.
    pub(super) fn is_reclaimed(&self) -> bool {
        match &self.state {
            State::Aborting(Aborting { cause, .. }) | State::Aborted { cause } => {
                *cause == AbortCause::Reclaimed
            }
            _ => false,
        }
    }

    /// Starts aborting the migration. Once the commit is proposed, only the pool's decision to abort may trigger this.
    /// After the commit, only the source's reclaim of the VM may.
    pub(super) fn abort(&mut self, cause: AbortCause) -> Vec<SourceCommand> {
        let has_hypervisor = self.settings.transfer != Transfer::Pages;
        let (step, mut commands) = match &self.state {
            State::Pausing { .. } if has_hypervisor => {
                (Step::WaitingForPause, vec![SourceCommand::CancelWork])
            }
            // A hypervisor may pause the VM by itself at any time during pre-copy.
            State::Copying(_) if has_hypervisor => {
                (Step::Resuming, vec![SourceCommand::CancelWork, SourceCommand::Resume])
            }
            State::Pausing { .. } => (Step::WaitingForPause, Vec::new()),
            State::Connecting { .. } | State::Greeting { .. } | State::Copying(_) => {
                let mut commands = vec![SourceCommand::CancelWork];
                commands.extend(self.full_speed());
                commands.push(SourceCommand::StopTracking);
                (Step::StoppingTracking, commands)
            }
            _ => (Step::Resuming, vec![SourceCommand::Resume, SourceCommand::CancelWork]),
        };
        commands.push(SourceCommand::CloseLink { why: cause.to_string() });
        self.enter(State::Aborting(Aborting { cause, step }));
        commands
    }

    pub(super) fn on_paused_while_aborting(&mut self) -> Vec<SourceCommand> {
        self.step(Step::WaitingForPause, Step::Resuming, |_| vec![SourceCommand::Resume])
    }

    pub(super) fn on_vm_resumed(&mut self) -> Vec<SourceCommand> {
        self.step(Step::Resuming, Step::StoppingTracking, |source| {
            let mut commands = source.full_speed();
            commands.push(SourceCommand::StopTracking);
            commands
        })
    }

    pub(super) fn on_resume_failed(&mut self, error: String) -> Vec<SourceCommand> {
        if let State::Aborting(Aborting { cause, step: Step::Resuming }) = &self.state {
            let cause = cause.clone();
            self.enter(State::Lost { cause, error });
        }
        Vec::new()
    }

    pub(super) fn on_tracking_stopped(&mut self) -> Vec<SourceCommand> {
        self.is_tracking = false;
        if let State::Aborting(Aborting { cause, step: Step::StoppingTracking }) = &self.state {
            let cause = cause.clone();
            self.enter(State::Aborted { cause });
        }
        Vec::new()
    }

    /// Handles the failure of an operation on the source VM. A failed pause is undone as if it had succeeded. Other
    /// errors during an abort are ignored.
    pub(super) fn on_vm_failed(&mut self, error: String) -> Vec<SourceCommand> {
        match &self.state {
            State::Aborting(_) => self.on_paused_while_aborting(),
            State::Pausing { .. } => {
                let mut commands = self.abort(AbortCause::Vm { error });
                commands.extend(self.on_paused_while_aborting());
                commands
            }
            _ => self.abort_unless_proposed(AbortCause::Vm { error }),
        }
    }

    fn step(
        &mut self,
        from: Step,
        to: Step,
        commands: impl FnOnce(&mut Self) -> Vec<SourceCommand>,
    ) -> Vec<SourceCommand> {
        match &self.state {
            State::Aborting(Aborting { cause, step }) if *step == from => {
                let cause = cause.clone();
                self.enter(State::Aborting(Aborting { cause, step: to }));
                commands(self)
            }
            _ => Vec::new(),
        }
    }

    fn full_speed(&mut self) -> Vec<SourceCommand> {
        self.stats.throttle_percent = 0;
        self.dirtiers.slow(0).map(SourceCommand::Throttle).into_iter().collect()
    }
}

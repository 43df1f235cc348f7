//! Runs a task for each attempt that the pool state assigns to this host, and aborts it when the state withdraws it.

use super::{job::Job, process::NOT_OWNER, runner::Runner};
use futures::FutureExt as _;
use pool_state::{
    command::BackupCommand,
    state::{BackupJob, JobAttempt},
};
use poold_core::status::{reason, sentence};
use std::{collections::BTreeMap, panic::AssertUnwindSafe};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

impl Runner {
    /// Runs jobs and monitors the targets until the daemon shuts down.
    pub async fn run(self) {
        if self.context().caught_up().await {
            tokio::select! {
                () = self.follow_state() => {}
                () = self.targets.monitor() => {}
                () = self.context().shutdown.cancelled() => {}
            }
        }
    }

    fn assigned(&self) -> BTreeMap<JobAttempt, BackupJob> {
        let state = self.context().consensus.local();
        let own = state.backup_jobs.values().filter(|job| job.host == Some(self.context().host));
        own.map(|job| (job.current(), job.clone())).collect()
    }

    async fn follow_state(&self) {
        let mut states = self.context().consensus.watch();
        // The previous daemon may have done a part of these.
        for attempt in self.assigned().into_keys() {
            self.fail(attempt, &Status::aborted("the daemon was restarted")).await;
        }
        let mut running = BTreeMap::new();
        loop {
            let assigned = self.assigned();
            running.retain(|attempt, _| assigned.contains_key(attempt));
            for (attempt, job) in assigned {
                running
                    .entry(attempt)
                    .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(self.clone().attempt(job))));
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    async fn attempt(self, job: BackupJob) {
        let work = AssertUnwindSafe(async { Job::start(&self, &job).await?.run().await }).catch_unwind();
        let Err(status) =
            work.await.unwrap_or_else(|_| Err(Status::internal("the job panicked; see the poold log")))
        else {
            return;
        };
        tracing::warn!(task = %job.task, attempt = job.attempt, problem = status.message(), "a backup job failed");
        let state = self.context().consensus.local();
        if let Some(target) =
            state.backup_targets.get(&job.repository.target).filter(|_| reason(&status) == NOT_OWNER)
        {
            self.targets.probe(target, self.context().host).await;
        }
        self.fail(job.current(), &status).await;
    }

    async fn fail(&self, attempt: JobAttempt, status: &Status) {
        let retry = !matches!(
            status.code(),
            Code::NotFound
                | Code::InvalidArgument
                | Code::FailedPrecondition
                | Code::DataLoss
                | Code::ResourceExhausted
        );
        // A rejection means that the attempt has ended in another way.
        let _ = self.commit(BackupCommand::Failed { attempt, problem: sentence(status), retry }.into()).await;
    }
}

//! `--dry-run`: a command runs as usual, but its changes are collected instead of sent, and the pool then tries them on a
//! copy of its state.

use crate::{
    cells::printable,
    client::{
        Client, PROVISION_LIMIT, call,
        dry_run::{collect_calls, proceed},
    },
    failure::{Exit, Failure},
    output::{self, Object, warning},
    session::Session,
};
use prost::Message as _;
use proto::v1::{
    Consequence, DryRun, DryRunCall, DryRunRefusal, DryRunRequest,
    dry_run_service_client::DryRunServiceClient,
};
use tonic::{Code, Status};

async fn try_all(client: &Client, calls: Vec<DryRunCall>) -> Result<DryRun, Failure> {
    // A restore reads its backup's settings from the target.
    call!(client, DryRunServiceClient, run, DryRunRequest { calls }, within PROVISION_LIMIT).await
}

/// Runs a command, and prints what its changes would do.
///
/// # Errors
/// Fails as the command would, if the pool would refuse a change.
pub async fn run(
    session: &mut Session,
    command: impl AsyncFnOnce(&mut Session) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (ended, collected) = collect_calls(command(session)).await;
    let ended = proceed(ended);
    if collected.is_empty() {
        return ended;
    }
    let DryRun { consequences, refusals } = try_all(&session.client, collected).await?;
    let refusal = |DryRunRefusal { code, message, detail, .. }| {
        let details = detail.unwrap_or_default().encode_to_vec();
        Failure::from(Status::with_details(Code::from(code.cast_signed()), message, details.into()))
    };
    let mut failures: Vec<Failure> = refusals.into_iter().map(refusal).chain(ended.err()).collect();
    if failures.is_empty() || !consequences.is_empty() {
        session.output.list(0, &consequences)?;
    }
    warning("this was a dry run; nothing was changed");
    let Some(last) = failures.pop() else { return Ok(()) };
    for failure in &failures {
        let _ = output::report(failure, session.output.format());
    }
    Err(if failures.iter().all(|other| other.exit == last.exit) {
        last
    } else {
        Failure { exit: Exit::Failed, ..last }
    })
}

impl Object for Consequence {
    const KIND: &'static str = "Consequence";
    const COLUMNS: &'static [&'static str] = &["EFFECT", "OBJECT", "CONSEQUENCE"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.object.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.effect.clone(), self.object.clone(), printable(&self.text)]
    }
}

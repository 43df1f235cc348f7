//! The `poolctl backup plan` commands.

mod settings;
pub(crate) mod values;

use super::{TARGET_LIMIT, Waiting, end_of_tasks, find, not_found};
use crate::commands::owners::show_owned;
use crate::{
    batch,
    cells::{timestamp, words},
    client::{call, new_meta},
    failure::Failure,
    output::Object,
    reference,
    session::Session,
};
use clap::{ArgGroup, Args, Subcommand};
use proto::{
    BackupPlanId,
    units::duration,
    v1::{
        BackupPlan, BackupPlanRef, BackupPlanRequest, BackupPlanSpec, ListBackupPlansRequest,
        backup_plan_service_client::BackupPlanServiceClient as Plans,
    },
};
use settings::Settings;

/// `poolctl backup plan …`
#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Create a plan
    ///
    /// By default, a plan runs on every day in the time zone of the hosts, keeps all backups, and makes no test restores.
    #[command(
        override_usage = "poolctl backup plan create [OPTIONS] <--target <TARGET>|--snapshots> <--all|--vm <VM>|...> <--at <HH:MM>|--every <DURATION>> <NAME>",
        group = ArgGroup::new("destination").args(["target", "snapshots"]).required(true),
        group = ArgGroup::new("selection").args(["all", "everything", "vms", "groups", "volumes", "selector"]).required(true).multiple(true),
        group = ArgGroup::new("schedule").args(["at", "every"]).required(true)
    )]
    Create {
        /// Name of the new plan
        #[arg(value_parser = reference::name)]
        name: String,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Change a plan
    ///
    /// Omitted settings stay unchanged. A list replaces the current one, and an empty value such as `--except ""` clears
    /// it.
    Set {
        /// Full name or ID of the plan
        #[arg(value_parser = reference::name)]
        plan: String,
        #[command(flatten)]
        settings: Box<Settings>,
        /// No longer select all VMs
        #[arg(long, conflicts_with = "all")]
        no_all: bool,
        /// No longer select by labels
        #[arg(long, conflicts_with = "selector")]
        no_selector: bool,
    },
    /// List plans
    List,
    /// Show plans
    Show(PlanNames),
    /// Run a plan now, with its retention
    Run {
        /// Full name or ID of the plan
        #[arg(value_parser = reference::name)]
        plan: String,
        #[command(flatten)]
        wait: Waiting,
    },
    /// Pause the schedule of plans
    Pause(PlanNames),
    /// Resume the schedule of paused plans
    Resume(PlanNames),
    /// Delete plans; their backups and snapshots are kept
    Delete(PlanNames),
}

/// The plans that a command acts on.
#[derive(Debug, Args)]
pub struct PlanNames {
    /// Name or ID of each plan
    #[arg(required = true, value_name = "PLAN", value_parser = reference::name)]
    plans: Vec<String>,
}

/// Runs a `poolctl backup plan` subcommand.
pub async fn run(command: PlanCommand, session: &mut Session) -> Result<(), Failure> {
    let paused = matches!(command, PlanCommand::Pause(_));
    match command {
        PlanCommand::Create { name, settings } => {
            let spec = Some(settings.apply(BackupPlanSpec::default())?);
            let request = BackupPlanRequest { meta: new_meta(), name, spec, fields: Vec::new() };
            let plan = call!(session.client, Plans, create, request).await?;
            report(session, &plan, "created")
        }
        PlanCommand::Set { plan, settings, no_all, no_selector } => {
            if *settings == Settings::default() && !no_all && !no_selector {
                return Err(Failure::no_change("backup plan", &plan));
            }
            change(session, &plan, |spec| {
                let selector = if no_selector { String::new() } else { spec.selector };
                settings.apply(BackupPlanSpec { all: spec.all && !no_all, selector, ..spec })
            })
            .await
        }
        PlanCommand::List => {
            let list = call!(session.client, Plans, list, ListBackupPlansRequest::default()).await?;
            session.output.list(list.revision, &list.plans)
        }
        PlanCommand::Show(PlanNames { plans }) => {
            let list = call!(session.client, Plans, list, ListBackupPlansRequest::default()).await?;
            let show = async |session: &mut Session, name: String| {
                show_owned(session, "backup plan", find(&list.plans, "plan", &name, keys)?).await
            };
            batch::each(session, plans, show).await
        }
        PlanCommand::Run { plan, wait } => {
            let what = format!("running plan {plan} for");
            let request = BackupPlanRef { meta: new_meta(), plan };
            let tasks = call!(session.client, Plans, run, request, within TARGET_LIMIT).await?;
            end_of_tasks(session, tasks, &what, wait).await
        }
        PlanCommand::Pause(PlanNames { plans }) | PlanCommand::Resume(PlanNames { plans }) => {
            let set = async |session: &mut Session, plan: String| {
                change(session, &plan, |spec| Ok(BackupPlanSpec { paused, ..spec })).await
            };
            batch::each(session, plans, set).await
        }
        PlanCommand::Delete(PlanNames { plans }) => {
            let delete = async |session: &mut Session, plan: String| {
                let request = BackupPlanRef { meta: new_meta(), plan };
                let plan = call!(session.client, Plans, delete, request).await?;
                let sentence =
                    format!("backup plan {} deleted; its backups and snapshots are kept", plan.name);
                session.output.changed(&plan, &sentence)
            };
            batch::each(session, plans, delete).await
        }
    }
}

fn keys(plan: &BackupPlan) -> [String; 2] {
    [plan.name(), BackupPlanId(plan.id).to_string()]
}

/// Reads a plan's settings and writes them back edited, since the API replaces all of them.
async fn change(
    session: &mut Session,
    name: &String,
    edit: impl FnOnce(BackupPlanSpec) -> Result<BackupPlanSpec, Failure>,
) -> Result<(), Failure> {
    let plans = call!(session.client, Plans, list, ListBackupPlansRequest::default()).await?.plans;
    let plan = plans.into_iter().find(|plan| keys(plan).contains(name));
    let BackupPlan { name, spec, .. } = plan.ok_or_else(|| not_found("plan", name))?;
    let spec = Some(edit(spec.unwrap_or_default())?);
    let request = BackupPlanRequest { meta: new_meta(), name, spec, fields: Vec::new() };
    let plan = call!(session.client, Plans, set, request).await?;
    report(session, &plan, "changed")
}

fn report(session: &mut Session, plan: &BackupPlan, outcome: &str) -> Result<(), Failure> {
    let spec = plan.spec.clone().unwrap_or_default();
    let next = match plan.next_ms {
        _ if spec.paused => "it is paused".to_owned(),
        0 => format!("schedule: {}", schedule(&spec)),
        next_ms => format!("next run at {}", timestamp(next_ms)),
    };
    let (name, selected, keep) = (&plan.name, plan.selected, values::show_retention(spec.keep));
    let sentence =
        format!("backup plan {name} {outcome} (VMs and volumes: {selected}, keep: {keep}); {next}");
    session.output.changed(plan, &sentence)
}

fn schedule(spec: &BackupPlanSpec) -> String {
    match (spec.every_ms, spec.days.as_slice()) {
        (0, []) => format!("daily {} {}", spec.at, spec.timezone),
        (0, days) => format!("{} {} {}", words(days), spec.at, spec.timezone),
        (every_ms, _) => format!("every {}", duration::show_ms(every_ms)),
    }
}

impl Object for BackupPlan {
    const KIND: &'static str = "BackupPlan";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "TARGET", "SELECTED", "SCHEDULE", "KEEP", "LAST", "NEXT"];
    const WIDE: &'static [&'static str] =
        &["ID", "VMS", "GROUPS", "VOLUMES", "EXCEPT", "TIME ZONE", "TEST", "SELECTOR", "COPIES"];
    const WHEN_SET: &'static [&'static str] = &["SELECTOR", "COPIES"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let spec = self.spec.clone().unwrap_or_default();
        vec![
            self.name.clone(),
            if spec.target.is_empty() { "(snapshots)".to_owned() } else { spec.target.clone() },
            self.selected.to_string(),
            schedule(&spec),
            values::show_retention(spec.keep),
            timestamp(self.last_ms),
            if spec.paused { "paused".to_owned() } else { timestamp(self.next_ms) },
            BackupPlanId(self.id).to_string(),
            if spec.everything() {
                "(everything)".to_owned()
            } else if spec.all {
                "(all)".to_owned()
            } else {
                words(&spec.vms)
            },
            words(&spec.groups),
            words(&spec.volumes),
            words(&spec.except),
            spec.timezone,
            spec.test,
            spec.selector,
            spec.copy_target
                .filter(|it| !it.is_empty())
                .map(|target| format!("{target}, keeping {}", values::show_retention(spec.copy_keep)))
                .unwrap_or_default(),
        ]
    }
}

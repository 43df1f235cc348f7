//! The arguments of `poolctl apply`, the course of a run, and its summary.

use super::{
    compose::{self, ComposeOptions},
    current::Current,
    execute,
    extent::Extent,
    input::{self, ERRORS_MAX, Input},
    manifest::Manifest,
    plan::{self, DiskRemoval, Pruning},
    render,
    schema::Kind,
    sets::Ownership,
    step::{Action, Outcome, Step},
};
use crate::{
    commands::volume::redundancy::warn_of_shortage,
    failure::{Exit, Failure},
    input::spawn_reader,
    output::{self, Format, Output},
    reference::selector,
    session::Session,
};
use clap::{Args, ValueHint};
use proto::labels::Selector;
use proto::limits::is_valid_name;
use std::{collections::BTreeMap, env, io::Stdout, path::PathBuf};

/// Arguments of `poolctl apply`.
#[derive(Debug, Default, Args)]
pub struct ApplyArguments {
    /// YAML, JSON or Compose file, directory tree with such files, or `-` for standard input; may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE|DIR", required = true, num_args = 1.., value_hint = ValueHint::AnyPath)]
    files: Vec<PathBuf>,
    /// Show the differences and which of them need a reboot, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete the objects of the set or Compose project that the files now lack, unless they are protected or in use
    #[arg(long)]
    prune: bool,
    /// Let --prune delete all objects that no set owns, of the kinds that the files have
    #[arg(long, requires = "prune", conflicts_with_all = ["selector", "set"])]
    all: bool,
    /// Limit --prune to the VMs and volumes with these labels, such as env=prod
    #[arg(short = 'l', long, requires = "prune", value_parser = selector)]
    selector: Option<Selector>,
    /// Name for these files, which then own their objects; --prune deletes only those, of any kind
    #[arg(long, value_name = "NAME", value_parser = set_name)]
    set: Option<String>,
    /// Make the set or Compose project the only owner of the files' objects that exist already
    #[arg(long)]
    adopt: bool,
    /// Hot-unplug the disks that the files no longer list, instead of removing them at the next boot
    #[arg(long)]
    unplug: bool,
    /// Print the objects that the files describe, without contacting the pool
    #[arg(long, conflicts_with_all = ["dry_run", "prune", "set", "adopt", "unplug"])]
    pub render: bool,
    #[command(flatten)]
    compose: ComposeOptions,
}

impl ApplyArguments {
    /// Runs `poolctl apply --render`, which needs no configuration.
    ///
    /// # Errors
    /// Fails if the files are invalid.
    pub async fn print(&self, output: &mut Output<Stdout>) -> Result<(), Failure> {
        let input = self.read(output.format()).await?;
        let text = render::manifests(&input.manifests).map_err(|error| Failure::local("output", error))?;
        output.raw(text.as_bytes())
    }

    async fn read(&self, format: Format) -> Result<Input, Failure> {
        let (files, options) = (self.files.clone(), self.compose.clone());
        let reader = spawn_reader(move || {
            Input::read(&files, &|file, input| compose::expand(file, &options, environment(), input))
        });
        let mut input = reader.await.map_err(|error| Failure::local("input", error))?;
        for file in input.skipped.iter().take(ERRORS_MAX) {
            output::warning(&format!(
                "{file}: skipped, since it is hidden or its name does not end in .yaml, .yml or .json"
            ));
        }
        if let more @ 1.. = input.skipped.len().saturating_sub(ERRORS_MAX) {
            output::warning(&format!("{more} more files were skipped"));
        }
        refuse(std::mem::take(&mut input.errors), format).map(|()| input)
    }
}

fn environment() -> BTreeMap<String, String> {
    env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())).collect()
}

fn set_name(text: &str) -> Result<String, &'static str> {
    is_valid_name(text).then(|| text.to_owned()).ok_or("write a name as for a VM, such as shop-prod")
}

/// Runs `poolctl apply`.
///
/// # Errors
/// Fails if the files are invalid or any step fails.
pub async fn run(arguments: ApplyArguments, session: &mut Session) -> Result<(), Failure> {
    let input = arguments.read(session.output.format()).await?;
    if arguments.adopt && arguments.set.is_none() && input.projects.is_empty() {
        let failure =
            Failure::new(Exit::Usage, "BAD_FILE", "--adopt", "the files have no set that could own objects");
        return Err(failure.with_remedy("name one with --set"));
    }
    if arguments.prune {
        // An empty file may be the trace of a failed export or checkout.
        refuse(input.empty_files, session.output.format())?;
        if input.manifests.is_empty() {
            return Err(input::empty("input"));
        }
    }
    let pruning = arguments.prune.then(|| pruning(&arguments, &input.projects)).transpose()?;
    apply(input.manifests, arguments, pruning, session).await
}

/// Returns the scope of `--prune` for files with these Compose `projects`.
fn pruning(arguments: &ApplyArguments, projects: &[String]) -> Result<Pruning, Failure> {
    let refuse =
        |cause, remedy| Err(Failure::new(Exit::Usage, "BAD_FILE", "--prune", cause).with_remedy(remedy));
    let project = match (&arguments.set, projects) {
        _ if arguments.all => None,
        (None, []) if arguments.selector.is_none() => {
            return refuse(
                "the files have no set, so the pool can't tell their former objects from others",
                "add --set NAME to each run; or select the objects with -l, or all of them with --all",
            );
        }
        (None, [_, _, ..]) => {
            return refuse(
                "the files have several Compose projects",
                "apply them one by one, or name them together with --set",
            );
        }
        (None, [project]) => Some(project.clone()),
        (Some(_), _) | (None, []) => None,
    };
    Ok(Pruning {
        selector: arguments.selector.clone().unwrap_or_default(),
        is_project: project.is_some(),
        keeps_volumes: !projects.is_empty(),
        set: arguments.set.clone().or(project),
    })
}

pub(super) async fn apply(
    manifests: Vec<Manifest>,
    arguments: ApplyArguments,
    pruning: Option<Pruning>,
    session: &mut Session,
) -> Result<(), Failure> {
    let ApplyArguments { dry_run, set, adopt, unplug, .. } = arguments;
    let removal = if unplug { DiskRemoval::HotUnplug } else { DiskRemoval::AtBoot };
    let extent = if pruning.is_some() { Extent::Pool } else { Extent::of(&manifests) };
    let current = Current::read(&session.client, &manifests, extent).await?;
    let mut steps = match plan::make(manifests, &current, pruning.as_ref(), removal) {
        Ok(steps) => steps,
        Err(errors) => return refuse(errors, session.output.format()),
    };
    refuse(Ownership { set, adopts: adopt }.plan(&mut steps, &current), session.output.format())?;
    let mut errors = Vec::new();
    for step in &mut steps {
        let compared = execute::compare_folders(step, &current, session).await;
        errors.extend(compared.err().map(|failure| step.locate(failure)));
        errors.extend(plan::check_permitted(step, &current).err().filter(|_| !dry_run));
        errors.extend(execute::rehearse(step, &current, &session.client).await?);
    }
    refuse(errors, session.output.format())?;

    let failures = if dry_run { Vec::new() } else { execute::run(&mut steps, session).await };
    if steps.iter().any(|step| step.is_recoverable && step.outcome == Outcome::Done) {
        output::warning(
            "the deleted volumes stay in `poolctl volume trash list` for a week, or until their space is needed",
        );
    }
    let is_new_data =
        |step: &Step| step.action == Action::Create && matches!(step.kind, Kind::Vm | Kind::Volume);
    if !dry_run && failures.is_empty() && steps.iter().any(is_new_data) {
        warn_of_shortage(&session.client).await;
    }
    let summary = summary(&steps);
    let printed = match session.output.format() {
        Format::Table | Format::Wide if dry_run => {
            let plan: String = steps.iter().map(Step::text).collect();
            session.output.raw(format!("{plan}dry run: {summary}\n").as_bytes())
        }
        Format::Table | Format::Wide => session.output.raw(format!("{summary}\n").as_bytes()),
        Format::Json | Format::Yaml | Format::Name => session.output.list(current.pool.revision, &steps),
    };
    if failures.is_empty() {
        return printed;
    }
    let failure =
        report(&failures, format!("the files are not fully applied: {summary}"), session.output.format());
    Err(failure.with_remedy("remove the cause and run the command again, which does the rest"))
}

/// Fails if there are errors, before anything has changed.
pub(super) fn refuse(mut errors: Vec<Failure>, format: Format) -> Result<(), Failure> {
    let count = match errors.len() {
        0 | 1 => return errors.pop().map_or(Ok(()), Err),
        count @ ..=ERRORS_MAX => count.to_string(),
        _ => format!("more than {ERRORS_MAX}"),
    };
    errors.truncate(ERRORS_MAX);
    Err(report(&errors, format!("{count} errors; nothing was changed"), format))
}

/// Prints failures, and returns one that sums them up with their common exit code.
fn report(failures: &[Failure], cause: String, format: Format) -> Failure {
    for failure in failures {
        let _ = output::report(failure, format);
    }
    let exit =
        failures.iter().map(|failure| failure.exit).reduce(|a, b| if a == b { a } else { Exit::Failed });
    Failure::new(exit.unwrap_or(Exit::Failed), "SOME_FAILED", "", cause)
}

fn summary(steps: &[Step]) -> String {
    let mut counts = BTreeMap::new();
    for step in steps {
        let [planned, done] = step.action.words();
        let class = match step.outcome {
            Outcome::Planned => (Some(step.action), planned),
            Outcome::Done => (Some(step.action), done),
            Outcome::Failed => (None, "failed"),
            Outcome::Skipped => (None, "not done"),
        };
        *counts.entry(class).or_insert(0_usize) += 1;
    }
    let parts: Vec<String> = counts.iter().map(|((_, word), count)| format!("{count} {word}")).collect();
    if parts.is_empty() { "no objects".to_owned() } else { parts.join(", ") }
}

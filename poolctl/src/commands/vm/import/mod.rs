//! The `poolctl vm import` command: creates VMs from those of another platform.
//!
//! ```text
//!  appliance, descriptor, archive or ssh://… ─▶ origin ─▶ plan ─▶ create: one atomic call with all disks
//!                                                 └─▶ warm: empty disks ─▶ pass, pass, … ─▶ cutover
//! ```

mod arguments;
mod create;
mod origin;
mod pass;
mod plan;
mod remote;
mod warm;

use crate::{
    cells::timestamp,
    failure::{Exit, Failure},
    session::Session,
};
pub use arguments::ImportArguments;
use origin::Origin;
use proto::v1::Vm;

/// Runs `poolctl vm import`.
///
/// # Errors
/// Fails at the first source that is damaged or incomplete, or that the pool rejects.
pub async fn run(mut arguments: ImportArguments, session: &mut Session) -> Result<(), Failure> {
    arguments.firewall.iter_mut().for_each(|sets| sets.retain(|set| set != "none"));
    let ImportArguments { sources, name, disks, plan, cutover, .. } = &arguments;
    if sources.len() > 1 && (name.is_some() || !disks.is_empty() || plan.is_some() || cutover.is_some()) {
        let failure = Failure::new(
            Exit::Usage,
            "USAGE",
            "command line",
            "--name, --disk, --plan and --cutover take one source",
        );
        return Err(failure.with_remedy("import the sources one at a time"));
    }
    if let Some(vm) = &arguments.test {
        return warm::test(vm, name.clone(), session).await;
    }
    if let Some(vm) = cutover {
        return warm::cut_over(vm, &arguments, session).await;
    }
    for source in sources {
        let origin = Origin::open(source.clone(), disks.clone()).await?;
        match (arguments.dry_run, arguments.warm) {
            (true, _) => plan::print(origin, &arguments, session).await?,
            (false, true) => warm::copy(origin, &arguments, session).await?,
            (false, false) => create::at_once(origin, &arguments, session).await?,
        }
    }
    Ok(())
}

/// Returns the rows of `vm show` for an unfinished import.
pub fn rows(vm: &Vm) -> Vec<(&'static str, String)> {
    let Some(import) = &vm.warm_import else { return Vec::new() };
    let disks: String = import.disks.iter().map(|disk| format!(" --disk {disk}")).collect();
    vec![("SOURCE", format!("{}{disks}", import.source)), ("LAST PASS", timestamp(import.last_pass_ms))]
}

//! Selects the steps that `cargo xtask test` runs, based on its command line.

use super::step::{Step, Tier};
use anyhow::{Context, Result};

/// The options of `cargo xtask test`.
#[derive(Debug, Default, clap::Args)]
pub struct Options {
    /// Runs the whole check, which must pass before a change lands; needs root
    #[arg(long, conflicts_with = "long")]
    pub full: bool,
    /// Runs the long steps instead, which take hours, and continues after a failure
    #[arg(long)]
    pub long: bool,
    /// Lists the steps and their results for this commit, and runs nothing
    #[arg(long)]
    pub list: bool,
    /// Runs only these steps, and the builds that they need
    #[arg(long, value_name = "STEP", value_delimiter = ',', conflicts_with = "from")]
    pub only: Vec<String>,
    /// Starts at this step
    #[arg(long, value_name = "STEP")]
    pub from: Option<String>,
    /// Skips the steps that have passed for this commit, if the working tree is clean
    #[arg(long)]
    pub resume: bool,
    /// Runs the tests of one crate instead, with the libraries of the workspace's build
    #[arg(short, long, value_name = "CRATE", conflicts_with_all = ["full", "long", "list", "only", "from", "resume"])]
    pub package: Option<String>,
    /// Filters for the names of the crate's tests, and after `--` options of the test harness
    #[arg(requires = "package")]
    pub filters: Vec<String>,
}

/// Looks up a test step by name.
pub fn find<'a>(steps: &'a [Step], name: &str) -> Result<&'a Step> {
    steps.iter().find(|step| step.name == name).with_context(|| {
        let names: Vec<_> = steps.iter().map(|step| step.name).collect();
        format!("there is no step `{name}`; the steps are {}", names.join(", "))
    })
}

/// Returns the test steps that the options select, in the order of `steps`.
pub fn choose<'a>(steps: &'a [Step], options: &Options) -> Result<Vec<&'a Step>> {
    if !options.only.is_empty() {
        let named = options.only.iter().map(|name| find(steps, name)).collect::<Result<Vec<_>>>()?;
        return Ok(steps.iter().filter(|step| step.is_in(&named)).collect());
    }
    let tiers = match (options.long, options.full) {
        (true, _) => Tier::Long..=Tier::Long,
        (_, true) => Tier::Default..=Tier::Full,
        _ => Tier::Default..=Tier::Default,
    };
    let Some(name) = &options.from else {
        return Ok(steps.iter().filter(|step| tiers.contains(&step.tier)).collect());
    };
    let first = find(steps, name)?;
    let rest = steps.iter().skip_while(|step| step.name != first.name);
    Ok(rest.filter(|step| step.tier <= first.tier.max(*tiers.end())).collect())
}

/// Returns the test steps to run: those in `chosen` that this machine can run and that aren't done yet, plus the build
/// steps that they need.
pub fn plan<'a>(
    steps: &'a [Step],
    chosen: &[&Step],
    has_kvm: bool,
    is_done: impl Fn(&Step) -> bool,
) -> Vec<&'a Step> {
    let open: Vec<_> =
        chosen.iter().copied().filter(|step| (has_kvm || !step.needs_kvm) && !is_done(step)).collect();
    let is_needed = |step: &Step| open.iter().any(|other| other.needs.contains(&step.name));
    steps.iter().filter(|step| step.is_in(&open) || is_needed(step)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    const fn step(name: &'static str) -> Step {
        Step::new(name, "", || Ok(()))
    }

    static STEPS: [Step; 6] = [
        step("format"),
        step("build"),
        step("unit").needs(&["build"]),
        step("chaos").needs(&["build"]).only_with_kvm().full(),
        step("soak").needs(&["build"]).long(),
        step("lab").long(),
    ];

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    fn planned(arguments: &str, has_kvm: bool, done: &[&str]) -> Result<String> {
        let line = CommandLine::try_parse_from(["test"].into_iter().chain(arguments.split_whitespace()))?;
        let chosen = choose(&STEPS, &line.options)?;
        let steps = plan(&STEPS, &chosen, has_kvm, |step| done.contains(&step.name));
        Ok(steps.iter().map(|step| step.name).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn options_choose_steps_in_their_order_with_the_builds_that_they_need() {
        for (arguments, expected) in [
            ("", "format build unit"),
            ("--full", "format build unit chaos"),
            ("--long", "build soak lab"),
            ("--only format", "format"),
            ("--only chaos,format --only chaos", "format build chaos"),
            ("--only lab", "lab"),
            ("--long --only unit", "build unit"),
            ("--from unit", "build unit"),
            ("--full --from unit", "build unit chaos"),
            ("--from chaos", "build chaos"),
            ("--from soak", "build soak lab"),
            ("--long --from lab", "lab"),
            ("--long --from chaos", "build chaos soak lab"),
        ] {
            assert_eq!(planned(arguments, true, &[]).unwrap(), expected, "{arguments}");
        }
    }

    #[test]
    fn a_step_that_is_done_runs_again_only_as_the_build_of_another() {
        assert_eq!(planned("--full", true, &["format", "build", "unit"]).unwrap(), "build chaos");
        assert_eq!(planned("--full", true, &["format", "build", "unit", "chaos"]).unwrap(), "");
        assert_eq!(planned("--long", true, &["soak"]).unwrap(), "lab");
    }

    #[test]
    fn steps_that_need_kvm_are_skipped_without_it() {
        assert_eq!(planned("--full", false, &[]).unwrap(), "format build unit");
    }

    #[test]
    fn an_unknown_step_is_refused_with_the_known_ones() {
        for arguments in ["--only unit,e3e", "--from e3e"] {
            let error = planned(arguments, true, &[]).unwrap_err().to_string();
            assert_eq!(error, "there is no step `e3e`; the steps are format, build, unit, chaos, soak, lab");
        }
        assert!(planned("--only unit --from build", true, &[]).is_err());
    }
}

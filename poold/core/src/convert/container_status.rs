//! Converts the status of a container's process to and from API messages.

use pool_state::{
    limits::TEXT_BYTES_MAX,
    state::{ContainerHealth, ContainerPhase, ContainerStatus, Vm},
};
use proto::v1;

const PHASES: [(&str, ContainerPhase); 4] = [
    ("starting", ContainerPhase::Starting),
    ("running", ContainerPhase::Running),
    ("restarting", ContainerPhase::Restarting),
    ("exited", ContainerPhase::Exited),
];

const HEALTH: [(&str, ContainerHealth); 3] = [
    ("starting", ContainerHealth::Starting),
    ("healthy", ContainerHealth::Healthy),
    ("unhealthy", ContainerHealth::Unhealthy),
];

/// Parses the untrusted report of a VM process. Returns `None` if this release does not know the process's state.
#[must_use]
pub fn parse(report: v1::ContainerStatus) -> Option<ContainerStatus> {
    let printable = |c: char| if c.is_ascii_graphic() || c.is_alphanumeric() { c } else { ' ' };
    let problem = &report.problem[..report.problem.floor_char_boundary(TEXT_BYTES_MAX)];
    Some(ContainerStatus {
        phase: PHASES.iter().find(|(word, _)| *word == report.process)?.1,
        health: HEALTH.iter().find(|(word, _)| *word == report.health).map(|(_, health)| *health),
        restarts: report.restarts,
        exit_code: report.exit_code,
        out_of_memory: report.out_of_memory,
        problem: problem.chars().map(printable).collect(),
        mounted: report.mounted,
        used_percent: report
            .used_percent
            .into_iter()
            .filter(|(path, percent)| path.len() <= TEXT_BYTES_MAX && *percent <= 100)
            .take(pool_state::limits::VM_DISKS_MAX)
            .collect(),
    })
}

/// Returns the status of a container. A stopped one has exited, even if its agent could not report that.
#[must_use]
pub fn message(state: &pool_state::PoolState, vm: &Vm) -> Option<v1::ContainerStatus> {
    vm.spec.container.as_ref()?;
    let mut status = vm.container.status.clone();
    if status.problem.is_empty() {
        status.problem = state.full_mount(vm).unwrap_or_default();
    }
    if vm.placement.is_none() && !vm.is_suspended() {
        if status.phase == ContainerPhase::Running {
            // These describe an earlier run.
            (status.exit_code, status.out_of_memory) = (None, false);
        }
        (status.phase, status.health) = (ContainerPhase::Exited, None);
    }
    let ContainerStatus { phase, health, restarts, exit_code, out_of_memory, problem, mounted, used_percent } =
        status;
    let process = PHASES.iter().filter(|(_, it)| *it == phase).map(|(word, _)| *word).collect();
    let health = HEALTH.iter().filter(|(_, it)| Some(*it) == health).map(|(word, _)| *word).collect();
    Some(v1::ContainerStatus {
        process,
        health,
        restarts,
        exit_code,
        out_of_memory,
        problem,
        mounted,
        used_percent,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agents_text_is_bounded_and_has_no_control_characters() {
        let problem = format!("\x1b[2J\n\u{202e}{}", "ü".repeat(9000));
        let report = v1::ContainerStatus { process: "running".into(), problem, ..Default::default() };
        let problem = parse(report.clone()).unwrap().problem;
        assert!(problem.starts_with(" [2J  ü") && problem.len() <= TEXT_BYTES_MAX, "{problem:?}");
        assert_eq!(parse(v1::ContainerStatus { process: "other".into(), ..report }), None);
    }
}

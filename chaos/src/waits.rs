//! Records what the pool shows about the objects that have not reached their wanted state, and follows its remedies.

use crate::checkers::i11_no_silent_waits::SILENCE_MS_MAX;
use crate::fault::{Fault, Victim};
use crate::nemesis::{self, ActiveFault};
use crate::observation::{Recorder, Seen, Wait};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::time::Duration;
use tests::{Pool, vms::vm_number, wait::wait_until};

/// Interval between two recordings, each of which takes five commands.
pub const RECORD_EVERY: Duration = Duration::from_secs(3);

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Records the waits, unless the pool has no quorum. `watched` names the VMs whose guests never idle.
pub fn record(pool: &Pool, recorder: &Recorder, watched: &[String]) {
    if let Ok(waits) = read(pool, watched) {
        recorder.add(Seen::Waits { waits });
    }
}

fn read(pool: &Pool, watched: &[String]) -> Result<Vec<Wait>> {
    let list = |command: &str| pool.items(&Vec::from_iter(command.split(' ')));
    let (vms, volumes, networks) = (list("vm list")?, list("volume list")?, list("net list")?);
    let (tasks, alerts) = (list("task list --last 30")?, list("alert list")?);
    // The alert of a host or disk stands for those of the objects on it.
    let has_alert = |object: &str, hosts: &[&Value]| {
        let is_on = |alert: &str| hosts.iter().any(|host| alert.split([' ', ':']).nth(1) == host.as_str());
        alerts.iter().map(|alert| text(&alert["object"])).any(|alert| alert == object || is_on(alert))
    };
    let mut waits = Vec::new();
    for vm in vms.iter().filter(|vm| !["stopped", "paused", "suspended"].contains(&text(&vm["state"]))) {
        let (object, is_running) = (format!("vm {}", text(&vm["name"])), vm["state"] == "running");
        if is_running && !watched.iter().any(|name| vm["name"] == **name) {
            continue;
        }
        let is_own =
            |task: &&Value| task["objects"].as_array().is_some_and(|all| all.iter().any(|it| *it == *object));
        let task = tasks.iter().filter(is_own).find(|task| task["state"] == "running" && !is_running);
        let progress = task.map(|task| format!(", {} at {}", task["id"], task["progress"]["done_bytes"]));
        waits.push(Wait {
            step: format!(
                "{} on {} at epoch {}{}",
                vm["state"],
                vm["host"],
                vm["epoch"],
                progress.unwrap_or_default()
            ),
            running_vm: vm_number(vm).filter(|_| is_running),
            problem: text(&vm["problem"]).to_owned(),
            has_alert: has_alert(&object, &[&vm["host"]]),
            object,
        });
    }
    for volume in volumes.iter().filter(|volume| volume["health"] != "healthy") {
        let name = text(&volume["name"]);
        let replicas = || volume["replicas"].as_array().into_iter().flatten();
        let steps =
            replicas().map(|it| format!("{} {} {}", it["host"], it["state"], it["sync"]["copied_bytes"]));
        let explained = pool.json(&["volume", "explain", name])?;
        // A volume that has become healthy since the list was read has no reasons, and only this one recording.
        let has_way_out = !text(&explained["next"]).is_empty() || !text(&explained["remedies"][0]).is_empty();
        let object = format!("volume {name}");
        waits.push(Wait {
            step: format!("{} with {}", volume["id"], Vec::from_iter(steps).join(", ")),
            running_vm: None,
            problem: if has_way_out { text(&explained["reasons"][0]).to_owned() } else { String::new() },
            has_alert: has_alert(&object, &Vec::from_iter(replicas().map(|it| &it["host"]))),
            object,
        });
    }
    for network in networks.iter().filter(|it| it["router"].is_object() && it["router"]["state"] != "running")
    {
        let (object, router) = (format!("network {}", text(&network["name"])), &network["router"]);
        waits.push(Wait {
            step: format!("{} on {}", router["state"], router["host"]),
            running_vm: None,
            problem: text(&router["problem"]).to_owned(),
            has_alert: has_alert(&object, &[]),
            object,
        });
    }
    Ok(waits)
}

/// Returns the arguments of the first `poolctl` command that `vm explain` recommends and that begins with one of `kinds`.
fn remedy(pool: &Pool, vm: &str, kinds: &[&str]) -> Option<String> {
    let explained = pool.json(&["vm", "explain", vm]).ok()?;
    let quoted = explained["reasons"].as_array()?.iter().flat_map(|reason| text(reason).split('`'));
    let mut commands = quoted.filter_map(|quoted| quoted.strip_prefix("poolctl "));
    commands.find(|command| kinds.iter().any(|kind| command.starts_with(kind))).map(str::to_owned)
}

fn run(pool: &Pool, recorder: &Recorder, command: &str) -> Result<()> {
    let result = pool.run(command).map(drop);
    recorder.add(Seen::Note { text: format!("remedy `{command}`: {result:?}") });
    result
}

/// Follows the remedies that have no precondition, such as starting a VM without HA after its process has died.
pub fn restart_failed(pool: &Pool, recorder: &Recorder, vms: &[String]) {
    let troubled = pool.items(&["vm", "list"]).unwrap_or_default();
    for vm in troubled.iter().filter(|vm| !text(&vm["problem"]).is_empty()).map(|vm| text(&vm["name"])) {
        if vms.iter().any(|name| name == vm)
            && let Some(command) = remedy(pool, vm, &["vm start", "vm reboot"])
        {
            // A fault may make it fail, and the next call repeats it.
            run(pool, recorder, &command).ok();
        }
    }
}

/// If a VM waits for the confirmation that a host is off, powers that host off and confirms it. Returns that fault, whose
/// `number` has been recorded, and the result of the command.
pub fn confirm_dead(
    pool: &Pool,
    recorder: &Recorder,
    vms: &[String],
    number: usize,
) -> Option<(ActiveFault, Result<()>)> {
    let command = vms.iter().find_map(|vm| remedy(pool, vm, &["host confirm-dead"]))?;
    let host = pool.host_named(command.rsplit(' ').next()?).ok()?;
    let fault = Fault::KillHost { victim: Victim::Host(host.index()), away_ms: 0 };
    let announce =
        |struck: &str| recorder.add(Seen::FaultBegins { number, fault, struck: struck.to_owned() });
    let struck = nemesis::strike(pool, vms, fault, announce).ok()?;
    Some((struck, run(pool, recorder, &command)))
}

/// Waits until a VM shows a problem and an alert, and follows one remedy. Returns the fault if that has powered a host off.
///
/// # Errors
/// Fails if the VM waits in silence, or the pool names no remedy or refuses it.
pub fn follow_remedy(
    pool: &Pool,
    recorder: &Recorder,
    vm: &str,
    number: usize,
) -> Result<Option<ActiveFault>> {
    let vms = [vm.to_owned()];
    let command = wait_until(
        Duration::from_millis(SILENCE_MS_MAX),
        "the VM has a problem, an alert and a remedy",
        || {
            let is_shown =
                |wait: &Wait| wait.object == format!("vm {vm}") && !wait.problem.is_empty() && wait.has_alert;
            let kinds = ["vm start", "vm stop", "vm reboot", "host confirm-dead"];
            Ok(read(pool, &vms)?.iter().any(is_shown).then(|| remedy(pool, vm, &kinds)).flatten())
        },
    )?;
    if command.starts_with("host") {
        let (struck, result) =
            confirm_dead(pool, recorder, &vms, number).context("the host can't be powered off")?;
        return result.map(|()| Some(struck));
    }
    run(pool, recorder, &command).map(|()| None)
}

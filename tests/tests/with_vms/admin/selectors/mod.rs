//! Makes every call of the API as a user who is limited to `team=ours`, in a pool that also has the team `secret`.

mod calls;
mod client;

use crate::backup::{Folder, wait_idle};
use anyhow::{Context as _, Result, ensure};
use client::Client;
use serde_json::Value;
use std::fs::File;
use tests::vms::PROBE_IDLE;
use tests::wait::PATIENCE;
use tests::{Network, Pool, in_turn, links::within, output, pool::Timing};

/// Gives a team one object of each kind, and returns the ID of its migration.
fn populate(pool: &Pool, team: &str) -> Result<String> {
    let (image, machine) = (pool.dir().join("image.raw"), pool.probe_machine().join(" "));
    let script = format!(
        "volume create $-vm-disk --size 16MiB
        vm create $-vm --vcpus 1 --memory 64MiB --kernel probe --cmdline {PROBE_IDLE} --disk $-vm-disk --label team=$ {machine}
        vm start $-vm --host h1
        vm migrate $-vm --to h2
        template import $-template {} --kernel probe --cmdline {PROBE_IDLE} --memory 64MiB --label team=$
        vm create $-cold --vcpus 1 --memory 64MiB --kernel probe --cmdline {PROBE_IDLE} --disk 1MiB --net lan --label team=$
        vm snapshot $-cold $-state
        group create $-group --rule together --vm $-vm --vm $-cold
        backup run $-cold
        volume create $-data --size 1MiB --label team=$
        volume snapshot $-data $-snap",
        image.display()
    );
    for line in script.replace('$', team).lines() {
        pool.run(line.trim())?;
    }
    let migrations = pool.items(&["migration", "list"])?;
    let own = migrations.iter().find(|it| it["vm"] == format!("{team}-vm")).context("a migration")?;
    Ok(own["id"].to_string().replace(|c: char| !c.is_ascii_digit(), ""))
}

fn upload_as_admin(pool: &Pool) -> Result<()> {
    let token = pool.run("user token create admin --role operator")?;
    let header = format!("authorization: Bearer {}", token["token"].as_str().context("a token")?);
    let mut curl = skip::command("curl");
    curl.args(["-fsSk", "--noproxy", "*", "-XPUT", "-d", "data", "-H", &header]);
    curl.args(
        pool.hosts()
            .iter()
            .map(|host| format!("https://{}/upload/of-the-admin?size=4&offset=0", host.address())),
    );
    output::run(&mut curl, PATIENCE)?.ok().map(drop)
}

#[test]
fn a_limited_role_reaches_only_its_own_objects_in_every_call() -> Result<()> {
    let _turn = in_turn();
    // One call creates a private network, whose links must not appear on this machine.
    let builder = Pool::builder().hosts(2).network(Network::Namespaces).timing(Timing::Default);
    let pool = builder.emulated_without_kvm().start()?;
    let (_, operator) = pool.namespaces(0)?;
    within(&operator, || make_every_call(&pool))
}

fn make_every_call(pool: &Pool) -> Result<()> {
    let (config, image) = (pool.dir().join("ann.toml"), pool.dir().join("image.raw"));
    File::create(&image)?.set_len(1 << 20)?;
    pool.import_probe()?;
    Folder::add(pool)?;
    pool.run("net create lan --bridge absent0")?;
    pool.run(&format!(
        "template import shared {} --kernel probe --cmdline {PROBE_IDLE} --memory 64MiB --label os=none",
        image.display()
    ))?;
    pool.run(&format!("user create ann --role operator --selector team=ours --out {}", config.display()))?;
    let (admin, ann) = (Client::connect(&pool.admin_config())?, Client::connect(&config)?);
    let mut watches = ["LiveService/Watch", "EventService/Watch"].map(|call| ann.open(call, "{}").unwrap());
    let (theirs, ours) = (populate(pool, "secret")?, populate(pool, "ours")?);
    pool.run("secret create secret-key /etc/os-release --label team=secret")?;
    pool.run("group create both --rule together --vm secret-cold --vm ours-cold")?;
    admin.call(
        "VmService/Set",
        r#"{"vm": "secret-cold", "spec": {"vcpus": 2}, "meta": {"request_id": "of-the-admin"}}"#,
    )?;
    upload_as_admin(pool)?;

    let mut failures = unlisted_calls_that_are_allowed(&ann);
    for (call, expected, request) in calls::lines() {
        let answer = |team, id: &str| ann.answer(call, &request.replace('$', team).replace('#', id));
        if request.contains(['$', '#']) {
            // Another team's object must look exactly like one that does not exist.
            let cut = |text: String| text.split("\"revision\"").next().unwrap_or_default().to_owned();
            let foreign = cut(answer("secret", &theirs));
            let absent =
                cut(answer("absent", "987654")).replace("absent", "secret").replace("987654", &theirs);
            if foreign != absent || !foreign.contains("NOT_FOUND") {
                failures.push(format!("{call} {request}: {foreign} instead of {absent}"));
            }
        }
        let own = answer("ours", &ours);
        let expected = if expected == "NO_SCREEN" && pool.is_emulated() { "OK" } else { expected };
        if !own.contains(expected) || own.replace(r#""secrets":"#, "").contains("secret") {
            failures.push(format!("{call} {request}: {own}"));
        }
        if own.contains("deadlineMs") || own.contains("\"outcome\"") {
            wait_idle(pool)?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    everything_created_belongs_to_the_team(pool, &ann)?;

    pool.run("volume create marker --size 1MiB --label team=ours")?;
    for watch in &mut watches {
        let seen =
            Value::from(ann.read(watch, |message| message.to_string().contains("marker"))?).to_string();
        ensure!(seen.contains("ours-vm") && !seen.contains("secret"), "{seen}");
    }
    a_reused_name_reveals_no_history(pool, &ann)?;
    streams_end_when_access_ends(pool, &ann)
}

fn a_reused_name_reveals_no_history(pool: &Pool, ann: &Client) -> Result<()> {
    pool.run("vm delete secret-cold")?;
    ann.call("VmService/Set", r#"{"vm": "clone", "name": "secret-cold"}"#)?;
    ann.call("MetadataService/Set", r#"{"vm": "secret-cold", "description": "reused"}"#)?;
    let events = ann.answer("EventService/List", r#"{"object": "vm secret-cold"}"#);
    ensure!(events.contains("user-ann") && !events.contains("user-admin"), "{events}");
    assert_eq!(ann.answer("BackupService/List", r#"{"source": "secret-cold"}"#), "OK {}");
    Ok(())
}

fn unlisted_calls_that_are_allowed(ann: &Client) -> Vec<String> {
    let is_listed = |call: &str| calls::OPEN.contains(&call) || calls::lines().any(|line| line.0 == call);
    let others =
        client::methods().into_iter().filter(|(call, _)| !is_listed(call) && !call.starts_with("Machine/"));
    let answers = others.map(|(call, _)| format!("{} ({call})", ann.answer(&call, "{}")));
    answers.filter(|answer| !answer.starts_with("PermissionDenied")).collect()
}

fn everything_created_belongs_to_the_team(pool: &Pool, ann: &Client) -> Result<()> {
    for kind in ["vm", "volume", "template"] {
        for object in pool.items(&[kind, "list", "-l", "team!=ours"])? {
            let name = object["name"].to_string();
            ensure!(
                ["secret", "shared", "ours-"].iter().any(|given| name.contains(given))
                    || object["content"] == "template",
                "{object}"
            );
        }
    }
    let tasks = ann.answer("TaskService/List", "{}");
    ensure!(!tasks.contains("failed") && !tasks.contains("secret"), "{tasks}");
    let by_id = format!(r#"{{"ref": {}}}"#, pool.vm("secret-vm")?["id"]);
    ensure!(ann.answer("VmService/Show", &by_id).contains("NOT_FOUND"));
    let events = ann.answer("EventService/List", r#"{"object": "vm ours-cold"}"#);
    ensure!(events.contains("vm.deleted"), "{events}");
    Ok(())
}

fn streams_end_when_access_ends(pool: &Pool, ann: &Client) -> Result<()> {
    pool.run("vm snapshot ours-vm warm --memory")?;
    for (call, request, change) in [
        ("ConsoleService/Follow", r#"{"ref": "ours-vm"}"#, "vm label ours-vm team=secret"),
        ("EventService/Watch", "{}", "user role ann operator --selector team=third"),
    ] {
        let mut stream = ann.open(call, request)?;
        pool.run(change)?;
        let end = ann.read(&mut stream, |_| false).unwrap_err().to_string();
        ensure!(end.contains("has changed"), "{call}: {end}");
        let volumes = ann.answer("VolumeService/List", "{}");
        ensure!(!volumes.contains("ours-vm-disk") && !volumes.contains("memory"), "{volumes}");
    }
    Ok(())
}

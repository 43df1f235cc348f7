//! Tests of the sets and Compose projects that own the objects of `poolctl apply`.

use super::support::{VM, converges, names, refused, run};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::fs;
use tests::{Pool, containers::Image, in_turn, pool::Timing};

fn owners(pool: &Pool, object: &str) -> Result<Value> {
    Ok(pool.run(&object.replace(' ', " show "))?["sets"].clone())
}

#[test]
fn an_object_changes_its_owner_only_on_request() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let volume = |size: u32| format!("{{kind: Volume, name: data, size: {size}MiB}}");
    converges(&pool, &volume(1), "--set one")?;
    refused(&pool, &volume(2), "--set two", (4, "set one owns it"))?;
    converges(&pool, &volume(2), "")?;
    assert_eq!(owners(&pool, "volume data")?, json!(["one"]));
    ensure!(converges(&pool, &volume(3), "--set two --adopt")?.stderr.contains("from set one to set two"));
    assert_eq!(owners(&pool, "volume data")?, json!(["two"]));
    let shown = run(&pool, "volume show data")?.ok()?.stdout;
    ensure!(shown.lines().any(|line| line.starts_with("OWNED BY SET") && line.ends_with(" two")), "{shown}");
    // The printed owner is a status field, which another file can't claim.
    ensure!(converges(&pool, &pool.run("volume show data")?.to_string(), "")?.stderr.is_empty());
    Ok(())
}

#[test]
fn pruning_a_project_takes_only_its_own_containers_and_no_volume() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).emulated().containers().start()?;
    pool.run(&format!("container import {}", Image::Busybox.docker_archive()?.display()))?;
    let service = |name: &str, more: &str| {
        format!(
            "{name}: {{image: 'busybox:test', network_mode: none, x-poold: {{machine: q35, power: stopped}}, {more}}}"
        )
    };
    let compose = |services: &[&str]| {
        let volumes = "{data: {x-poold: {size: 64MiB}}}";
        fs::write(
            pool.dir().join("git/shop/compose.yaml"),
            format!("{{services: {{{}}}, volumes: {volumes}}}", services.join(", ")),
        )
    };
    fs::create_dir_all(pool.dir().join("git/shop"))?;
    fs::write(pool.dir().join("git/pool.yaml"), format!("{{{VM}, name: erp, disk_size: 1MiB}}"))?;
    converges(&pool, "{kind: Vm, name: manual, machine: q35, container: {image: 'busybox:test'}}", "")?;
    let (web, db) = (service("web", ""), service("db", "volumes: ['data:/data', /scratch]"));
    compose(&[&web, &db, &service("known", "container_name: manual")])?;
    ensure!(run(&pool, "apply -f git")?.ok()?.stderr.contains("owns it only after --adopt"));
    let all = ["vm shop-db", "vm erp", "vm manual"].map(|object| owners(&pool, object).ok());
    assert_eq!(all, [json!(["shop"]), Value::Null, Value::Null].map(Some));

    // Release 0.4 has left projects with the objects of other files.
    run(&pool, "apply -f git/pool.yaml --set shop")?.ok()?;
    compose(&[&web])?;
    run(&pool, "apply -f git/shop/compose.yaml --prune")?.ok()?;
    assert_eq!(names(&pool, "vm")?, "erp manual shop-web");
    let volumes = names(&pool, "volume")?;
    let has = |name: &str| volumes.split(' ').any(|volume| volume == name);
    ensure!(has("shop-data") && has("shop-db-scratch") && !has("shop-db-disk0"), "{volumes}");
    assert_eq!(owners(&pool, "vm erp")?, Value::Null);
    Ok(())
}

//! Tests of `container run`, `update` and `rm`, of `secret`, and of `apply` with containers.

use anyhow::Result;
use serde_json::{Value, json};
use std::fs;
use tests::{Accelerator, Output, Pool, containers::Image, in_turn};

const MANIFEST: &str = "
kind: Vm
name: app
machine: q35
container:
  image: busybox:test
  process:
    command: [sleep, 999]
    env: {VERSION: 1.10}
    health: {command: [true], interval: 1s}
  mounts: ['b:/b,size=64MiB', {volume: a, path: /a/, read_only: true, size: 64MiB}]
  secrets: [key]
  files: [{path: /etc/app, content: hunter2, mode: 0600}]
";

fn start() -> Result<Pool> {
    let pool = Pool::builder().hosts(1).qemu(Accelerator::Tcg).containers().start()?;
    pool.json(&["container", "import", &Image::Busybox.docker_archive()?.to_string_lossy()])?;
    fs::write(pool.dir().join("env"), "\u{feff}A=file\r\nB=file\r\n")?;
    run(&pool, "secret create key DIR/env")?.ok()?;
    Ok(pool)
}

/// Runs a command line in which DIR is the pool's directory, and a script follows ` -- `.
fn run(pool: &Pool, line: &str) -> Result<Output> {
    let line = line.replace("DIR", &pool.dir().to_string_lossy());
    let (words, script) = line.split_once(" -- ").map_or((&*line, None), |(words, it)| (words, Some(it)));
    let script = script.into_iter().flat_map(|script| ["--", "sh", "-c", script]);
    pool.poolctl(&words.split_whitespace().chain(script).collect::<Vec<_>>())
}

fn refuse(pool: &Pool, line: &str, code: i32, texts: &[&str]) -> Result<()> {
    let error = run(pool, line)?.expect_code(code)?.stderr;
    assert!(texts.iter().all(|text| error.contains(text)), "{line}: {error}");
    Ok(())
}

fn settings(pool: &Pool, name: &str) -> Result<Value> {
    Ok(pool.vm(name)?["spec"]["container"].take())
}

/// Applies a text, checks that a second run changes nothing, and returns the output of the first.
fn apply(pool: &Pool, text: &str) -> Result<String> {
    fs::write(pool.dir().join("app.yaml"), text)?;
    let first = run(pool, "apply -f DIR/app.yaml")?.ok()?.stdout;
    assert_eq!(run(pool, "apply -f DIR/app.yaml")?.ok()?.stdout, "1 unchanged\n");
    Ok(first)
}

#[test]
fn flags_and_files_set_and_remove_the_settings_of_containers() -> Result<()> {
    let _turn = in_turn();
    let pool = start()?;
    check_flags(&pool)?;
    check_apply(&pool)?;
    check_secret_follows_its_container(&pool)
}

fn check_secret_follows_its_container(pool: &Pool) -> Result<()> {
    run(pool, "user create ann --role operator --selector team=a --out DIR/ann.toml")?.ok()?;
    pool.run("vm label app team=a")?;
    assert_eq!(pool.items(&["secret", "list"])?[0]["labels"], json!({"team": "a"}));
    Ok(())
}

fn check_flags(pool: &Pool) -> Result<()> {
    let flags =
        "--env-file DIR/env -e B=flag -v data:/data,size=64MiB --secret key --file DIR/env:/etc/ -u nobody";
    run(pool, &format!("container run web busybox:test --no-start {flags} --health-cmd true -- exit"))?
        .ok()?;
    let first = settings(pool, "web")?;
    assert_eq!(first["process"]["env"], json!({"A": "file", "B": "flag"}));
    assert!(
        run(pool, &format!("container update web --image busybox:test {flags}"))?
            .ok()?
            .stdout
            .contains("unchanged")
    );
    for (line, code, text) in [
        ("container run web busybox:test", 4, "already exists"),
        ("container run new busybox:test -p 127.0.0.1:80:80", 2, "one address"),
        ("container run new busybox:test --sysctl a=1", 2, "--cmdline sysctl."),
        ("container run new busybox:test -v /srv:/srv", 2, "container cp"),
        ("container run new busybox:test --health-retries 2", 2, "--health-cmd"),
        ("container update web --undo -e A=1", 2, "--undo"),
        ("container update web --remove-env C", 3, "[A, B]"),
        ("container update web --memory 1GiB --secret lost", 3, "lost"),
        ("container rm we", 3, "full name"),
    ] {
        refuse(pool, line, code, &[text])?;
    }
    assert_eq!(pool.vm("web")?["memory_bytes"], 512 << 20);
    pool.run("container update web --remove-env A --remove-volume data --remove-secret key --remove-file /etc/env --reset user,command --health-retries 9")?;
    let now = settings(pool, "web")?;
    assert_eq!(json!([now["mounts"], now["secrets"], now["files"]]), json!([[], [], []]));
    let process = &now["process"];
    assert_eq!(
        json!([process["env"], process["user"], process["command"]]),
        json!([{"B": "flag"}, "", null])
    );
    assert_eq!(json!([process["health"]["command"][2], process["health"]["retries"]]), json!(["true", 9]));
    pool.run("container update web --undo")?;
    assert_eq!(settings(pool, "web")?, first);
    for line in ["container ps", "vm show web", "template list"] {
        assert!(run(pool, line)?.ok()?.stdout.contains(" busybox:test"), "{line}");
    }
    pool.run("container rm web")?;
    let volumes = run(pool, "volume list -o name")?.ok()?.stdout;
    assert!(volumes.contains("data") && !volumes.contains("web"), "{volumes}");
    Ok(())
}

fn check_apply(pool: &Pool) -> Result<()> {
    apply(pool, MANIFEST)?;
    let changed = apply(pool, &MANIFEST.replace("hunter2", "hunter3").replace("[sleep, 999]", "null"))?;
    assert!(changed.contains("container.files") && !changed.contains("hunter"), "{changed}");
    let now = settings(pool, "app")?;
    assert_eq!(json!([now["process"]["command"], now["files"][0]["mode"]]), json!([null, 0o600]));
    let printed = run(pool, "container show app -o yaml")?.ok()?.stdout;
    assert_eq!(apply(pool, &printed)?, "1 unchanged\n");
    pool.run("container rm app")?;
    refuse(pool, "apply -f DIR/app.yaml", 2, &["/etc/app needs its `content`"])?;
    apply(pool, &printed.replace("mode: 384", "mode: 384\n      content: hunter3"))?;
    assert_eq!(settings(pool, "app")?, now);
    fs::write(pool.dir().join("app.yaml"), MANIFEST.replace("0600", "400"))?;
    refuse(pool, "apply --dry-run -f DIR/app.yaml", 0, &["means 0620; write 0400"])?;
    Ok(())
}

#[test]
#[ignore = "boots an emulated kernel six times: `cargo xtask test --long`"]
fn a_process_that_fails_at_once_fails_its_command() -> Result<()> {
    let _turn = in_turn();
    let pool = start()?;
    let create = "container run app busybox:test --machine q35 --restart no --entrypoint /absent";
    refuse(&pool, create, 1, &["code 127", "/absent"])?;
    run(&pool, "container update app --reset entrypoint -- echo job done")?.ok()?;
    assert!(run(&pool, "container restart app")?.ok()?.stderr.contains("app | job done"));
    pool.run("container rm --force app")?;

    let running = format!("{MANIFEST}power: running\nstop_timeout: 1s\n");
    apply(&pool, &running)?;
    refuse(&pool, "container update app -- echo broken; exit 3", 1, &["app | broken", "code 3", "--undo"])?;
    pool.run("container update app --undo")?;
    assert_eq!(
        run(&pool, "container exec app -- echo $VERSION; cat /etc/app")?.ok()?.stdout,
        "1.10\nhunter2"
    );
    fs::write(pool.dir().join("app.yaml"), running.replace("[sleep, 999]", "[false]"))?;
    refuse(&pool, "apply -f DIR/app.yaml", 1, &["code 1"])?;
    pool.run("container rm --force --volumes app")?;
    Ok(())
}

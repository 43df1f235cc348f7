//! Tests of what teams that share a pool can reach.

use super::support::{import_template, names, run};
use anyhow::Result;
use std::fs;
use tests::{Pool, in_turn, output, pool::Timing, wait::PATIENCE};

#[test]
fn tokens_leave_templates_shared_and_a_deleted_users_servers_are_named() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    import_template(&pool)?;
    for (line, visible) in [
        ("user create ann --role operator --selector team=a --out ann.toml", "debian-12"),
        ("template label debian-12 app=postgres", "debian-12"),
        ("user token create admin --role operator --selector app=ci", "debian-12"),
        ("template label debian-12 team=b", ""),
        ("template label debian-12 poold/shared=true", "debian-12"),
    ] {
        run(&pool, line)?.ok()?;
        assert_eq!(names(&pool, "template --config ann.toml")?, visible, "{line}");
    }
    run(&pool, "vm create payroll --from debian-12 --no-start")?.ok()?;
    for (line, visible) in [
        ("template create golden --from-vm payroll", "debian-12"),
        ("template label golden poold/shared=true", "debian-12 golden"),
    ] {
        run(&pool, line)?.ok()?;
        assert_eq!(names(&pool, "template --config ann.toml")?, visible, "{line}");
    }
    run(&pool, "volume create data --size 1MiB --config ann.toml")?.ok()?;
    run(
        &pool,
        &format!(
            "volume nbd data --host h1 --listen {}:10809 --config ann.toml",
            pool.host(0).address().ip()
        ),
    )?
    .ok()?;
    assert!(run(&pool, "user delete ann")?.ok()?.stderr.contains("volume data is still served"));
    Ok(())
}

#[test]
fn metrics_require_the_configured_token() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let (host, file) = (pool.host(0), pool.dir().join("token"));
    host.configure_metrics()?;
    host.configure("metrics_token_file", file.display().to_string())?;
    host.restart_daemon()?;
    pool.wait_hosts_up()?;
    assert!(host.http("/metrics")?.contains(" 401 ") && !host.http("/healthz")?.contains(" 401 "));
    fs::write(file, "sesame\n")?;
    for (token, is_served) in [("sesame", true), ("sesam", false)] {
        let url = format!("http://{}/metrics", host.metrics_address());
        let page = output::run(
            skip::command("curl").args(["--noproxy", "*", "--oauth2-bearer", token, &url]),
            PATIENCE,
        )?;
        assert_eq!(page.ok()?.stdout.contains("pool_volumes"), is_served);
    }
    Ok(())
}

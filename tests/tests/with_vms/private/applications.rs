//! Runs the Compose files in `tests/applications`.

use super::support::*;
use anyhow::Result;
use std::time::{Duration, Instant};
use tests::fabric::{has_wireguard, sh};
use tests::{Pool, containers::Image, in_turn};

const HOST: [u8; 4] = [10, 99, 0, 1];

/// Starts a pool in which [`apply`] has a limited role.
fn with_team(hosts: usize, images: &[Image]) -> Result<Pool> {
    let pool = with_images(hosts, images)?;
    run(&pool, "user create team --role operator --selector team=shop --out team.toml")?;
    Ok(pool)
}

fn apply(pool: &Pool, name: &str) -> Result<String> {
    let mut command =
        pool.poolctl_command_as(&pool.dir().join("team.toml"), &["apply", "-f", "compose.yaml"]);
    command.current_dir(tests::binaries::workspace_dir().join("tests/applications").join(name));
    command.env("PLAIN", (!has_wireguard(&switch(pool)?)).to_string()).env("PASSWORD", "sesame");
    Ok(tests::output::run(&mut command, Duration::from_secs(900))?.ok()?.stdout)
}

#[test]
#[ignore = "boots Linux on an emulated CPU: `cargo xtask test --long`"]
fn a_web_application_on_postgresql_serves_every_request_through_a_drain() -> Result<()> {
    let _turn = in_turn();
    let pool = with_team(2, &[Image::Services, Image::Postgres])?;
    pool.run("host cordon h2")?;
    apply(&pool, "guestbook")?;
    assert_eq!(apply(&pool, "guestbook")?, "5 unchanged\n");
    pool.run("host uncordon h2")?;
    wait_router(&pool, "guestbook-front", |host| host == "h1")?;
    let (switch, mut visits, mut slowest) = (switch(&pool)?, 0, Duration::ZERO);
    let mut visit = || {
        let began = Instant::now();
        visits += 1;
        assert_eq!(get(&switch, ([10, 7, 0, 90], 8081), "/cgi-bin/visit")?, visits.to_string());
        anyhow::Ok(began.elapsed())
    };
    let usual = visit().and_then(|_| visit())?;
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| run(&pool, "host drain h1"));
        while !drain.is_finished() {
            slowest = slowest.max(visit()?);
        }
        drain.join().expect("the drain does not panic")
    })?;
    visit()?;
    eprintln!("{visits} requests; the slowest took {slowest:.1?}, and one before the drain {usual:.1?}");
    assert_eq!(
        [
            pool.vm_host("guestbook-web")?,
            pool.vm_host("guestbook-db")?,
            wait_router(&pool, "guestbook-front", |_| true)?
        ],
        ["h2"; 3]
    );
    Ok(())
}

#[test]
#[ignore = "boots Linux on an emulated CPU: `cargo xtask test --long`"]
fn four_more_applications_answer_on_their_published_ports() -> Result<()> {
    let _turn = in_turn();
    let pool = with_team(1, &[Image::Busybox, Image::Nginx, Image::Services])?;
    let client = &switch(&pool)?;
    let check = |name, expected, request: &dyn Fn() -> Result<String>| {
        apply(&pool, name)?;
        let answer = tests::wait_until(tests::wait::PATIENCE, name, || request().map(Some))?;
        anyhow::ensure!(answer.contains::<&str>(expected), "{name}: {answer}");
        Ok(())
    };
    check("resolver", "192.0.2.7", &|| sh(client, "busybox nslookup -type=a www.shop.test 10.99.0.1"))?;
    check("proxy", "origin", &|| get(client, (HOST, 8082), "/hostname"))?;
    check("queue", "queued", &|| {
        // No service depends on the job, so `apply` waits only for its start.
        anyhow::ensure!(pool.vm("queue-seed")?["container"]["exit_code"] == 0, "the job has not succeeded");
        ask(client, (HOST, 6379), "AUTH sesame\r\nGET job\r\nQUIT\r\n")
    })?;
    check("cache", "warm", &|| get(client, (HOST, 8084), "/page"))
}

//! Tests of the options of lists, and of the commands that show the pool's hosts and logins.

use super::{ends, names};
use anyhow::Result;
use proto::v1::{LoginRequest, session_service_client::SessionServiceClient};
use serde_json::Value;
use std::fs::{self, File};
use tests::running::Running;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, output, pool::Timing};

#[test]
fn lists_are_sorted_filtered_and_watched() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let watch = Watch::start(&pool)?;
    for (name, size) in [("v10", "1GiB"), ("v2", "512MiB"), ("a", "2GiB")] {
        pool.create_volume(name, size, 1)?;
    }
    assert_eq!(names(&pool, "volume ls --host h1")?, "v10 v2 a");
    assert_eq!(names(&pool, "volume ls --sort name")?, "a v2 v10");
    assert_eq!(names(&pool, "volume ls --sort -size")?, "a v10 v2");
    assert!(ends(&pool, 0, "volume ls --columns size,name")?.stdout.ends_with("\n2 GiB    a\n"));
    assert_eq!(names(&pool, "volume ls --state damaged")?, "");
    assert_eq!(names(&pool, "host ls --state up,lost -l !rack")?, "h1");
    ends(&pool, 2, "volume ls --sort colour --watch")?;
    ends(&pool, 3, "vm ls --host h9")?;
    let mut local = pool.poolctl_command(&["user", "list", "--local-time"]);
    assert!(output::run(local.env("TZ", "IST-5:30"), PATIENCE)?.ok()?.stdout.contains("+05:30"));

    assert_eq!(pool.run("status")?["leader"], "h1");
    let versions = pool.run("version")?;
    assert_eq!(versions["client"], versions["hosts"]["h1"]);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    wait_for(PATIENCE, "the kernel is shown", || {
        Ok(ends(&pool, 0, "host show h1")?.stdout.contains(&kernel))
    })?;
    assert_eq!(ends(&pool, 0, "host log h1 --last 1")?.stdout.lines().count(), 1);
    sessions(&pool)?;
    watch.wait_for_volumes(3)
}

fn sessions(pool: &Pool) -> Result<()> {
    let (file, password) = (pool.dir().join("password"), "a long enough password".to_owned());
    fs::write(&file, format!("\u{feff}{password}\r\n"))?;
    pool.run(&format!("user create ann --role viewer --password-file {}", file.display()))?;
    let id = tokio::runtime::Runtime::new()?.block_on(async {
        let channel = test_clients::api::connect(&pool.admin_config().to_string_lossy()).await?.remove(0);
        let request = LoginRequest { user: "ann".into(), password, code: String::new() };
        anyhow::Ok(SessionServiceClient::new(channel).login(request).await?.into_inner().id)
    })?;
    assert_eq!(names(pool, "user session list")?, id.to_string());
    assert_eq!(pool.run(&format!("user session end {id}"))?["user"], "ann");
    assert_eq!(names(pool, "user session list")?, "");
    Ok(())
}

#[test]
#[ignore = "the client reports an outage only after 8 s: `cargo xtask test --long`"]
fn a_watch_outlives_its_host_and_an_outage_of_all_hosts() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let watch = Watch::start(&pool)?;
    for host in pool.hosts() {
        host.kill9_daemon()?;
    }
    wait_for(PATIENCE, "the watch warns", || Ok(watch.read("watch.err")?.contains("retrying")))?;
    assert_eq!(watch.read("watch.out")?.lines().filter(|line| !line.contains("stale")).count(), 1);
    for host in &pool.hosts()[1..] {
        host.start_daemon()?;
    }
    pool.wait_host_state("h1", "lost", PATIENCE)?;
    pool.create_volume("data", "1MiB", 1)?;
    watch.wait_for_volumes(1)
}

/// A running `volume list --watch`.
struct Watch<'a> {
    pool: &'a Pool,
    _process: Running,
}

impl<'a> Watch<'a> {
    fn start(pool: &'a Pool) -> Result<Self> {
        let file = |name| File::create(pool.dir().join(name));
        let mut command = pool.poolctl_command(&["volume", "list", "--watch", "-o", "json"]);
        command.stdout(file("watch.out")?).stderr(file("watch.err")?);
        let watch = Self { pool, _process: Running(command.spawn()?) };
        watch.wait_for_volumes(0)?;
        Ok(watch)
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(self.pool.dir().join(name))?)
    }

    fn wait_for_volumes(&self, count: usize) -> Result<()> {
        wait_for(PATIENCE, &format!("the last line lists {count} volumes"), || {
            let last = self.read("watch.out")?.lines().last().and_then(|line| line.parse::<Value>().ok());
            Ok(last.is_some_and(|list| list["items"].as_array().map(Vec::len) == Some(count)))
        })
    }
}

//! Tests of notification channels and silences.

use anyhow::Result;
use serde_json::Value;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::{fs, time::Duration};
use tests::receivers::{Receivers, SECRET};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, Running, in_turn, output};

/// Covers the delay of `no-quorum` on a busy machine.
const SOON: Duration = Duration::from_secs(240);
const TITLE: &str = "[lab] WARNING event-command-failed (host h1)";

/// Starts a pool that raises one alert.
fn alerting_pool() -> Result<Pool> {
    let pool = Pool::builder().hosts(1).start()?;
    pool.host(0).configure("event_command", vec!["/missing/<!here>ü"])?;
    pool.host(0).restart_daemon()?;
    pool.wait_hosts_up()?;
    Ok(pool)
}

fn channel(pool: &Pool, name: &str) -> Result<Value> {
    Ok(pool.items(&["notification", "list"])?.into_iter().find(|it| it["name"] == name).unwrap_or_default())
}

#[test]
fn an_alert_reaches_each_kind_of_channel_and_no_secret_is_shown() -> Result<()> {
    let _turn = in_turn();
    let pool = alerting_pool()?;
    let receivers = Receivers::start(&pool)?;
    let silence = pool.run("alert silence event-command-failed --object h1 --for 1h")?;
    pool.refuses("alert silence host-gone --for 1h", "there is no alert")?;
    set_up_mail(&pool, &receivers)?;
    set_up_webhooks(&pool, &receivers)?;
    let partial = "--security none --from pool@example.org --to gone@example.org,c@example.org";
    pool.run(&format!("notification create partial --smtp {} {partial}", receivers.address("none")))?;
    let table = || Ok::<_, anyhow::Error>(pool.poolctl(&["alert", "list"])?.ok()?.stdout);
    wait_for(SOON, "the alert is silenced", || Ok(table()?.contains("silenced")))?;
    assert!(table()?.lines().all(|line| line.len() <= 80), "{}", table()?);
    assert!(receivers.messages("slack").is_empty());
    pool.run(&format!("alert unsilence {}", silence["id"]))?;
    for name in ["mail", "json", "slack", "teams"] {
        wait_for(SOON, name, || Ok(channel(&pool, name)?["sent_ms"] != 0))?;
    }
    assert_eq!(receivers.states("json", "event-command-failed", "host h1"), ["raised"]);
    let mail = &receivers.messages("b@example.org")[3];
    assert!(mail["headers"]["Subject"] == TITLE && mail["body"].to_string().contains("<!here>ü"), "{mail}");
    assert!(receivers.messages("slack")[0]["body"]["text"].to_string().contains("&lt;!here&gt;ü"));
    let teams = &receivers.messages("teams")[0]["body"]["attachments"][0]["content"];
    assert_eq!(teams["body"][0]["inlines"][0]["text"], TITLE);
    wait_for(SOON, "the failure is listed", || Ok(channel(&pool, "broken")?["problem"] != ""))?;
    wait_for(SOON, "the refused recipient is listed", || {
        Ok(channel(&pool, "partial")?["problem"].to_string().contains("gone@example.org"))
    })?;
    let to_other = receivers.messages("c@example.org");
    assert_eq!(to_other.iter().filter(|it| it["headers"]["Subject"] == TITLE).count(), 1);

    let bundle = receivers.path("bundle");
    pool.poolctl(&["support", "bundle", &bundle])?.ok()?;
    let mut shown = fs::read_to_string(bundle)?;
    shown += &fs::read_to_string(pool.host(0).log_path())?;
    shown += &pool.run("notification list")?.to_string();
    assert!(
        shown.contains("404 Not Found") && shown.contains("notification.create") && !shown.contains(SECRET)
    );
    pool.run("notification delete broken")?;
    pool.refuses("notification test broken", "there is no channel")
}

fn set_up_mail(pool: &Pool, receivers: &Receivers<'_>) -> Result<()> {
    let set = |options: &str| format!("notification set mail {options}");
    let test = "notification test mail";
    let addresses = "--from pool@example.org --to a@example.org,b@example.org";
    pool.run(&format!("notification create mail --smtp {} {addresses}", receivers.address("none")))?;
    pool.refuses(test, "STARTTLS")?;
    pool.run(&set("--security none"))?;
    pool.run(test)?;
    let login = format!("--user ann --password-file {}", receivers.file("password", "guess")?);
    pool.refuses(&set(&login), "unencrypted")?;
    pool.refuses(&set("--to a@example.org\r\nBcc:c@example.org"), "recipients")?;
    pool.run(&set(&format!("--security starttls --smtp {} {login}", receivers.address("starttls"))))?;
    pool.refuses(test, "certificate")?;
    pool.run(&set(&format!("--ca-file {}", receivers.path("ca.pem"))))?;
    pool.refuses(test, "(hidden) is wrong")?;
    receivers.file("password", SECRET)?;
    pool.run(&set(&login))?;
    pool.run(test)?;
    let other_server = set(&format!("--security tls --smtp {}", receivers.address("tls")));
    pool.refuses(&other_server, "needs a user and a password")?;
    pool.run(&format!("{other_server} {login}"))?;
    pool.run(test).map(drop)
}

fn set_up_webhooks(pool: &Pool, receivers: &Receivers<'_>) -> Result<()> {
    receivers.channel("broken", "json", "404")?;
    receivers.channel("hanging", "json", "hang")?;
    receivers.channel("slack", "slack", "200")?;
    receivers.channel("teams", "teams", "202")?;
    let (url, token) = (receivers.url_file("https", "json")?, receivers.file("token", SECRET)?);
    pool.refuses(&format!("notification create json --url-file {token}"), "not valid")?;
    pool.run(&format!("notification create json --url-file {url} --token-file {token}"))?;
    pool.refuses("notification test json", "the server's CA")?;
    pool.refuses(&format!("notification set json --ca-file {}", receivers.path("key.pem")), "private key")?;
    pool.run(&format!("notification set json --ca-file {}", receivers.path("ca.pem")))?;
    pool.run("notification test json")?;
    pool.run(&format!("notification set json --url-file {}", receivers.url_file("http", "json")?))?;
    pool.run("notification test json")?;
    let tokens: Vec<_> =
        receivers.messages("json").iter().map(|it| it["headers"]["authorization"].clone()).collect();
    assert_eq!(tokens, [format!("Bearer {SECRET}").into(), Value::Null], "another server gets no token");
    Ok(())
}

#[test]
#[ignore = "waits for lost hosts: `cargo xtask test --long`"]
fn an_alert_is_sent_once_across_leaders_and_an_interrupted_message_keeps_its_id() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(5).start()?;
    wait_for(SOON, "five hosts vote", || Ok(pool.run("pool status")?["voters"][4].is_string()))?;
    let receivers = Receivers::start(&pool)?;
    receivers.channel("ops", "json", "200")?;
    receivers.channel("slow", "json", "hang")?;
    let states = |to, host: &tests::Host| receivers.states(to, "host-lost", &format!("host {}", host.name()));
    let first = pool.leader()?;
    first.kill9_host()?;
    wait_for(SOON, "the next leader reports the first", || {
        Ok(!states("slow", first).is_empty() && channel(&pool, "ops")?["sent_ms"] != 0)
    })?;
    // This leader is frozen during a delivery, and wakes up deposed.
    let second = pool.leader()?;
    second.stop_all()?;
    receivers.file("slow.status", "200")?;
    wait_for(SOON, "the third leader reports the second", || Ok(!states("slow", second).is_empty()))?;
    second.cont_all()?;
    first.start_daemon()?;
    for (to, host) in [("ops", first), ("ops", second), ("slow", first), ("slow", second)] {
        wait_for(SOON, "the alert ends", || Ok(states(to, host).contains(&"ended".into())))?;
    }
    assert_eq!(
        [states("ops", first), states("ops", second), states("slow", second)],
        [["raised", "ended"]; 3]
    );
    assert_eq!(states("slow", first), ["raised", "raised", "ended"]);
    assert_eq!(receivers.messages("slow")[0], receivers.messages("slow")[1]);
    Ok(())
}

#[test]
#[ignore = "waits for a silence and for the delays of alerts: `cargo xtask test --long`"]
fn an_outlasted_silence_a_failing_channel_and_a_lost_quorum_are_reported() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().start()?;
    let receivers = Receivers::start(&pool)?;
    let calls = receivers.file("calls", "")?;
    for host in pool.hosts() {
        host.configure("event_command", vec!["/usr/bin/tee", "-a", &calls])?;
        host.restart_daemon()?;
    }
    wait_for(SOON, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
    receivers.channel("ops", "json", "200")?;
    receivers.channel("broken", "json", "503")?;
    pool.run("alert silence --all --for 60s")?;
    pool.host(2).kill9_host()?;
    wait_for(SOON, "the alert is listed", || Ok(pool.run("alert list")?.to_string().contains("host-lost")))?;
    assert_eq!(pool.items(&["alert", "silences"])?.len(), 1);
    let is_called = || fs::read_to_string(&calls).is_ok_and(|text| text.contains("host-lost"));
    wait_for(SOON, "a notification", || Ok(is_called() || !receivers.messages("ops").is_empty()))?;
    assert!(pool.items(&["alert", "silences"])?.is_empty(), "it came during the silence");
    let expect = |alert, object, states: &[&str]| {
        wait_for(SOON, alert, || Ok(receivers.states("ops", alert, object) == states))
    };
    expect("host-lost", "host h3", &["raised"])?;
    expect("notification-failed", "channel broken", &["raised"])?;
    assert!(is_called() && (3..=5).contains(&receivers.messages("broken").len()), "retries back off");
    pool.host(1).kill9_host()?;
    expect("no-quorum", "host h1", &["raised"])?;
    pool.host(1).start_daemon()?;
    expect("no-quorum", "host h1", &["raised", "ended"])
}

#[test]
#[ignore = "needs ntfy: `cargo xtask test --long`"]
fn ntfy_publishes_an_alert_to_a_protected_topic() -> Result<()> {
    let program = skip::program("ntfy");
    let _turn = in_turn();
    let pool = alerting_pool()?;
    let ntfy = |line: &str| {
        let mut command = Command::new(&program);
        command
            .env("NTFY_AUTH_FILE", pool.dir().join("users"))
            .env("NTFY_PASSWORD", "p@ss")
            .env("no_proxy", "*");
        command.args(line.split(' ')).stderr(Stdio::null());
        command
    };
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let _server =
        Running(ntfy(&format!("serve --listen-http {address} --auth-default-access read-only")).spawn()?);
    wait_for(PATIENCE, "ntfy listens", || Ok(TcpStream::connect(address).is_ok()))?;
    output::run(&mut ntfy("user add --role=admin ann"), PATIENCE)?.ok()?;
    let url = pool.dir().join("url");
    fs::write(&url, format!("http://{address}/pool"))?;
    pool.run(&format!("notification create phone --format ntfy --url-file {}", url.display()))?;
    pool.refuses("notification test phone", "403")?;
    fs::write(&url, format!("http://ann:p%40ss@{address}/pool"))?;
    pool.run(&format!("notification set phone --url-file {}", url.display()))?;
    wait_for(SOON, "the alert is sent", || Ok(channel(&pool, "phone")?["sent_ms"] != 0))?;
    let message =
        output::run(&mut ntfy(&format!("subscribe --poll http://{address}/pool")), PATIENCE)?.json()?;
    assert!(message["title"] == TITLE && message["message"].to_string().contains("<!here>ü"), "{message}");
    Ok(())
}

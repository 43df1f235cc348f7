//! Tests of image downloads from the catalogue. A host fetches images only from external servers, never from itself or
//! the pool.

use anyhow::{Context, Result};
use serde_json::Value;
use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use tests::fabric::Network;
use tests::links::within;
use tests::pool::Timing;
use tests::proxy::{PASSWORD, Tinyproxy};
use tests::wait::PATIENCE;
use tests::web::{Answer, Web};
use tests::{Pool, in_turn};

/// Address of the image server, in the operator's network namespace.
const SERVER: &str = "10.99.0.254:8080";

/// Returns a disk image whose size is not a multiple of the block size.
fn image(seed: u8) -> Vec<u8> {
    (0..3_000_007_u32).map(|at| (at / 4093) as u8 ^ seed).collect()
}

/// Returns a response with the file's checksum in `sha512sum` format.
fn sums(name: &str, file: &[u8]) -> Result<Answer> {
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join(name), file)?;
    let output = Command::new("sha512sum").arg(name).current_dir(&folder).output()?;
    Ok(Answer::File(output.stdout))
}

/// A single-host pool, an HTTP server, and a catalogue that refers to the server.
struct Lab {
    pool: Pool,
    web: Web,
    catalogue: PathBuf,
}

impl Lab {
    fn new() -> Result<Self> {
        let pool = Pool::builder().hosts(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
        pool.import_probe()?;
        let (_, outside) = pool.namespaces(0)?;
        let web = Web::new(within(&outside, || TcpListener::bind(SERVER).context("listen"))?);
        let catalogue = pool.dir().join("catalogue.toml");
        let mut text = String::new();
        for (name, address) in [("small", SERVER), ("host", "10.99.0.1:8080"), ("self", "127.0.0.1:8080")] {
            let image = format!("http://{address}/{name}/disk.raw");
            write!(text, "[systems.{name}]\nuser = \"me\"\nimage = \"{image}\"\nchecksums = \"SUMS\"\n")?;
            text.push_str("cpu_level = \"x86-64-v2\"\n");
        }
        std::fs::write(&catalogue, text)?;
        Ok(Self { pool, web, catalogue })
    }

    fn import(&self, name: &str) -> Result<tests::Output> {
        let catalogue = self.catalogue.to_str().context("the path is text")?;
        // Pass `--kernel`, because the test images contain no kernel.
        self.pool.poolctl(&["template", "import", name, "--catalogue", catalogue, "--kernel", "probe"])
    }
}

#[test]
fn a_host_fetches_a_system_and_nothing_is_left_of_what_goes_wrong() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::new()?;
    let (pool, web) = (&lab.pool, &lab.web);
    // The image does not match its published checksum.
    web.answer("/small/SUMS", &[sums("disk.raw", &image(1))?]);
    web.answer("/small/disk.raw", &[Answer::File(image(2))]);
    let wrong = lab.import("small")?;
    assert!(wrong.stderr.contains("has the checksum"), "{}", wrong.stderr);
    // A template download must not connect to the downloading host itself or to any pool host, directly or by redirect.
    // The test servers on those addresses must receive no requests.
    let (namespace, _) = pool.namespaces(0)?;
    let inner = ["10.99.0.1:8080", "127.0.0.1:8080"].map(|address| {
        within(&namespace, move || TcpListener::bind(address).context("listen")).map(Web::new)
    });
    for (name, address, why) in
        [("host", "10.99.0.1:8080", "a host of the pool"), ("self", "127.0.0.1:8080", "belongs to this host")]
    {
        web.answer("/small/disk.raw", &[Answer::Head(format!("302 Found\r\nlocation: http://{address}/"))]);
        for system in ["small", name] {
            let refused = lab.import(system)?;
            assert!(refused.stderr.contains(why), "{system}, {address}: {}", refused.stderr);
        }
    }
    for server in inner {
        assert_eq!(server?.asked(), [] as [&str; 0]);
    }
    assert_eq!((pool.items(&["template", "list"])?.len(), pool.items(&["volume", "list"])?.len()), (0, 0));

    // The connection breaks twice, and the download resumes each time.
    let broken = Answer::Broken(image(1), 1_000_000);
    web.answer("/small/disk.raw", &[broken.clone(), broken, Answer::File(image(1))]);
    let _ = web.asked();
    let made = lab.import("small")?.ok()?;
    assert!(made.stderr.contains("neither signed nor sent by https"), "{}", made.stderr);
    assert_eq!(web.asked().last().map(String::as_str), Some("/small/disk.raw from 2000000"));
    let template = pool.json(&["template", "show", "small"])?;
    assert_eq!(template["versions"][0]["user"], "me", "{template}");
    assert!(!pool.host(0).data_dir().join("downloads/small").exists(), "the image is a volume now");

    // Update the template three times: with no new image, with a new image, and with an image whose download fails.
    let update = || pool.poolctl(&["template", "update", "small"]);
    let _ = web.asked();
    let same = update()?.ok()?;
    assert!(
        same.stdout.contains("already has its distributor's latest image") && web.asked() == ["/small/SUMS"],
        "{}",
        same.stdout
    );
    web.answer("/small/SUMS", &[sums("disk.raw", &image(3))?]);
    web.answer("/small/disk.raw", &[Answer::File(image(3))]);
    let newer = update()?.ok()?;
    assert!(newer.stdout.contains("small@2 created"), "{}", newer.stdout);
    // The catalogue entry's CPU level must survive the template update and apply to VMs created from the template.
    pool.json(&["vm", "create", "web", "--from", "small", "--no-start"])?;
    assert_eq!(pool.json(&["vm", "show", "web"])?["spec"]["cpu_level"], "x86-64-v2");
    pool.json(&["vm", "set", "web", "--cpu-level", "none"])?;
    assert_eq!(pool.json(&["vm", "show", "web"])?["spec"]["cpu_level"], "");
    web.answer("/small/SUMS", &[sums("disk.raw", &image(4))?]);
    pool.json(&["template", "set", "small", "--update", "weekly"])?;
    let event = event_of(pool, "template small", "not updated")?;
    assert!(event.contains("http://10.99.0.254:8080/small/disk.raw"), "{event}");
    let template = pool.json(&["template", "show", "small"])?;
    assert_eq!(
        (template["versions"].as_array().map(Vec::len), &template["update"]),
        (Some(2), &"weekly".into())
    );
    Ok(())
}

/// Returns the message of the first event about `object` that contains `words`.
fn event_of(pool: &Pool, object: &str, words: &str) -> Result<String> {
    let mut watch = pool.poolctl_command(&["event", "watch", "--from", "0", "-o", "json"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(watch.stdout.take().context("a pipe")?).lines();
    let (object, words) = (object.to_owned(), words.to_owned());
    let (sender, found) = mpsc::channel();
    let reader = std::thread::spawn(move || {
        let events = lines.map_while(Result::ok).filter_map(|line| serde_json::from_str::<Value>(&line).ok());
        let mut messages = events.filter(|event| event["object"] == *object);
        let message = messages
            .find_map(|event| Some(event["message"].as_str()?.to_owned()).filter(|it| it.contains(&words)));
        // Ignore a send error: it only means that the test has stopped waiting for the event.
        message.map(|message| sender.send(message))
    });
    let message = found.recv_timeout(PATIENCE).context("no such event");
    watch.kill()?;
    watch.wait()?;
    drop(reader.join());
    message
}

#[test]
fn another_computer_fetches_for_a_pool_without_internet() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::new()?;
    let (pool, web) = (&lab.pool, &lab.web);
    let folder = pool.dir().join("images");
    let (folder, catalogue) = (folder.to_str().context("text")?, lab.catalogue.to_str().context("text")?);
    let missing = pool.poolctl(&["template", "import", "small", "--from", folder])?;
    assert!(missing.stderr.contains("poolctl template fetch small"), "{}", missing.stderr);
    web.answer("/small/SUMS", &[sums("disk.raw", &image(1))?]);
    web.answer("/small/disk.raw", &[Answer::File(image(1))]);
    // `template fetch` runs on any computer that can reach the server.
    let fetch = ["template", "fetch", "small", "--to", folder, "--catalogue", catalogue];
    pool.poolctl_at(0, &fetch)?.ok()?;
    let _ = web.asked();
    let unbootable = pool.poolctl(&["template", "import", "small", "--from", folder])?;
    assert!(unbootable.stderr.contains("no VM can boot from this disk"), "{}", unbootable.stderr);
    pool.poolctl(&["template", "import", "small", "--from", folder, "--kernel", "probe"])?.ok()?;
    assert_eq!(web.asked(), [] as [&str; 0]);
    assert_eq!(pool.json(&["template", "show", "small"])?["versions"][0]["user"], "me");
    Ok(())
}

#[test]
fn downloads_use_the_proxy_which_is_asked_for_no_host_and_whose_password_stays_secret() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::new()?;
    let (pool, web, host) = (&lab.pool, &lab.web, lab.pool.host(0));
    let (_, outside) = pool.namespaces(0)?;
    let beside = web.address.ip();
    let proxy = within(&outside, move || Tinyproxy::start(beside))?;
    host.configure("proxy", proxy.url(PASSWORD))?;
    host.configure("no_proxy", "mirror.example")?;
    host.restart_daemon()?;
    pool.wait_hosts_up()?;
    web.answer("/small/SUMS", &[sums("disk.raw", &image(1))?]);
    web.answer(
        "/small/disk.raw",
        &[Answer::Head("302 Found\r\nlocation: http://10.99.0.1:8080/".to_owned())],
    );
    for system in ["small", "host"] {
        let refused = lab.import(system)?;
        assert!(refused.stderr.contains("a host of the pool"), "{system}: {}", refused.stderr);
    }
    web.answer("/small/disk.raw", &[Answer::File(image(1))]);
    lab.import("small")?.ok()?;
    let download = ["SUMS", "disk.raw"].map(|file| format!("GET http://{SERVER}/small/{file} HTTP/1.1"));
    assert_eq!(proxy.requests()?, [download.clone(), download.clone()].concat());

    let bundle = pool.dir().join("bundle.json");
    pool.poolctl(&["support", "bundle", bundle.to_str().context("text")?])?.ok()?;
    let (bundle, log) = (std::fs::read_to_string(bundle)?, std::fs::read_to_string(host.log_path())?);
    assert!(bundle.contains(&format!("(hidden)@{}", proxy.address)), "the bundle has the configuration");
    assert!(!bundle.contains(PASSWORD) && !log.contains(PASSWORD));

    // Check that `poolctl template fetch` takes its proxy from the environment. Run it in the host's network namespace,
    // because it refuses to download from a server on its own machine.
    let (inside, _) = pool.namespaces(0)?;
    let poolctl = tests::Binaries::build()?.poolctl;
    for (no_proxy, requests) in [("mirror.example", 6), ("10.99.0.0/24", 6)] {
        let folder = tempfile::tempdir()?;
        let mut fetch = Command::new("ip");
        fetch.args(["netns", "exec", &inside]).arg(&poolctl).args(["template", "fetch", "small", "--to"]);
        fetch.arg(folder.path()).arg("--catalogue").arg(&lab.catalogue);
        fetch.arg("--config").arg(pool.admin_config());
        let output = fetch.env("http_proxy", proxy.url(PASSWORD)).env("no_proxy", no_proxy).output()?;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(proxy.requests()?.len(), requests, "no_proxy={no_proxy}");
    }
    Ok(())
}

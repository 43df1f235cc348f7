//! Pulls from Debian's `docker-registry`.

use super::{Lab, image};
use anyhow::{Context as _, Result};
use std::net::{Ipv4Addr, TcpListener};
use std::{fs, thread};
use tests::registry::{Access, PASSWORD, Registry, TOKEN_PATH};
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{in_turn, process::processes_below, proxy::Tinyproxy, running::Running, web::Answer};

/// Lists the files below the current directory with all their attributes and checksums.
const LIST: &str = r"{ find . -mindepth 1 ! -name lost+found -printf '%p %y %m %U:%G %n %Ts %l\n'
    find . -type f -exec sha256sum {} +; getcap -rn .; } | sort";

fn push(lab: &Lab, registry: &Registry, tag: &str, options: &[&str]) -> Result<String> {
    registry.push(&format!("oci:{}/oci:{tag}", lab.0.dir().display()), "app:1", options)
}

#[test]
fn a_pulled_image_has_the_files_that_umoci_unpacks() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::start(1)?;
    let registry = Registry::start(Ipv4Addr::LOCALHOST.into(), Access::Password)?;
    let (host, ca) = (registry.address, registry.file("cert.pem").display().to_string());
    let pull = format!("container pull {}", push(&lab, &registry, "two", &["--dest-compress-format=zstd"])?);
    lab.refused(&pull, "belongs to this host")?;
    lab.shell("echo wrong > wrong")?;
    let login = format!(" --ca-file {ca} --user ann --password-file");
    for (options, cause) in [
        (String::new(), "--ca-file"),
        (format!(" --ca-file {ca}"), "needs a user and password"),
        (format!("{login} wrong"), "refuses the password of user ann"),
    ] {
        lab.run(&format!("registry add {host}{options}"))?;
        lab.refused(&pull, cause)?;
    }
    let added = lab.run(&format!("registry add {host}{login} {}", registry.file("password").display()))?;
    lab.refused(&format!("{pull}0"), "does not have the image")?;
    let proxy = Tinyproxy::start(Ipv4Addr::LOCALHOST.into())?;
    lab.0.host(0).configure("proxy", proxy.url(tests::proxy::PASSWORD))?;
    lab.0.host(0).configure("no_proxy", "")?;
    lab.0.host(0).restart_daemon()?;
    lab.0.wait_hosts_up()?;
    lab.run(&pull)?;
    assert!(proxy.requests()?.contains(&format!("CONNECT {host} HTTP/1.1")));

    let volumes = lab.0.items(&["volume", "list"])?;
    lab.run(&format!("volume export {} disk.raw", volumes[0]["name"].as_str().context("a volume")?))?;
    let ours = lab
        .shell(&format!("e2fsck -fn disk.raw >&2; mkdir ours; mount -o ro disk.raw ours; cd ours; {LIST}"))?;
    assert_eq!(ours, lab.shell(&format!("umoci unpack --image oci:two theirs; cd theirs/rootfs; {LIST}"))?);
    assert!(ours.contains("cap_net_raw") && ours.contains("./run/pid"), "{ours}");

    let shown = [added, lab.run("registry list")?, lab.run("event list")?, lab.run("event audit")?];
    assert!(!format!("{shown:?} {}", fs::read_to_string(lab.0.host(0).log_path())?).contains(PASSWORD));
    push(&lab, &registry, "arm", &[])?;
    lab.refused(&pull, "linux/arm64")?;
    lab.run(&format!("registry delete {host}"))?;
    lab.refused(&pull, "belongs to this host")?;
    assert!(lab.leftovers().is_empty());
    Ok(())
}

#[test]
fn a_limited_role_pulls_only_with_logins_that_are_shared_with_it() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::start(1)?;
    let registry = Registry::start(Ipv4Addr::LOCALHOST.into(), Access::Password)?;
    let (host, ca, password) = (registry.address, registry.file("cert.pem"), registry.file("password"));
    let add = format!(
        "registry add {host} --ca-file {} --user ann --password-file {}",
        ca.display(),
        password.display()
    );
    let pull = format!("container pull {} --config bob.toml", push(&lab, &registry, "one", &[])?);
    lab.run("user create bob --role operator --selector team=shop --out bob.toml")?;
    let share = |with| format!("registry share {host} {with}");
    for (command, is_shared) in [
        (add.clone(), false),
        (share("team=other"), false),
        (share("team=shop"), true),
        (add, true),
        (share("none"), false),
        (share("all"), true),
    ] {
        lab.run(&command)?;
        if is_shared {
            lab.run(&pull)?;
        } else {
            lab.refused(&pull, "needs a user and password")?;
        }
    }
    Ok(())
}

#[test]
fn concurrent_pulls_make_one_version_and_updates_follow_the_tag() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::start(2)?;
    let registry = Registry::start(Ipv4Addr::LOCALHOST.into(), Access::Token)?;
    let (pool, reference) = (&lab.0, &push(&lab, &registry, "one", &["--format=v2s2"])?);
    lab.shell("echo pw > password")?;
    lab.run(&format!("registry add {} --plain-http --user ann --password-file password", registry.address))?;
    let mut config: toml::Table = fs::read_to_string(pool.admin_config())?.parse()?;
    for (client, host) in [0, 0, 1].into_iter().enumerate() {
        config.insert("addresses".into(), vec![pool.host(host).address().to_string()].into());
        fs::write(pool.dir().join(format!("{client}.toml")), config.to_string())?;
    }
    let pull = &|client| lab.run(&format!("container pull {reference} --config {client}.toml"));
    thread::scope(|scope| {
        let pulls = [0, 1, 2].map(|client| scope.spawn(move || pull(client)));
        pulls.into_iter().try_for_each(|pull| pull.join().expect("no panic").map(drop))
    })?;
    assert_eq!(registry.tokens.asked().pop(), Some(format!("{TOKEN_PATH} with Basic YW5uOnB3")));
    wait_for(PATIENCE, "one disk remains", || Ok(pool.items(&["volume", "list"])?.len() == 1))?;
    let first = lab.run(&format!("container pull {reference}"))?;
    let name = first["name"].as_str().context("a name")?;
    let newest =
        |verb| lab.run(&format!("template {verb} {name}")).map(|it| it["versions"][0]["number"].clone());
    assert_eq!(newest("update")?, 1);

    push(&lab, &registry, "two", &[])?;
    lab.run(&format!("template set {name} --update weekly"))?;
    wait_for(PATIENCE, "the weekly update", || Ok(newest("show")? == 2))?;
    let digest = image(&first)["digest"].as_str().context("a digest")?;
    assert_eq!(image(&lab.run(&format!("container pull {reference}@{digest}"))?)["digest"], digest);
    registry.tokens.answer(TOKEN_PATH, &[Answer::Head("401 No".into())]);
    lab.refused(&format!("template update {name}"), "refuses the password")?;
    registry.tokens.answer(TOKEN_PATH, &[Answer::Head("429 Slow\r\nRetry-After: 3600".into())]);
    lab.refused(&format!("container pull {reference}"), "wait, or add a login")?;
    drop(registry);
    lab.refused(&format!("container pull {reference}"), "can't be reached")
}

#[test]
#[ignore = "waits for the timeout of a silent registry: `cargo xtask test --long`"]
fn a_stalled_pull_ends_with_its_client_its_daemon_or_a_timeout() -> Result<()> {
    let _turn = in_turn();
    let lab = Lab::start(1)?;
    let (silent, host) = (TcpListener::bind("127.0.0.1:0")?, lab.0.host(0));
    silent.set_nonblocking(true)?;
    lab.run(&format!("registry add {} --plain-http", silent.local_addr()?))?;
    let reference = format!("{}/app", silent.local_addr()?);
    for restarts in [false, true] {
        let client = Running(lab.0.poolctl_command(&["container", "pull", &reference]).spawn()?);
        let _connection = wait_until(PATIENCE, "the host connects", || Ok(silent.accept().ok()))?;
        assert_eq!(lab.leftovers().len(), 1);
        if restarts {
            host.kill9_daemon()?;
            host.start_daemon()?;
        }
        drop(client);
        let processes = || processes_below(&host.data_dir().join("container-images"));
        wait_for(PATIENCE, "the cleanup", || Ok(lab.leftovers().is_empty() && processes().is_empty()))?;
    }
    lab.refused(&format!("container pull {reference}"), "did not answer within")
}

//! The environment and the lifecycle of an application.

use crate::harness::{Disks, IDLE, script, shell};
use guest_protocol::{Content, File, Health, ProcessState, Request, Response, Settings};
use serde_json::json;
use types::container::{HealthCheck, RestartPolicy};

#[test]
fn the_process_gets_its_user_environment_secrets_and_files() {
    let disks = Disks::new("echo image > etc/site; ln -s /var/missing run");
    let mut settings = script(
        "echo $$ $(id -u) $(id -g) $PWD $HOME $MODE $(hostname) $(cat /run/secrets/key /etc/site) > /dev/stdout; exit 3",
    );
    (settings.process.user, settings.process.workdir) = (Some("web".into()), Some("/new/folder".into()));
    settings.process.env.insert("MODE".into(), "prod".into());
    settings.secrets.insert("key".into(), Content(b"sesame-46\n".into()));
    settings.files.push(File { path: "/etc/site".into(), content: Content(b"own".into()), mode: 0o600 });
    settings.restart = RestartPolicy::No;
    let (status, log) = disks.boot(&settings).finish();
    assert_eq!(
        (status.exit_code, log.as_str()),
        (Some(3), "1 33 34 /new/folder /srv prod web sesame-46 own\n")
    );
    disks.host("e2fsck -fn root; ! grep -q sesame-46 root");
    assert_eq!(disks.boot(&script(IDLE)).sh("cat /etc/site"), "image\n");
}

#[test]
fn a_command_that_cannot_start_is_named_and_not_retried() {
    let disks = Disks::new("echo '#!/bin/bash' > bin/entry; chmod +x bin/entry");
    for (program, user, code, cause) in [
        ("nginx", "", 127, "nginx: command not found"),
        ("entry", "", 127, "interpreter"),
        ("/etc/passwd", "", 126, "Permission denied"),
        ("sh", "ghost", 125, "user ghost"),
    ] {
        let mut settings = script("");
        (settings.process.command, settings.process.user) = (Some(vec![program.into()]), Some(user.into()));
        let (status, log) = disks.boot(&settings).finish();
        assert_eq!((status.exit_code, status.restarts), (Some(code), 0));
        assert!(status.problem.contains(cause) && log.contains(cause), "{status:?}");
    }
}

#[test]
fn a_failed_process_is_restarted_until_it_succeeds() {
    let settings = script("echo run | tee -a /runs; sleep 1000 & [ $(wc -l < /runs) = 3 ]");
    let disks = Disks::new("");
    let (status, log) = disks.boot(&Settings { restart: RestartPolicy::OnFailure, ..settings }).finish();
    assert_eq!((status.exit_code, status.restarts, log.as_str()), (Some(0), 2, "run\nrun\nrun\n"));
}

#[test]
fn a_shutdown_sends_the_stop_signal_and_kills_after_the_timeout() {
    let disks = Disks::new("");
    let mut settings = script(&format!("trap 'exit 7' USR1; {IDLE}"));
    settings.process.stop_signal = Some("SIGUSR1".into());
    assert_eq!(disks.boot(&settings).stop().0.exit_code, Some(7));
    (settings.process.stop_signal, settings.stop_timeout_ms) = (Some("WINCH".into()), Some(50));
    assert_eq!(disks.boot(&settings).stop().0.exit_code, Some(137));
}

#[test]
fn health_follows_the_check_which_may_hang() {
    let (disks, mut settings) = (Disks::new(""), script(IDLE));
    let command = script("[ -e /well ] || sleep 1000").process.command.unwrap();
    settings.process.health =
        Some(HealthCheck { command, interval_ms: 20, timeout_ms: 500, start_period_ms: 0, retries: 1 });
    let mut guest = disks.boot(&settings);
    assert!(guest.until(|status| status.health == Some(Health::Unhealthy)).problem.contains("500 ms"));
    guest.sh("touch /well");
    assert_eq!(guest.until(|status| status.health == Some(Health::Healthy)).problem, "");
}

#[test]
fn the_process_starts_with_its_lease() {
    let disks = Disks::new("ln -s /missing etc/resolv.conf");
    disks.host(
        "printf '%s\n' 'interface server' 'start 10.9.0.7' 'end 10.9.0.7' 'lease_file leases' 'pidfile pid' \
        'opt subnet 255.255.255.0' 'opt router 10.9.0.254' 'opt dns 10.9.0.53' 'opt domain lan' 'opt mtu 1400' > udhcpd.conf",
    );
    let mut guest =
        disks.boot(&script(&format!("ip route; ip link; cat /etc/resolv.conf /etc/hosts; {IDLE}")));
    guest.sh("ping -c1 127.0.0.1");
    assert!(guest.ask("guest-network-get-interfaces", json!({})).to_string().contains("10.9.0.7"));
    let (_, log) = guest.stop();
    for part in [
        "default via 10.9.0.254",
        "mtu 1400",
        "nameserver 10.9.0.53\nsearch lan",
        "10.9.0.7\tweb.example web",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
}

#[test]
fn a_container_with_a_full_root_disk_starts() {
    let disks = Disks::new("");
    let mut guest = disks.boot(&script(IDLE));
    guest.sh("for pass in 1 2 3; do dd if=/dev/zero of=/big$pass bs=4k; sync -f /; done 2> /dev/null");
    guest.stop();
    let mut guest = disks.boot(&Settings { host_name: "renamed".into(), ..script(IDLE) });
    guest.sh("rm /big1");
    assert!(guest.until(|_| true).problem.contains("No space left"));
}

#[test]
fn exec_repairs_a_container_that_waits_for_its_restart() {
    let (disks, settings) = (Disks::new(""), script("cat /data/repaired"));
    let mut guest = disks.boot(&Settings { restart: RestartPolicy::OnFailure, ..settings });
    let start = || Request::Start { session: "repair".into(), exec: shell("echo fine >/data/repaired") };
    let mut response = Response::Done;
    let has_started = (0..100_000).any(|_| {
        guest.until(|status| status.process == ProcessState::Restarting && status.restarts >= 4);
        response = guest.call(start(), &[]).0;
        response == Response::Done
    });
    assert!(has_started, "{response:?}");
    let (status, log) = guest.finish();
    assert!(status.exit_code == Some(0) && log.ends_with("fine\n"), "{log}");
}

#[test]
fn exec_enters_a_process_that_kept_crashing_only_after_it_has_run_for_a_second() {
    let line = "echo >>/data/runs; [ $(wc -l </data/runs) = 3 ] && exec sleep 1000";
    let disks = Disks::new("");
    let mut guest = disks.boot(&Settings { restart: RestartPolicy::OnFailure, ..script(line) });
    let running = guest.until(|status| status.process == ProcessState::Running && status.restarts == 2);
    // Both start times are in ticks of 10 ms.
    let exec = shell("started() { cut -d' ' -f22 /proc/$1/stat; }; echo $(($(started $$) - $(started 1)))");
    let has_started = (0..1000).any(|_| {
        guest.call(Request::Status { known: Some(running.clone()), wait_ms: 20 }, &[]);
        guest.call(Request::Start { session: "age".into(), exec: exec.clone() }, &[]).0 == Response::Done
    });
    assert!(has_started);
    let age = String::from_utf8(guest.collect("age".into()).1).unwrap();
    assert!(age.trim().parse::<u32>().unwrap() >= 99, "{age}");
}

#[test]
fn a_manual_nic_is_left_to_the_container() {
    let disks = Disks::new("echo own > etc/resolv.conf");
    disks.host("printf '%s\n' 'interface server' 'lease_file leases' 'pidfile pid' > udhcpd.conf");
    let nics = vec![types::MacAddress([2; 6])];
    let mut guest = disks.boot(&Settings { manual_nics: nics.clone(), nics, ..script(IDLE) });
    assert_eq!(guest.sh("cat /sys/class/net/eth0/operstate /etc/resolv.conf"), "down\nown\n");
    assert_eq!(guest.until(|_| true).problem, "");
}

#[test]
fn the_problem_ends_with_the_output_of_the_failed_check() {
    let (disks, mut settings) = (Disks::new(""), script(IDLE));
    let command = shell("seq 50000; echo no database >&2; exit 2").command;
    settings.process.health =
        Some(HealthCheck { command, interval_ms: 20, retries: 1, ..HealthCheck::default() });
    let problem = disks.boot(&settings).until(|status| status.health == Some(Health::Unhealthy)).problem;
    assert!(problem.starts_with("the health check exited with code 2: "), "{problem}");
    assert!(problem.ends_with("49999 50000 no database") && problem.len() < 300, "{problem}");
}

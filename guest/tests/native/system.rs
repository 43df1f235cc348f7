//! Whole systems, with a script as their init.

use crate::harness::{Disks, IDLE, script, shell};
use guest_protocol::{KeyReset, Request, Settings};
use serde_json::json;
use types::container::ContainerKind;

fn system(instance: &str) -> Settings {
    let init = script(&format!("trap 'poweroff -nf' USR2; {IDLE}"));
    let mut settings = Settings { kind: ContainerKind::System, instance_id: instance.into(), ..init };
    (settings.login.user, settings.login.ssh_keys) = (Some("ada".into()), vec!["first".into()]);
    settings
}

#[test]
fn each_instance_gets_its_identity_once() {
    let disks = Disks::new(
        "mkdir etc/ssh; touch etc/ssh/ssh_host_rsa_key; echo nameserver 192.0.2.1 > etc/resolv.conf",
    );
    let mut guest = disks.boot(&system("one"));
    assert_eq!(guest.sh("ls /etc/ssh; grep -v '#' /etc/resolv.conf; cat /etc/hostname"), "web\n");
    let id = guest.sh("touch /etc/ssh/ssh_host_rsa_key; echo own > /etc/resolv.conf; cat /etc/machine-id");
    assert_eq!(guest.stop().0.exit_code, Some(0));

    let mut guest = disks.boot(&system("one"));
    assert_eq!(
        guest.sh("cat /etc/machine-id /etc/resolv.conf; ls /etc/ssh"),
        format!("{id}own\nssh_host_rsa_key\n")
    );
    guest.stop();

    let other = disks.boot(&system("clone")).sh("cat /etc/machine-id; ls /etc/ssh");
    assert!(other.len() == 33 && other != id, "{other}");
}

#[test]
fn passwords_and_keys_change_at_boot_and_while_the_system_runs() {
    let (disks, mut settings) = (Disks::new(""), system("one"));
    let keys = "cd /home/ada/.ssh; stat -c '%U %a' . authorized_keys; cat authorized_keys";
    let mut guest = disks.boot(&settings);
    assert_eq!(guest.sh(keys), "ada 700\nada 600\nfirst\n");
    guest.ask("guest-ssh-add-authorized-keys", json!({ "username": "ada", "keys": ["first", "second"] }));
    assert!(guest.sh(keys).ends_with("600\nfirst\nsecond\n"));
    let mut set =
        |user| guest.ask("guest-set-user-password", json!({ "username": user, "password": "c2VjcmV0" }));
    assert_eq!(set("ada"), json!({ "return": {} }));
    assert!(set("ghost")["error"]["desc"].to_string().contains("user ghost"));
    guest.sh("grep -F ada:$(mkpasswd -m sha512 secret $(cut -d$ -f3 /etc/shadow)): /etc/shadow");
    guest.stop();

    settings.login.key_resets =
        vec![KeyReset { user: "ada".into(), ssh_keys: vec!["third".into()], revision: 1 }];
    assert!(disks.boot(&settings).sh(keys).ends_with("600\nthird\n"));
}

#[test]
fn a_system_that_powers_itself_off_is_not_restarted() {
    let disks = Disks::new("");
    let mut guest = disks.boot(&system("one"));
    let session = guest.start(shell("poweroff -nf"));
    guest.until(|status| status.exit_code.is_some());
    guest.call(Request::Close { session }, &[]);
    let (status, _) = guest.finish();
    assert_eq!((status.exit_code, status.restarts), (Some(0), 0));
}

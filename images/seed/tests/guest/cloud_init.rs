//! Runs Debian's real cloud-init on seed disks, without a VM: in namespaces, on a cached root file system.

use crate::support::{KEY, PASSWORD_HASH, cached_directory, run, seed, unpacked};
use seed::{KeyReset, REWRITE_NETWORK_ARGUMENT, Seed, hash_password};
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::OnceLock;
use tests::debian::bootstrap;
use types::MacAddress;

const RELEASE: &str = "bookworm";

/// Packages as in Debian's cloud images, which use netplan with systemd-networkd.
const PACKAGES: &str = "cloud-init,netplan.io,openssh-server,sudo";

/// The state of a test guest after a boot: the output of its inspection commands, by section name.
struct Guest(BTreeMap<String, String>);

impl Guest {
    fn set_up(seed: &Seed) -> Self {
        let [guest] = Self::boot([("", seed)]);
        guest
    }

    /// Boots the same root file system with each seed in turn, running the paired preparation script first.
    fn boot<const N: usize>(boots: [(&str, &Seed); N]) -> [Self; N] {
        skip::require(skip::Need::Root);
        skip::require_tools("mmdebstrap");
        static ROOT: OnceLock<std::path::PathBuf> = OnceLock::new();
        let root = ROOT.get_or_init(|| {
            cached_directory("cloud-init", &format!("{RELEASE} {PACKAGES}"), |folder| {
                run(&mut bootstrap(RELEASE, PACKAGES, folder));
                for unused in ["usr/share/doc", "usr/share/locale", "var/cache/apt", "var/lib/apt/lists"] {
                    fs::remove_dir_all(folder.join(unused)).unwrap();
                }
            })
        });
        let folders = boots.map(|(before, seed)| {
            let folder = unpacked(seed);
            let macs: Vec<String> = seed.nics.iter().map(ToString::to_string).collect();
            let cmdline = format!("ro {}", if seed.network_changed { REWRITE_NETWORK_ARGUMENT } else { "" });
            for (name, text) in [("before", before), ("macs", &macs.join(" ")), ("cmdline", &cmdline)] {
                fs::write(folder.path().join(name), text).unwrap();
            }
            folder
        });
        let place = tempfile::tempdir().unwrap();
        let mut guest = Command::new("unshare");
        guest.args(["--mount", "--pid", "--fork", "--kill-child", "--net", "--uts", "sh", "-c"]);
        guest
            .args([include_str!("guest.sh"), "sh"])
            .arg(root)
            .arg(place.path())
            .arg(vmm::boot::SMBIOS_SERIAL);
        let text = run(guest.args(folders.iter().map(|folder| folder.path())));
        let mut boots = text.split("== boot\n").skip(1);
        std::array::from_fn(|_| {
            let parts = boots.next().unwrap().split("== ").skip(1).filter_map(|part| part.split_once('\n'));
            Self(parts.map(|(name, text)| (name.to_owned(), text.to_owned())).collect())
        })
    }

    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |text| text.trim())
    }

    fn expect(&self, name: &str, wanted: &str) {
        assert!(self.get(name).contains(wanted), "{name} lacks {wanted:?}:\n{}", self.get(name));
    }
}

#[test]
fn a_guest_gets_all_that_its_seed_says() {
    let [guest] = Guest::boot([("touch /root/hot-plug; echo alice secret > /root/login", &seed())]);
    assert_eq!(guest.get("login"), "accepted\nrefused");
    guest.expect("sources", "datasource_list: [ NoCloud, None ]");
    guest.expect("schema", "Valid cloud-config");
    assert_eq!((guest.get("hostname"), guest.get("instance")), ("web", "012"));
    guest.expect("shadow", &format!("\nalice:{PASSWORD_HASH}:"));
    guest.expect("sudoers", "alice ALL=(ALL) NOPASSWD:ALL");
    assert_eq!(guest.get("keys of alice"), KEY);
    // The network configuration must match both NICs by MAC address, regardless of their interface names.
    for mac in ["0a:00:00:00:00:01", "12:34:56:12:34:56"] {
        guest.expect("network", &format!("PermanentMACAddress={mac}\n"));
    }
    assert_eq!(guest.get("network").matches("DHCP=ipv4").count(), 2);
    assert_eq!(guest.get("network").matches("ClientIdentifier=mac").count(), 2);
    guest.expect("hot-plugged", "NETWORK_FILE=/etc/systemd/network/99-poold-dhcp.network");
    guest.expect("ran", "/var/lib/cloud/instance/scripts/part-001");
    guest.expect("result", "\"errors\": []");
}

#[test]
fn settings_of_the_user_go_before_ours() {
    let user_data = b"#cloud-config\nusers: [default, { name: bob }]\nruncmd: []\n".to_vec();
    let network = "network:\n  version: 2\n  ethernets:\n    lan: { match: { name: ens* }, addresses: [10.7.0.2/24] }\n";
    let guest = Guest::set_up(&Seed {
        user: None,
        password_hash: None,
        user_data,
        network_config: Some(network.to_owned()),
        ..seed()
    });
    guest.expect("network", "Address=10.7.0.2/24");
    assert_eq!(guest.get("fallback"), "");
    // The image's default user gets the keys, and no user gets a password.
    assert_eq!(guest.get("keys of debian"), KEY);
    guest.expect("shadow", "\nbob:!");
    guest.expect("shadow", "\ndebian:!");
    guest.expect("result", "\"errors\": []");
}

#[test]
fn the_default_user_logs_in_with_a_password_beside_keys_and_other_users() {
    let password = "grüne $Tür: 7";
    let password_hash = Some(hash_password(password, b"twelve bytes").unwrap());
    let user_data = b"#cloud-config\nusers: [default, { name: bob }]\n".to_vec();
    let before = format!("echo 'debian {password}' > /root/login");
    let [guest] = Guest::boot([(&before, &Seed { user: None, password_hash, user_data, ..seed() })]);
    assert_eq!((guest.get("login"), guest.get("keys of debian")), ("accepted\nrefused", KEY));
    guest.expect("schema", "Valid cloud-config");
    guest.expect("shadow", "\nbob:!");
    guest.expect("result", "\"errors\": []");
}

#[test]
fn a_clone_keeps_the_password_and_the_keys_that_were_changed_in_its_original() {
    let clone =
        Seed { instance_id: "clone".to_owned(), password_hash: None, keeps_passwords: true, ..seed() };
    let change = "echo alice:newer | chpasswd; echo alice newer > /root/login; echo '# none' > ~alice/.ssh/authorized_keys";
    let [_, booted] = Guest::boot([("", &seed()), (change, &clone)]);
    assert_eq!((booted.get("instance"), booted.get("login")), ("clone", "accepted\nrefused"));
    assert_eq!([booted.get("keys before sshd"), booted.get("keys of alice")], ["# none"; 2]);
    assert_eq!(Guest::set_up(&clone).get("keys of alice"), KEY, "the original had never been set up");
}

#[test]
fn root_can_be_the_one_who_logs_in() {
    let guest = Guest::set_up(&Seed { user: Some("root".to_owned()), user_data: Vec::new(), ..seed() });
    assert_eq!(guest.get("keys of root"), KEY);
    guest.expect("shadow", &format!("root:{PASSWORD_HASH}:"));
    guest.expect("result", "\"errors\": []");
}

#[test]
fn user_data_can_include_a_url_and_the_user_can_have_the_name_of_a_group() {
    let before = r"groupadd admin; printf '#!/bin/sh\necho included > /root/ran\n' > /srv/more";
    let user_data = b"#include\nhttp://127.0.0.1:8000/more\n".to_vec();
    let [guest] = Guest::boot([(before, &Seed { user: Some("admin".to_owned()), user_data, ..seed() })]);
    assert_eq!((guest.get("ran"), guest.get("keys of admin")), ("included", KEY));
    guest.expect("sudoers", "admin ALL=(ALL) NOPASSWD:ALL");
    guest.expect("result", "\"errors\": []");
}

/// An SSH key whose comment has shell metacharacters, which the guest must not interpret.
const NEW_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ3+9WzGEkCBBBmk2FhKBbRTVGBRDFGBzGmbtKzx1kD7 it's $(false) \\n ü";

/// Returns the seed with its user's SSH keys replaced.
fn with_new_key(seed: Seed) -> Seed {
    let ssh_keys = vec![NEW_KEY.to_owned()];
    let reset = KeyReset { user: "alice".to_owned(), ssh_keys: ssh_keys.clone(), revision: 7 };
    Seed { ssh_keys, key_resets: vec![reset], ..seed }
}

#[test]
fn the_next_boot_configures_a_replaced_nic_and_drops_a_removed_key() {
    let nics = vec![MacAddress([0x0a, 0, 0, 0, 0, 9])];
    let changed = with_new_key(Seed { nics, network_changed: true, ..seed() });
    // Before the second boot, make the guest's disk look as release 0.2 leaves it. Also make `authorized_keys` a
    // symbolic link, which root must not write through.
    let before = "rm -r /etc/systemd/network/* /var/lib/cloud/instance/boothooks/* /var/lib/cloud/instance/scripts/vendor/*
        runuser -u alice -- ln -sf /etc/shadow /home/alice/.ssh/authorized_keys";
    let [_, guest] = Guest::boot([("", &seed()), (before, &changed)]);
    guest.expect("network", "PermanentMACAddress=0a:00:00:00:00:09\n");
    assert_eq!(guest.get("network").matches("DHCP=ipv4").count(), 1);
    guest.expect("fallback", "DHCP=ipv4");
    assert_eq!(guest.get("keys before sshd"), NEW_KEY);
    guest.expect("shadow", "\nalice:");
    guest.expect("result", "\"errors\": []");
}

#[test]
#[ignore = "boots a guest four times: `cargo xtask test --long`"]
fn edits_in_the_guest_survive_a_reboot_and_a_clone_gets_only_the_new_keys() {
    let user_data = format!("#cloud-config\nbootcmd: []\nssh_authorized_keys: ['{KEY}']\n").into_bytes();
    let first = Seed { user_data, ..seed() };
    let replaced = with_new_key(first.clone());
    let edit = "echo '# mine' >> /home/alice/.ssh/authorized_keys; sed -i 's/dhcp4: true/dhcp6: true/' /etc/netplan/*";
    let network = "version: 2\nethernets:\n  lan: { match: { name: ens* }, addresses: [10.7.0.3/24] }\n";
    let clone =
        Seed { instance_id: "013".to_owned(), network_config: Some(network.to_owned()), ..replaced.clone() };
    let [_, reset, edited, clone] =
        Guest::boot([("", &first), ("", &replaced), (edit, &replaced), ("", &clone)]);
    assert_eq!(reset.get("keys before sshd"), NEW_KEY);
    assert_eq!(edited.get("keys of alice"), format!("{NEW_KEY}\n# mine"));
    edited.expect("network", "DHCP=ipv6");
    assert_eq!((clone.get("keys of alice"), clone.get("fallback")), (NEW_KEY, ""));
    clone.expect("network", "Address=10.7.0.3/24");
    clone.expect("result", "\"errors\": []");
}

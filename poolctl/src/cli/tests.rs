//! Tests of which command lines the parser accepts and rejects.

use super::*;
use clap::CommandFactory as _;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    // Text in double quotes is one argument, including its spaces.
    let mut words: Vec<String> = vec!["poolctl".to_owned()];
    for (index, part) in line.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(ToOwned::to_owned));
        }
    }
    Cli::try_parse_from(words)
}

#[test]
fn the_definition_is_sound() {
    Cli::command().debug_assert();
}

#[test]
fn help_texts_give_the_limits_and_defaults_of_the_pool() {
    use proto::defaults::*;
    use proto::limits::{api::*, pool::*};
    use proto::settings::{GroupSetting, VmSetting};
    let (priority, delay) = (VmSetting::HaPriority.range(), GroupSetting::Delay.range());
    let expected = [
        ("vm set", format!("<{}-{}>", priority.min, priority.max)),
        ("vm set", format!("new VM: {HA_PRIORITY_DEFAULT}]")),
        ("vm set", format!("for {STOP_TIMEOUT_S_DEFAULT} seconds")),
        ("vm set", format!("at most {MEMORY_GROWTH_MAX} times")),
        ("vm migrate", format!("1 to {MIGRATION_CONNECTIONS_MAX} ")),
        ("volume clone", "[default: the pool's replicas-default]".to_owned()),
        ("group create", format!("at most {}m [default: {GROUP_DELAY_S_DEFAULT}s]", delay.max / 60)),
        ("group set", format!("at most {}m", delay.max / 60)),
        ("template import", format!("[default: {TEMPLATE_VCPUS_DEFAULT},")),
        ("template import", format!("[default: {}GiB,", TEMPLATE_MEMORY_DEFAULT.0 >> 30)),
        ("secret create", format!("at most {} KiB", SEED_TEXT_BYTES_MAX >> 10)),
        ("container run", format!("at most {} KiB", SEED_TEXT_BYTES_MAX >> 10)),
        ("container run", format!("mode {CONTAINER_FILE_MODE_DEFAULT:04o}")),
        ("container run", format!("container: {CONTAINER_VCPUS_DEFAULT}]")),
        ("container run", format!("container: {}MiB]", CONTAINER_MEMORY_DEFAULT.0 >> 20)),
        ("container run", format!("container: {}MiB]", RESERVATION_DEFAULT.0 >> 20)),
        ("container run", format!("with {}GiB", CONTAINER_DISK_DEFAULT.0 >> 30)),
    ];
    for (command, text) in expected {
        let help = parse(&format!("{command} --help")).unwrap_err().to_string();
        assert!(help.split_whitespace().collect::<Vec<_>>().join(" ").contains(&text), "{command}: {text}");
    }
}

/// Sample command lines that cover every usage form of every `poolctl` command.
const MANUAL: &[&str] = &[
    "pool status",
    "pool show -o json",
    "-o wide pool show",
    "pool set replicas-default=2 cpu-overcommit=8",
    "pool set name=lab2 -o json",
    "pool set scrub-interval=7d scrub-rate=64MiB",
    "pool set scrub-interval=never",
    "pool set unclaimed-keep=28d",
    "pool set unclaimed-keep=never",
    "pool set nbd-listen=/run/nbd,10809-10899",
    "pool ca rotate",
    "pool ca finish",
    "upgrade status -o json",
    "user renew",
    "user password",
    "user password ann",
    "user password ann --remove",
    "user token create ann --role viewer",
    "user token create ann --role viewer --ttl 7d --out ci.toml",
    "user token list",
    "user token revoke token-9",
    "ha resume",
    "host token create",
    "host token create --ttl 3h -o json",
    "host token list",
    "host token revoke token-9",
    "host list -o yaml",
    "host show h1",
    "host check",
    "host check h1 --kernel /boot/vmlinuz --within 2m -o json",
    "host remove h1 --force",
    "host remove h1",
    "host remove h1 --fewer-copies --async",
    "host watch",
    "host label h1 zone=a rack-",
    "host cordon h1",
    "host uncordon h1",
    "host drain h1",
    "host ok-to-stop h1 h2",
    "ha recover h2",
    "host maintain h1 h2 --run true --no-reboot --wait 5m",
    "pool shutdown --run true",
    "pool start",
    "host link list",
    "host link add spare h1=10.1.0.1 h2=10.1.0.2",
    "host link remove spare h1",
    "host drain h1 --async",
    "host restore h1",
    "host confirm-dead h1",
    "host rekey h1",
    "host rekey h1 --ttl 10m -o json",
    "host forget h1",
    "pool backup pool.bak",
    "backup target add nas --folder /mnt/backup --key-out nas.key",
    "backup target add offsite --s3 https://s3.example.org/pool-backups --credentials s3.toml --key-out offsite.key",
    "backup target add old --folder /mnt/backup --key nas.key",
    "backup target set nas --bandwidth 0",
    "backup target take-over old --yes",
    "backup plan create nightly --target nas --all --except scratch --at 02:00 --keep daily=14,weekly=8,monthly=12",
    "backup plan create hourly --snapshots --group shop --vm a,b --every 1h --keep last=6",
    "backup plan set nightly --no-all --vm a --days mon-fri --test monthly",
    "backup plan pause nightly hourly",
    "backup run web db --target nas --full --no-freeze --async",
    "backup list web",
    "backup restore web@2026-12-24 --name web-old",
    "backup restore web@latest --replace --net lan=test --start",
    "backup files web@latest get /etc/nginx --to ./nginx",
    "backup files web@latest ls /etc --fs root --target nas",
    "backup delete web@all --yes",
    "backup verify --all",
    "ha disarm",
    "ha arm",
    "ha plan --fail 2 -o json",
    "balance plan",
    "balance run --async",
    "group create web --rule apart --vm a --vm b",
    "group create licence --rule on-hosts --should --vm a --host h1",
    "group create shop --rule in-order --vm db,app,web --delay 10s",
    "group start shop",
    "group stop shop --async",
    "group set shop --delay 1m",
    "group list",
    "group show web",
    "group add web --vm c",
    "group remove web --vm c",
    "group delete web",
    "template import debian-12 debian.qcow2 --user debian",
    "template import debian-12 debian.raw.xz --format raw --replicas 2 --vcpus 4 --memory 4GiB --cmdline quiet",
    "template create golden --from-vm web",
    "template list",
    "template show debian-12 -o json",
    "template delete debian-12@3",
    "template update debian-12 rocky-9",
    "template show debian-12 rocky-9",
    "template delete debian-12 rocky-9@1",
    "group show web licence",
    "cluster show fast default",
    "net show lan dmz",
    "disk show h1 h1:/mnt/ssd2",
    "migration show mig-21 22",
    "migration cancel mig-21 22",
    "host token revoke token-9 10",
    "user token revoke token-9 10",
    "volume scrub data old --async",
    "vm create web --from debian-12 --ssh-key id.pub --ssh-key other.pub --disk-size 20GiB --net lan",
    "vm create web --from debian-12@3 --user-data web.yaml --network-config net.yaml --user ann --no-start --vcpus 4",
    "cluster create fast --cpu-profile x86-64-v3",
    "cluster list",
    "cluster show fast",
    "cluster add fast --host h1 --host h2 --vm a",
    "cluster delete fast",
    "vm create a --vcpus 1 --memory 1GiB --cluster fast",
    "vm create a --vcpus 1 --memory 1GiB --net lan,dmz --mac 0a:1b:2c:3d:4e:5f",
    "user create ann --role viewer --out ann.toml",
    "user list",
    "user role ann operator",
    "user rotate ann --out ann2.toml",
    "user delete ann",
    "user whoami",
    "support bundle pool.json",
    "vm explain a b",
    "vm create a --vcpus 1 --memory 1GiB --ha-priority 200",
    "task wait task-20",
    "event audit --from 3",
    "volume create data --size 10GiB",
    "volume create data --size 10GiB --replicas 3",
    "volume list -o name",
    "volume show data",
    "volume explain data old",
    "vm clone web web2",
    "vm clone web web2 --full --async",
    "vm clone web@monday web2",
    "vm import shop.ova --net LAN=lan --net dmz --replicas 2",
    "vm import web.ovf --name web",
    "vm export web@monday web.ova",
    "vm snapshot web monday",
    "vm snapshot web monday --no-freeze --async",
    "vm snapshot web monday --memory",
    "vm snapshots",
    "vm snapshots web",
    "vm suspend web db",
    "vm suspend web --async",
    "vm resume web",
    "vm resume web --to h3",
    "vm resume web --discard-memory --async",
    "vm revert web@monday",
    "vm revert web@monday --disks --async",
    "vm delete-snapshot web@monday",
    "vm password web admin",
    "vm password web admin --hash",
    "vm ssh-key web admin id.pub --replace",
    "vm set web --freeze off",
    "volume move data --from h1 --to h1:/mnt/b",
    "volume move data --from h1 --async",
    "volume scrub data",
    "volume scrub data --replica h2 --rate 100MiB",
    "volume scrub data --async",
    "volume delete data",
    "volume recover data",
    "volume recover data --from h2 --give-up h1 --give-up h3 --yes",
    "volume lost-found list",
    "volume lost-found restore vol-80 h1 precious --size 10GiB --replicas 2",
    "volume lost-found restore vol-80 h1 precious --give-up h1",
    "volume lost-found delete 80 h1 --yes",
    "image import probe ./probe",
    "image import cd https://example.org/a.iso --checksum 0f",
    "firmware import --name new --host h1 --vars vars.fd",
    "firmware list",
    "image list",
    "image delete probe",
    "vm create a --vcpus 2 --memory 2GiB",
    "vm create a --vcpus 2 --memory 2GiB --disk d1 --disk d2 --kernel k --initrd i --cmdline \"x=1 y\" --ha none",
    "vm create a --vcpus 1 --memory 512MiB --kernel k --cmdline \"-v\"",
    "vm create a --vcpus 1 --memory 512MiB --disk d --cmdline quiet",
    "vm start a --host h2",
    "vm start a b c",
    "vm stop a b --force",
    "vm show a b -o yaml",
    "vm delete a b",
    "vm migrate a b --to h2",
    "volume delete data old",
    "snapshot delete data@monday data@tuesday",
    "host cordon h1 h2",
    "host confirm-dead h1 h2",
    "host forget h1 h2",
    "host remove h1 h2",
    "disk remove h1:/mnt/ssd2 h2:/mnt/ssd2",
    "disk replace h1:/mnt/ssd2 h2:/mnt/ssd2",
    "disk use h1 h2:/mnt/ssd2",
    "image delete probe other",
    "user delete ann bob",
    "disk add h1 /mnt/ssd2",
    "disk add h1:/mnt/ssd2",
    "volume create data --size 25GB",
    "volume import data -",
    "image import probe -",
    "pool backup -",
    "support bundle -",
    "task list --state running,failed --operation vm --object web --last 20",
    "task wait task-20 21",
    "event list",
    "event list --from 7 --event vm.started --object \"vm web\" --last 20",
    "man vm create",
    "man --dir pages",
    "vm start a --async",
    "vm stop a --force --timeout 30s",
    "vm reboot a --force",
    "vm create a --vcpus 1 --memory 1GiB --disk d --cpu-profile x86-64-v3",
    "pool set cpu-profile=host-common",
    "vm reboot a --async",
    "vm pause a",
    "vm resume a",
    "vm list",
    "vm show a",
    "vm where a",
    "vm delete a",
    "vm migrate a --to h2 --policy must-finish --bandwidth 500MiB --downtime 30ms -o json",
    "vm migrate a --async",
    "vm migrate a --dry-run",
    "migration list",
    "migration show mig-21",
    "migration cancel 21",
    "migration plan a --to h2",
    "console log a --follow",
    "console serial a",
    "console serial a --escape b",
    "container logs web -f --tail 10",
    "container exec -it web",
    "container exec -u root -e A=1 web -- ls -l",
    "container exec web ps -o pid",
    "container cp web:/etc -",
    "console vnc a --port 5901 --no-viewer",
    "console spice a",
    "console screenshot a a.png",
    "console keys a enter ctrl-alt-del --text root --layout de",
    "web",
    "web --port 8080",
    "task list",
    "task show task-20",
    "task cancel 20",
    "task watch task-20",
    "event watch --from 7",
    "--config /tmp/x.toml event watch",
    "volume resize data +10GiB",
    "vm migrate a --bandwidth 100MiB/s",
    "host token create --ttl 1w",
    "vm stop a --timeout \"5 min\"",
    "pool set scrub-interval=1w scrub-rate=32MiB/s",
    "completion bash",
    "man",
];

#[test]
fn every_form_of_the_manual_is_accepted() {
    for line in MANUAL {
        assert!(parse(line).is_ok(), "{line}: {}", parse(line).unwrap_err());
    }
}

#[test]
fn bad_values_are_usage_errors_before_any_connection() {
    for line in [
        "vm",
        "vm fly a",
        "vm list -o xml",
        "volume create data",
        "volume create data --size ten",
        "volume create data --size 0",
        "volume create data --size 1GiB --replicas 0",
        "vm create a --vcpus 0 --memory 1GiB",
        "vm create a --vcpus -1 --memory 1GiB",
        "vm create a --vcpus 1 --memory 1XB",
        "vm create a --vcpus 1 --memory 1GiB --ha maybe",
        "vm create a --vcpus 1 --memory 1GiB --net lan --mac 01:00:5e:00:00:01",
        "vm create a --vcpus 1 --memory 1GiB --mac 0a:1b:2c:3d:4e:5f",
        "vm migrate a --policy fast",
        "vm migrate a --downtime 30",
        "vm migrate a --bandwidth none",
        "vm migrate a --async --dry-run",
        "migration show vm-1",
        "volume recover data --yes",
        "volume lost-found delete vm-1 h1",
        "task show x",
        "host token create --ttl 0s",
        "host token create --ttl 3",
        "host token revoke host-1",
        "event watch --from -1",
        "vm start a --timeout soon",
        "vm create a --vcpus 1 --memory 1GiB --ha-priority 0",
        "pool set",
        "pool set colour=blue",
        "pool set replicas-default=many",
        "user token create ann",
        "user token revoke vm-1",
        "console serial a --escape m",
        "host label h1",
        "host label h1 zone",
        "host label h1 =a",
        "ha plan --fail many",
        "group create web --vm a",
        "group create web --rule near --vm a",
        "user create ann --role king --out ann.toml",
        "user create ann --role viewer",
        "completion cobol",
    ] {
        let error = parse(line).map(|_| ()).expect_err(line);
        assert_eq!(error.exit_code(), 2, "{line}");
    }
}

#[test]
fn incomplete_or_contradictory_backup_commands_are_usage_errors() {
    for line in [
        "backup target add nas --folder /mnt/backup",
        "backup target add nas --folder /mnt/backup --key a --key-out b",
        "backup target add nas --s3 https://s3.example.org/a --key a",
        "backup target set nas",
        "backup plan create a --all --at 02:00",
        "backup plan create a --target nas --at 02:00",
        "backup plan create a --target nas --all",
        "backup plan set a --every 6h --days mon",
        "backup restore web",
        "backup restore web@latest --disk 0 --start",
        "backup files web@latest get etc --to etc",
    ] {
        assert_eq!(parse(line).expect_err(line).exit_code(), 2, "{line}");
    }
}

#[test]
fn a_selector_is_never_empty_and_excludes_names() {
    let actions =
        ["start", "stop", "reboot", "pause", "resume", "suspend", "migrate", "delete", "snapshot s"];
    let actions = actions.map(|action| format!("vm {action}"));
    let others = ["vm list", "vm label a=1", "volume delete", "user role ann viewer", "backup plan set a"];
    for command in actions.iter().map(String::as_str).chain(others) {
        parse(&format!("{command} -l env=prod")).expect(command);
        let error = parse(&format!("{command} -l \"\"")).expect_err(command).to_string();
        assert!(error.contains("the selector is empty"), "{error}");
    }
    for action in actions {
        assert!(parse(&action).is_err() && parse(&format!("{action} web -l a=1")).is_err(), "{action}");
    }
}

#[test]
fn an_alias_means_the_same_as_its_command() {
    for (alias, command) in [
        ("backup plan ls", "backup plan list"),
        ("group rm a", "group delete a"),
        ("host rm a", "host remove a"),
        ("user token rm 9", "user token revoke 9"),
        ("vm restart a", "vm reboot a"),
        ("vm shutdown a", "vm stop a"),
        ("vm migrate a --host h1", "vm migrate a --to h1"),
        ("vm rollback a@b", "vm revert a@b"),
        ("vm set a --iso b", "vm set a --cdrom b"),
        ("user add ann --role viewer --out a", "user create ann --role viewer --out a"),
        ("registry create example.com", "registry add example.com"),
        ("backup target delete a", "backup target remove a"),
        ("backup plan remove a", "backup plan delete a"),
        ("vm move a", "vm migrate a"),
        ("vm exec a -- ls -l", "vm ssh a -- ls -l"),
    ] {
        assert_eq!(format!("{:?}", parse(alias).unwrap()), format!("{:?}", parse(command).unwrap()));
    }
    assert!(parse("cluster remove a h1").is_err());
}

#[test]
fn a_list_is_as_good_as_a_repeated_flag() {
    let Noun::Vm(VmCommand::Create(vm)) =
        parse("vm create a --vcpus 1 --memory 1GiB --disk a,b --disk \"c, d\" --net lan,wan").unwrap().noun
    else {
        panic!("not a VM");
    };
    let nets: Vec<&str> = vm.nets.iter().flat_map(|value| &value.0).map(|nic| nic.network.as_str()).collect();
    assert_eq!((vm.disks.join(" "), nets.join(" ")), ("a b c d".to_owned(), "lan wan".to_owned()));
    let Noun::Group(GroupCommand::Create { members, .. }) =
        parse("group create a --rule apart --vm v1,v2 --host h1,h2").unwrap().noun
    else {
        panic!("not a group");
    };
    assert_eq!((members.vms.len(), members.hosts.len()), (2, 2));
    let line = "net create a --nat 10.7.0.0/24 --dns 10.7.0.1,10.7.0.2";
    let Noun::Net(NetCommand::Create(net)) = parse(line).unwrap().noun else { panic!("not a network") };
    assert_eq!(net.dns.len(), 2);
}

#[test]
fn names_lose_the_line_end_of_a_script_from_windows() {
    let Noun::Vm(VmCommand::Start { vms, .. }) = parse("vm start \"web\r\"").unwrap().noun else {
        panic!("not a start");
    };
    assert_eq!(vms.vms, ["web"]);
}

#[test]
fn a_value_in_another_form_is_refused_with_the_form_to_write() {
    for (line, told) in [
        ("vm create a --vcpus 2.0 --memory 1GiB", "write 2"),
        ("vm create a --vcpus 1 --memory 1,5GiB", "write 1.5GiB"),
        ("vm create a --vcpus 1 --memory 1GiB --ha-priority high", "a whole number from 1 to 255"),
        ("volume set data --iops 5k", "write 5000"),
        ("vm migrate a --bandwidth 1Gbit", "write bytes per second: 119MiB"),
        ("net create a --uplink eth0 --vlan vlan21", "write 21"),
        ("net create a --uplink eth0 --vlan 4095", "a whole number from 1 to 4094"),
        ("net create a --bridge br0 --gateway 10.7.0.1/24", "write the address alone: 10.7.0.1"),
        ("pool set scrub-rate=1Gbit", "write bytes per second"),
        ("host label h1 zone=", "write `zone-`"),
    ] {
        let error = parse(line).map(|_| ()).expect_err(line);
        assert!(error.exit_code() == 2 && error.to_string().contains(told), "{error}");
    }
}

#[test]
fn values_arrive_as_what_they_mean() {
    let Noun::Vm(VmCommand::Migrate(migrate)) =
        parse("vm migrate a --bandwidth 500MiB --downtime 30ms").unwrap().noun
    else {
        panic!("not a migration");
    };
    assert_eq!(migrate.bandwidth, Some(proto::ByteCount(500 << 20)));
    assert_eq!(migrate.downtime, Some(Duration::from_millis(30)));
    let cli = parse("vm list -o json --timeout 5s").unwrap();
    assert_eq!(cli.global.output, Format::Json);
    assert_eq!(cli.global.timeout, Some(Duration::from_secs(5)));
}

#[test]
fn the_line_end_of_a_windows_script_gets_into_no_name_and_a_broken_line_is_not_run() {
    let words = |line: &str| without_line_end(line.split(' ').map(OsString::from)).join(OsStr::new(" "));
    assert_eq!(words("poolctl volume export data x.raw\r"), "poolctl volume export data x.raw");
    assert_eq!(words("poolctl vm create web \r"), "poolctl vm create web \r");
    let folder = tempfile::tempdir().unwrap();
    let line = format!("poolctl volume import data {}/x.raw\r", folder.path().display());
    std::fs::write(folder.path().join("x.raw\r"), "").unwrap();
    assert_eq!(words(&line), line.as_str(), "a file that has one in its name is still found");
}

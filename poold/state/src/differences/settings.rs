//! The settings of all objects other than VMs, as text. The keys are those of the API.

use super::{Settings, Value};
use crate::state::{
    BackupPlan, BackupSource, BackupTarget, Channel, Exit, Group, Host, Metadata, Network, NetworkLink,
    PoolState, PrivateNetwork, Retention, RuleSet, Schedule, Template, User, Volume,
};
use std::collections::BTreeSet;
use types::{ByteCount, VmId, VolumeId, labels::Labels, traffic::Direction};

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

fn labels(labels: &Labels) -> Value {
    Value::list(labels.iter().map(|(key, value)| format!("{key}={value}")))
}

pub(super) fn metadata(metadata: &Metadata) -> Settings {
    vec![
        ("labels", labels(&metadata.labels)),
        ("description", Value::of(&metadata.description)),
        ("protected", Value::flag(metadata.protected)),
    ]
}

pub(super) fn pool(state: &PoolState) -> Settings {
    let settings = &state.settings;
    vec![
        ("replicas_default", Value::of(settings.replicas_default)),
        ("cpu_overcommit", Value::of(settings.cpu_overcommit)),
        ("cpu_profile", Value::of(settings.cpu_profile)),
        ("scrub_interval_ms", Value::of(settings.scrub_interval_ms)),
        ("scrub_bytes_per_s", Value::of(ByteCount(settings.scrub_bytes_per_s))),
        ("resync_bytes_per_s", Value::of(ByteCount(settings.resync_bytes_per_s))),
        ("unclaimed_keep_ms", Value::list(settings.unclaimed_keep_ms)),
        ("nbd_listen", Value::of(&settings.nbd_policy)),
    ]
}

/// Returns the name that users know, also for a volume in the trash.
pub(super) fn volume_name(_: &VolumeId, volume: &Volume) -> String {
    volume.trashed.as_ref().map_or(&volume.name, |trashed| &trashed.name).clone()
}

pub(super) fn volume(_: &PoolState, volume: &Volume) -> Settings {
    let mut settings = vec![
        ("name", Value::of(volume_name(&volume.id, volume))),
        ("size_bytes", Value::of(volume.size)),
        ("replicas_wanted", Value::of(volume.replicas_wanted)),
        ("iops_max", Value::list(volume.limits.operations_per_s)),
        ("bytes_per_s_max", Value::list(volume.limits.bytes_per_s.map(ByteCount))),
    ];
    settings.extend(metadata(&volume.metadata));
    settings
}

pub(super) fn template(_: &PoolState, template: &Template) -> Settings {
    let mut settings = vec![
        ("name", Value::of(&template.name)),
        ("versions", Value::list(template.versions.iter().map(|version| version.number))),
    ];
    settings.extend(metadata(&template.metadata));
    settings
}

pub(super) fn network(_: &PoolState, network: &Network) -> Settings {
    let addressing = || network.addressing.iter();
    let link = match &network.link {
        NetworkLink::Bridge { bridge } => format!("bridge {bridge}"),
        NetworkLink::Vlan { uplink, vlan } => format!("vlan {vlan} on {uplink}"),
        NetworkLink::Nat | NetworkLink::Private => network.link.as_str().to_owned(),
    };
    vec![
        ("name", Value::of(&network.name)),
        ("kind", Value::of(link)),
        ("subnet", Value::list(addressing().map(|it| it.subnet))),
        ("gateway", Value::list(addressing().filter_map(|it| it.gateway))),
        ("dns", Value::list(addressing().flat_map(|it| &it.dns))),
        ("range", Value::list(addressing().filter_map(|it| it.range))),
        ("excluded", Value::list(addressing().flat_map(|it| &it.excluded))),
        ("open", Value::list(addressing().flat_map(|it| &it.open).flatten())),
        ("ipv6", Value::of(network.ipv6.as_str())),
    ]
}

pub(super) fn private_network(state: &PoolState, private: &PrivateNetwork) -> Settings {
    let exit = match private.exit {
        Exit::Host => "host".to_owned(),
        Exit::None => "none".to_owned(),
        Exit::Lan { network, ip, .. } => format!("{},ip={ip}", state.network_name(network)),
    };
    vec![
        ("plain", Value::flag(private.plain)),
        ("mtu", Value::of(private.mtu)),
        ("exit", Value::of(exit)),
        ("router_host", Value::list(private.preferred_host.map(|host| state.host_name(host)))),
        ("ipv6_prefix", Value::list(private.ipv6_prefix)),
    ]
}

pub(super) fn rule_set(_: &PoolState, set: &RuleSet) -> Settings {
    let rules = |direction| Value::list(set.rules.iter().filter(|rule| rule.direction == direction));
    vec![
        ("inbound", rules(Direction::In)),
        ("outbound", rules(Direction::Out)),
        ("selector", Value::of(&set.selector)),
    ]
}

fn vm_names<'a>(state: &PoolState, ids: impl IntoIterator<Item = &'a VmId>) -> Value {
    Value::list(ids.into_iter().filter_map(|id| state.source_name(BackupSource::Vm(*id)).ok()))
}

pub(super) fn group(state: &PoolState, group: &Group) -> Settings {
    vec![
        ("name", Value::of(&group.name)),
        ("rule", Value::of(group.rule.as_str())),
        ("strength", Value::of(group.strength.as_str())),
        ("vms", vm_names(state, &group.vms)),
        ("hosts", Value::list(group.hosts.iter().map(|host| state.host_name(*host)))),
    ]
}

pub(super) fn host(state: &PoolState, host: &Host) -> Settings {
    vec![("labels", labels(&host.labels)), ("cluster", Value::of(state.cluster_name(host.cluster)))]
}

pub(super) fn user(_: &PoolState, user: &User) -> Settings {
    vec![
        ("role", Value::list(user.role.map(|role| role.as_str()))),
        ("selector", labels(&user.scope)),
        ("ssh_keys", Value::list(user.ssh_keys.keys())),
    ]
}

pub(super) fn channel(_: &PoolState, channel: &Channel) -> Settings {
    vec![
        ("receiver", Value::hidden(&channel.settings.transport)),
        ("critical_only", Value::flag(channel.settings.is_critical_only)),
    ]
}

pub(super) fn target(_: &PoolState, target: &BackupTarget) -> Settings {
    vec![
        ("location", Value::of(&target.location)),
        ("bytes_per_s_max", Value::of(ByteCount(target.bytes_per_s_max))),
    ]
}

fn retention(keep: Option<&Retention>) -> Value {
    let counts = keep.into_iter().flat_map(|Retention { last, hourly, daily, weekly, monthly, yearly }| {
        [
            ("last", last),
            ("hourly", hourly),
            ("daily", daily),
            ("weekly", weekly),
            ("monthly", monthly),
            ("yearly", yearly),
        ]
    });
    Value::list(counts.filter(|(_, count)| **count > 0).map(|(period, count)| format!("{period}={count}")))
}

fn days(days: &BTreeSet<u8>) -> String {
    days.iter().filter_map(|day| DAYS.get(usize::from(*day))).flat_map(|day| [" ", day]).collect()
}

pub(super) fn plan(state: &PoolState, plan: &BackupPlan) -> Settings {
    let (selection, copy) = (&plan.selection, plan.copy.as_ref());
    let schedule = match &plan.schedule {
        Schedule::At { hour, minute, days: numbers } => format!("{hour:02}:{minute:02}{}", days(numbers)),
        Schedule::Every { ms } => format!("every {} s", ms / 1000),
    };
    let volumes = selection.volumes.iter().filter_map(|id| state.source_name(BackupSource::Volume(*id)).ok());
    vec![
        ("target", Value::list(plan.target.map(|id| state.backup_target_name(id)))),
        ("all", Value::flag(selection.all)),
        ("everything", Value::flag(selection.everything)),
        ("vms", vm_names(state, &selection.vms)),
        ("groups", Value::list(selection.groups.iter().filter_map(|id| Some(&state.groups.get(id)?.name)))),
        ("volumes", Value::list(volumes)),
        ("except", vm_names(state, &selection.except)),
        ("selector", Value::of(&selection.selector)),
        ("schedule", Value::of(schedule)),
        ("timezone", Value::of(&plan.timezone)),
        ("keep", retention(Some(&plan.keep))),
        ("test_days", Value::of(plan.test_days)),
        ("paused", Value::flag(plan.paused)),
        ("copy_target", Value::list(copy.map(|copy| state.backup_target_name(copy.target)))),
        ("copy_keep", retention(copy.map(|copy| &copy.keep))),
    ]
}

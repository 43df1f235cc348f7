//! The calls for metadata, volumes, networks, rule sets, groups and backup plans.

use crate::{
    client::{Client, call, new_meta},
    commands::{
        apply::{
            schema::{Kind, METADATA, RETENTION_RULES},
            settings::Settings,
            step::{Action, Step},
        },
        network::warn,
    },
    failure::Failure,
};
use proto::{
    labels::Labels,
    v1::{
        self, backup_plan_service_client::BackupPlanServiceClient as Plans,
        firewall_service_client::FirewallServiceClient as Firewalls,
        group_service_client::GroupServiceClient as Groups, metadata_service_client::MetadataServiceClient,
        network_service_client::NetworkServiceClient as Networks, set_metadata_request::Object,
        vm_service_client::VmServiceClient as Vms, volume_service_client::VolumeServiceClient as Volumes,
    },
};
use std::collections::BTreeMap;

/// Returns the metadata of a new object.
pub fn metadata(wanted: &Settings) -> Option<v1::Metadata> {
    METADATA.iter().any(|key| wanted.has(key)).then(|| v1::Metadata {
        labels: wanted.get("labels"),
        description: wanted.get("description"),
        protected: wanted.get("protected"),
    })
}

pub async fn change_metadata(
    object: Object,
    current: &Settings,
    wanted: &Settings,
    client: &Client,
) -> Result<(), Failure> {
    if !METADATA.iter().any(|key| wanted.changes(current, key)) {
        return Ok(());
    }
    let kept: Labels = current.with(wanted).get("labels");
    let request = v1::SetMetadataRequest {
        meta: new_meta(),
        object: Some(object),
        labels: kept
            .clone()
            .into_iter()
            .filter(|(key, value)| current.value("labels")[key] != *value)
            .collect(),
        remove_labels: current
            .get::<Labels>("labels")
            .into_keys()
            .filter(|key| !kept.contains_key(key))
            .collect(),
        description: wanted.given("description"),
        protected: wanted.given("protected"),
    };
    call!(client, MetadataServiceClient, set, request).await.map(drop)
}

pub async fn create_volume(name: &str, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    let request = v1::CreateVolumeRequest {
        meta: new_meta(),
        name: name.to_owned(),
        size_bytes: wanted.get("size_bytes"),
        replicas: wanted.get("replicas_wanted"),
        metadata: metadata(wanted),
    };
    let volume = call!(client, Volumes, create, request).await?;
    change_volume(name, &Settings::of(Kind::Volume, &volume), wanted, client).await
}

/// Applies the settings of a volume that a VM has just created or relabelled.
pub async fn adopt_volume(name: &str, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    let volume = call!(client, Volumes, show, v1::VolumeRef { r#ref: name.to_owned() }).await?;
    change_volume(name, &Settings::of(Kind::Volume, &volume), wanted, client).await
}

pub async fn change_volume(
    name: &str,
    current: &Settings,
    wanted: &Settings,
    client: &Client,
) -> Result<(), Failure> {
    let changes = |key: &str| wanted.changes(current, key);
    if ["replicas_wanted", "iops_max", "bytes_per_s_max"].into_iter().any(changes) {
        let request = v1::SetVolumeRequest {
            meta: new_meta(),
            volume: name.to_owned(),
            name: None,
            replicas: wanted.given("replicas_wanted").filter(|_| changes("replicas_wanted")),
            operations_per_s_max: wanted.given("iops_max"),
            bytes_per_s_max: wanted.given("bytes_per_s_max"),
        };
        call!(client, Volumes, set, request).await?;
    }
    if changes("size_bytes") {
        resize(name, wanted.get("size_bytes"), client).await?;
    }
    change_metadata(Object::Volume(name.to_owned()), current, wanted, client).await
}

pub async fn resize(volume: &str, size_bytes: u64, client: &Client) -> Result<(), Failure> {
    let request = v1::ResizeVolumeRequest { meta: new_meta(), volume: volume.to_owned(), size_bytes };
    call!(client, Volumes, resize, request).await.map(drop)
}

/// Returns the settings of a private network that a step changes.
fn private_settings(step: &Step, wanted: &Settings) -> Option<v1::PrivateNetworkSettings> {
    let (after, changes) = (step.current.with(wanted), |key: &str| wanted.changes(&step.current, key));
    let mut settings = v1::PrivateNetworkSettings {
        plain: wanted.given("plain").filter(|_| changes("plain")),
        router_host: wanted.given("router_host").filter(|_| changes("router_host")),
        ipv6_prefix: wanted.given("ipv6_prefix").filter(|_| changes("ipv6_prefix")),
        ..Default::default()
    };
    if ["exit", "exit_ip", "exit_gateway"].into_iter().any(changes) {
        // The addresses on one exit network mean nothing on another.
        let source = if changes("exit") { wanted } else { &after };
        settings.exit = source.given("exit");
        settings.exit_ip = source.get("exit_ip");
        settings.exit_gateway = source.get("exit_gateway");
    }
    (changes("private") || settings != v1::PrivateNetworkSettings::default()).then_some(settings)
}

pub async fn network(step: &Step, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    // `routed` follows from `ipv6_prefix`.
    let ipv6 = wanted.given::<String>("ipv6").filter(|mode| mode != "routed");
    let private = private_settings(step, wanted);
    let network = if step.action == Action::Create {
        let request = v1::CreateNetworkRequest {
            meta: new_meta(),
            name: step.name.clone(),
            bridge: wanted.get("bridge"),
            uplink: wanted.get("uplink"),
            vlan: wanted.get("vlan"),
            nat: wanted.get("nat"),
            subnet: wanted.get("subnet"),
            gateway: wanted.get("gateway"),
            dns: wanted.get("dns"),
            range: wanted.get("range"),
            excluded: wanted.get("excluded"),
            ipv6: ipv6.unwrap_or_default(),
            private,
            open: wanted.get("open"),
        };
        call!(client, Networks, create, request).await?
    } else {
        let ranges = |key| wanted.given(key).map(|ranges| v1::AddressRanges { ranges });
        let request = v1::SetNetworkRequest {
            meta: new_meta(),
            network: step.name.clone(),
            name: None,
            bridge: wanted.given("bridge").filter(|_| wanted.has("bridge")),
            uplink: wanted.given("uplink").filter(|_| wanted.has("uplink")),
            vlan: wanted.given("vlan").filter(|_| wanted.has("vlan")),
            subnet: wanted.given("subnet"),
            gateway: wanted.given("gateway"),
            dns: wanted.given("dns").map(|servers| v1::NameServers { servers }),
            range: wanted.given("range"),
            excluded: ranges("excluded"),
            ipv6: ipv6.filter(|_| !step.current.has("private") || wanted.changes(&step.current, "ipv6")),
            private,
            // Even an empty list would isolate a network of an earlier release.
            open: ranges("open").filter(|_| wanted.changes(&step.current, "open")),
        };
        call!(client, Networks, set, request).await?
    };
    warn(&network);
    Ok(())
}

pub async fn firewall(step: &Step, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    let (meta, name) = (new_meta(), step.name.clone());
    if step.action == Action::Create {
        let request = v1::CreateFirewallRequest {
            meta,
            name,
            inbound: wanted.get("inbound"),
            outbound: wanted.get("outbound"),
            selector: wanted.get("selector"),
        };
        return call!(client, Firewalls, create, request).await.map(drop);
    }
    let rules = |key| wanted.given(key).map(|rules| v1::FirewallRules { rules });
    let request = v1::SetFirewallRequest {
        meta,
        name,
        inbound: rules("inbound"),
        outbound: rules("outbound"),
        selector: wanted.given("selector"),
    };
    call!(client, Firewalls, set, request).await.map(drop)
}

pub async fn group(step: &Step, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    if step.action == Action::Create {
        let request = v1::CreateGroupRequest {
            meta: new_meta(),
            name: step.name.clone(),
            rule: wanted.get("rule"),
            strength: wanted.given("strength").unwrap_or_else(|| "must".to_owned()),
            vms: wanted.get("vms"),
            hosts: wanted.get("hosts"),
            delay_s: wanted.given("delay_s"),
        };
        return call!(client, Groups, create, request).await.map(drop);
    }
    let request = v1::SetGroupRequest {
        meta: new_meta(),
        group: step.name.clone(),
        name: None,
        rule: wanted.given("rule"),
        strength: wanted.given("strength"),
        vms: wanted.given("vms").map(|names| v1::Names { names }),
        hosts: wanted.given("hosts").map(|names| v1::Names { names }),
        delay_s: wanted.given("delay_s"),
    };
    call!(client, Groups, set, request).await.map(drop)
}

pub async fn backup_plan(step: &Step, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    let after = step.current.with(wanted);
    let rules = |key| {
        let keep: BTreeMap<String, u32> = after.get(key);
        let [last, hourly, daily, weekly, monthly, yearly] =
            RETENTION_RULES.map(|rule| keep.get(rule).copied().unwrap_or(0));
        Some(v1::BackupRetention { last, hourly, daily, weekly, monthly, yearly })
    };
    let spec = v1::BackupPlanSpec {
        target: after.get("target"),
        all: after.get("all"),
        selector: after.get("selector"),
        vms: after.get("vms"),
        groups: after.get("groups"),
        volumes: after.get("volumes"),
        except: after.get("except"),
        at: after.get("at"),
        days: after.get("days"),
        every_ms: after.get("every_ms"),
        timezone: after.get("timezone"),
        keep: rules("keep"),
        everything: after.given("everything"),
        copy_target: after.given("copy_target"),
        copy_keep: rules("copy_keep"),
        test: after.get("test"),
        paused: after.get("paused"),
    };
    let request = v1::BackupPlanRequest {
        meta: new_meta(),
        name: step.name.clone(),
        spec: Some(spec),
        fields: Vec::new(),
    };
    match step.action {
        Action::Create => call!(client, Plans, create, request).await.map(drop),
        _ => call!(client, Plans, set, request).await.map(drop),
    }
}

pub async fn delete(step: &Step, client: &Client) -> Result<(), Failure> {
    let (meta, name) = (new_meta(), step.name.clone());
    match step.kind {
        Kind::Volume if step.is_recoverable => {
            call!(client, Volumes, trash, v1::DeleteVolumeRequest { meta, volume: name }).await.map(drop)
        }
        Kind::Network => {
            call!(client, Networks, delete, v1::DeleteNetworkRequest { meta, network: name }).await.map(drop)
        }
        Kind::Volume => {
            call!(client, Volumes, delete, v1::DeleteVolumeRequest { meta, volume: name }).await.map(drop)
        }
        Kind::Firewall => {
            call!(client, Firewalls, delete, v1::DeleteFirewallRequest { meta, name }).await.map(drop)
        }
        // Secrets are never pruned.
        Kind::Secret => Ok(()),
        Kind::Vm => call!(client, Vms, delete, v1::VmChangeRequest { meta, vm: name }).await.map(drop),
        Kind::Group => {
            call!(client, Groups, delete, v1::DeleteGroupRequest { meta, group: name }).await.map(drop)
        }
        Kind::BackupPlan => {
            call!(client, Plans, delete, v1::BackupPlanRef { meta, plan: name }).await.map(drop)
        }
    }
}

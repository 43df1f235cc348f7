//! Reads the part of the pool's state that a plan needs.

use super::{
    extent::{self, Extent},
    manifest::Manifest,
    references::references,
    schema::{IMAGE, Kind},
    settings::Settings,
};
use crate::{
    client::{Client, call},
    failure::{Exit, Failure},
    freshness, names,
};
use proto::{
    labels::{Labels, is_claim, is_claim_name, parse_pairs},
    v1::{
        self, backup_plan_service_client::BackupPlanServiceClient,
        firewall_service_client::FirewallServiceClient, group_service_client::GroupServiceClient,
        metadata_service_client::MetadataServiceClient, network_service_client::NetworkServiceClient,
        pool_service_client::PoolServiceClient, secret_service_client::SecretServiceClient,
        template_service_client::TemplateServiceClient, user_service_client::UserServiceClient,
        vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient,
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// The pool as the caller sees it.
#[derive(Default)]
pub struct Current {
    pub pool: v1::Pool,
    /// The labels to which the caller's role is limited.
    pub scope: Labels,
    /// The methods that the caller may invoke.
    pub calls: Vec<String>,
    pub objects: BTreeMap<(Kind, String), Settings>,
    pub vms: BTreeMap<String, v1::Vm>,
    pub volumes: BTreeMap<String, v1::Volume>,
    pub templates: Vec<v1::Template>,
    /// Read only for Compose files. A secret that the run is going to change has the latest possible time.
    pub secrets: BTreeMap<String, v1::Secret>,
    /// The sets that own each object, by its kind and name.
    owners: BTreeMap<String, Vec<String>>,
    /// The names of all objects, by the word for their kind. Kinds that the caller may not list are absent.
    names: BTreeMap<&'static str, BTreeSet<String>>,
}

/// Returns whether a VM has a process or saved memory, which keeps the settings that it booted with.
pub fn is_booted(vm: &v1::Vm) -> bool {
    !vm.host.is_empty() || vm.state == "suspended"
}

pub fn vm_settings(vm: &v1::Vm) -> Settings {
    let mut settings = Settings::of(Kind::Vm, &vm.spec);
    settings.set_if_absent("machine", "builtin".into());
    settings.set("labels", &vm.labels);
    settings.set("description", &vm.description);
    settings.set("protected", vm.protected);
    settings
}

/// Turns the refusal of a call that is not essential into `None`.
pub fn if_permitted<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.exit == Exit::Denied => Ok(None),
        result => result.map(Some),
    }
}

impl Current {
    pub async fn read(client: &Client, manifests: &[Manifest], extent: Extent) -> Result<Self, Failure> {
        let pool = call!(client, PoolServiceClient, show, v1::PoolShowRequest {}).await?;
        let user = call!(client, UserServiceClient, who_am_i, v1::WhoAmIRequest {}).await?;
        let scope =
            parse_pairs(&user.selector).map_err(|error| Failure::local("the role's selector", error))?;
        let mut current = Self { pool, scope, calls: user.calls, ..Self::default() };
        for kind in [Kind::Vm, Kind::Volume, Kind::Network, Kind::Firewall, Kind::Group, Kind::BackupPlan] {
            let listed = match extent.names(kind, manifests, &current.vms) {
                Some(names) if names.is_empty() => continue,
                Some(names) if kind == Kind::Volume => current.list_volumes(client, names, manifests).await,
                names => current.list(client, kind, names.unwrap_or_default()).await,
            };
            match manifests.iter().find(|manifest| manifest.kind == kind) {
                Some(manifest) => listed.map_err(|failure| manifest.locate(failure, &[]))?,
                None => if_permitted(listed).map(drop)?,
            }
        }
        if manifests
            .iter()
            .any(|manifest| manifest.service.is_some() && manifest.settings.has("container.secrets"))
        {
            let listed = call!(client, SecretServiceClient, list, v1::ListSecretsRequest::default()).await?;
            current.secrets =
                listed.secrets.into_iter().map(|secret| (secret.name.clone(), secret)).collect();
        }
        for secret in manifests.iter().filter(|manifest| manifest.kind == Kind::Secret) {
            current.compare_secret(client, secret).await.map_err(|failure| secret.locate(failure, &[]))?;
        }
        if manifests.iter().any(|manifest| manifest.settings.has("template") || manifest.settings.has(IMAGE))
        {
            current.templates =
                call!(client, TemplateServiceClient, list, v1::ListTemplatesRequest::default())
                    .await?
                    .templates;
        }
        for set in call!(client, MetadataServiceClient, show_sets, v1::ShowSetsRequest::default()).await?.sets
        {
            set.objects
                .into_iter()
                .for_each(|object| current.owners.entry(object).or_default().push(set.name.clone()));
        }
        let referred = manifests.iter().flat_map(|manifest| references(&manifest.settings));
        for (word, kind) in referred.map(|it| (it.kind.word(), it.kind)).collect::<BTreeMap<_, _>>() {
            if !current.names.contains_key(word)
                && let Some(names) = if_permitted(kind.names(client).await)?
            {
                current.names.insert(word, names.into_iter().collect());
            }
        }
        freshness::check_result(Ok(()), false).map(|()| current)
    }

    /// Adds a secret if it exists. For a caller who may not compare it, it counts as different.
    async fn compare_secret(&mut self, client: &Client, secret: &Manifest) -> Result<(), Failure> {
        let request = v1::CompareSecretRequest { name: secret.name.clone(), content: secret.secret.clone() };
        let content = match if_permitted(call!(client, SecretServiceClient, compare, request).await)? {
            Some(answer) if !answer.exists => return Ok(()),
            Some(answer) if answer.equal => secret.settings.text("content"),
            Some(_) => {
                self.secrets.entry(secret.name.clone()).and_modify(|stored| stored.changed_ms = u64::MAX);
                "(different)"
            }
            None => "(unknown)",
        };
        self.objects
            .insert((Kind::Secret, secret.name.clone()), Settings([("content", content.into())].into()));
        Ok(())
    }

    /// Lists the named volumes. If a new VM's disk must avoid one, any other name may matter too.
    async fn list_volumes(
        &mut self,
        client: &Client,
        names: Vec<String>,
        manifests: &[Manifest],
    ) -> Result<(), Failure> {
        self.list(client, Kind::Volume, names).await?;
        if extent::first_disk_names(manifests, &self.vms).any(|name| self.volumes.contains_key(&name)) {
            self.list(client, Kind::Volume, Vec::new()).await?;
        }
        Ok(())
    }

    /// Lists the objects of a kind. VMs and volumes are limited to those that `names` concern, if there are any.
    async fn list(&mut self, client: &Client, kind: Kind, names: Vec<String>) -> Result<(), Failure> {
        let objects: Vec<(Settings, String)> = match kind {
            Kind::Vm => {
                let request = v1::ListVmsRequest { keys: names, ..Default::default() };
                let list = call!(client, VmServiceClient, list, request).await?;
                self.vms = list.vms.into_iter().map(|vm| (vm.name.clone(), vm)).collect();
                self.vms.values().map(|vm| (vm_settings(vm), vm.name.clone())).collect()
            }
            Kind::Volume => {
                let request = v1::ListVolumesRequest { names, ..Default::default() };
                let list = call!(client, VolumeServiceClient, list, request).await?;
                self.volumes = list.volumes.into_iter().map(|volume| (volume.name.clone(), volume)).collect();
                self.volumes
                    .values()
                    .map(|volume| (Settings::of(kind, volume), volume.name.clone()))
                    .collect()
            }
            Kind::Network => {
                let list =
                    call!(client, NetworkServiceClient, list, v1::ListNetworksRequest::default()).await?;
                let object = |network: v1::Network| {
                    let mut settings = Settings::of(kind, &network);
                    settings.set("nat", network.kind == "nat");
                    settings.set("private", network.kind == "private");
                    if network.ipv6 != "routed" {
                        settings.set("ipv6_prefix", "");
                    }
                    (settings, network.name)
                };
                list.networks.into_iter().map(object).collect()
            }
            Kind::Secret => return Ok(()),
            Kind::Firewall => {
                let list =
                    call!(client, FirewallServiceClient, list, v1::ListFirewallsRequest::default()).await?;
                list.firewalls.into_iter().map(|set| (Settings::of(kind, &set), set.name)).collect()
            }
            Kind::Group => {
                let list = call!(client, GroupServiceClient, list, v1::ListGroupsRequest::default()).await?;
                list.groups.into_iter().map(|group| (Settings::of(kind, &group), group.name)).collect()
            }
            Kind::BackupPlan => {
                let list =
                    call!(client, BackupPlanServiceClient, list, v1::ListBackupPlansRequest::default())
                        .await?;
                list.plans.into_iter().map(|plan| (Settings::of(kind, &plan.spec), plan.name)).collect()
            }
        };
        self.names.insert(kind.word(), objects.iter().map(|(_, name)| name.clone()).collect());
        self.objects.extend(objects.into_iter().map(|(settings, name)| ((kind, name), settings)));
        Ok(())
    }

    pub fn settings(&self, kind: Kind, name: &str) -> Option<&Settings> {
        self.objects.get(&(kind, name.to_owned()))
    }

    pub fn sets_of(&self, kind: Kind, name: &str) -> &[String] {
        self.owners.get(&format!("{} {name}", kind.word())).map_or(&[], Vec::as_slice)
    }

    /// Returns whether Kubernetes attaches and deletes a volume, or has deleted it.
    pub fn is_claim(&self, volume: &str) -> bool {
        self.volumes.get(volume).map_or_else(|| is_claim_name(volume), |it| is_claim(volume, &it.labels))
            && !proto::Sabotage::ClaimsPruned.is_on()
    }

    /// Returns whether the pool is known to lack an object.
    pub fn lacks(&self, kind: &names::Kind, name: &str) -> bool {
        self.names.get(kind.word()).is_some_and(|names| !names.contains(name))
    }

    /// Resolves NAME or NAME@VERSION.
    pub fn template(&self, reference: &str) -> Option<&v1::TemplateVersion> {
        let (name, number) =
            reference.split_once('@').map_or((reference, None), |(name, it)| (name, Some(it)));
        let versions = &self.templates.iter().find(|template| template.name == name)?.versions;
        versions.iter().find(|version| number.is_none_or(|number| number.parse() == Ok(version.number)))
    }
}

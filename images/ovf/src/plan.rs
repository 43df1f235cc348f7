//! Plans the objects that an appliance becomes in a pool: VMs and volumes with valid, free names, networks, and a group for the start order.

use crate::{Appliance, Disk, Machine, NativeSettings, Nic, Platform};
use proto::v1::{CreateVmRequest, Metadata, Names, NewDisk, NewVm, NewVms, PcSpec, VmSpec};
use std::{collections::BTreeSet, convert::Infallible, path::Path, str::FromStr};
use types::{
    MacAddress,
    limits::{BLOCK_BYTES, is_valid_name, volume_bytes},
    names::disk_name,
    pc::{DiskModel, GuestOs, NicModel},
    units::name::suggest_valid,
};

/// The pool's maximum delay between two starts in a start-order group, in seconds.
const DELAY_S_MAX: u64 = 120;

/// Mapping from a network of the appliance to a network of the pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Name of the appliance's network, or `None` to match all networks without their own mapping.
    pub theirs: Option<String>,
    /// Name of the pool network to map to. If it is empty, the imported VMs get no NICs for the appliance's network.
    pub ours: String,
}

impl FromStr for Network {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(match text.rsplit_once('=') {
            Some((theirs, ours)) => Self { theirs: Some(theirs.to_owned()), ours: ours.trim().to_owned() },
            None => Self { theirs: None, ours: text.trim().to_owned() },
        })
    }
}

/// The operator's options for an appliance import.
#[derive(Debug, Clone, Copy)]
pub struct Options<'a> {
    /// Path of the appliance. Its file stem is the default group name.
    pub file: &'a Path,
    /// For an appliance with one VM, the name of that VM. For several VMs, the name of their group; it also prefixes
    /// any VM name that can't be used unchanged.
    pub name: Option<&'a str>,
    /// Mappings from the appliance's networks to the pool's.
    pub nets: &'a [Network],
    /// Whether the VMs get the q35 machine with their original device models.
    pub keep_models: bool,
    /// The VMs' rule sets, or `None` if the operator has not chosen any.
    pub firewall: Option<&'a [String]>,
}

/// VM and volume names that already exist in the pool, which an appliance import must not reuse.
#[derive(Debug, Clone, Default)]
pub struct TakenNames {
    /// Names of the VMs that already exist in the pool.
    pub vms: BTreeSet<String>,
    pub volumes: BTreeSet<String>,
}

/// A VM that the import will create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedVm {
    pub name: String,
    pub vcpus: u32,
    pub memory_bytes: u64,
    pub networks: Vec<String>,
    /// MAC address of each NIC, in order. An empty string lets the pool choose one.
    pub macs: Vec<String>,
    pub disks: Vec<PlannedDisk>,
    platform: Platform,
    keep_models: bool,
    native: Option<NativeSettings>,
    firewall: Option<Names>,
    /// The original of each NIC.
    pub nics: Vec<Nic>,
}

impl PlannedVm {
    /// Builds the request that creates this VM on disks of these sizes.
    fn request(&self, disk_bytes: impl Iterator<Item = u64>) -> NewVm {
        let new_disk = |(PlannedDisk { name, disk }, bytes): (&PlannedDisk, u64)| NewDisk {
            name: name.clone(),
            size_bytes: volume_bytes(bytes),
            model: disk
                .model
                .filter(|it| Some(*it) != self.platform.disk_model)
                .map(|it| it.to_string())
                .unwrap_or_default(),
            is_firmware: disk.is_firmware,
        };
        let disks = self.disks.iter().zip(disk_bytes).map(new_disk).collect();
        let Self { name, vcpus, memory_bytes, networks: nets, macs, platform, keep_models, .. } =
            self.clone();
        // The VM gets a PCI bus, as it had on its original hypervisor.
        let spec = Some(VmSpec {
            bus: Some("pci".to_owned()),
            machine: keep_models.then(|| "q35".to_owned()),
            firewall: self.firewall.clone(),
            ..VmSpec::default()
        });
        let origin = PcSpec {
            os: platform.is_windows.then(|| GuestOs::Windows.to_string()),
            firmware: platform.firmware.map(|it| it.to_string()),
            secure_boot: Some(platform.secure_boot),
            uuid: platform.uuid,
            disk_model: keep_models.then(|| platform.disk_model.unwrap_or(DiskModel::Sata).to_string()),
            nic_model: keep_models.then(|| platform.nic_model.unwrap_or(NicModel::E1000e).to_string()),
            ..PcSpec::default()
        };
        let mut vm = CreateVmRequest { name, vcpus, memory_bytes, nets, macs, spec, ..Default::default() };
        if let Some(native) = self.native.clone() {
            vm.spec.get_or_insert_default().pc = Some(self.native_hardware(&native, origin.clone()));
            let labels = native.tags.into_iter().map(|tag| (tag, String::new())).collect();
            vm.metadata = Some(Metadata { labels, description: native.description, protected: false });
        }
        NewVm { vm: Some(vm), disks, origin: Some(origin), warm_import: None }
    }

    fn native_hardware(&self, native: &NativeSettings, pc: PcSpec) -> PcSpec {
        let models = self
            .nics
            .iter()
            .zip(&self.macs)
            .filter(|(nic, mac)| nic.model != self.platform.nic_model && !mac.is_empty());
        PcSpec {
            os: pc.os.clone().or_else(|| native.is_linux.then(|| GuestOs::Linux.to_string())),
            tpm: Some(native.has_tpm),
            serial_number: native.serial_number.clone(),
            nic_models: models.filter_map(|(nic, mac)| Some((mac.clone(), nic.model?.to_string()))).collect(),
            nic_names: Some(nic_names(self.nics.iter().map(|nic| nic.name.as_str()))),
            ..pc
        }
    }
}

/// A volume that the import will create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedDisk {
    pub name: String,
    pub disk: Disk,
}

/// The start-order group that the import will create for its VMs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedGroup {
    pub name: String,
    pub delay_s: u32,
}

/// All objects that an import creates.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// The VMs to create, in the order of [`Appliance::in_start_order`].
    pub machines: Vec<PlannedVm>,
    pub group: Option<PlannedGroup>,
}

/// Error for an import that needs different or additional options from the operator.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// A name in the OVF appliance is not a valid name for a pool object.
    #[error("the name {0:?} in it can't be used in a pool")]
    BadName(String),
    /// Two machines of the appliance have the same name.
    #[error("two of its virtual machines are called {0}")]
    SameName(String),
    /// A network mapping names a network that the appliance does not have.
    #[error("it has no network {name:?}; its networks are: {}", .known.join(", "))]
    NoSuchNetwork {
        /// The network name in the mapping that the appliance does not have.
        name: String,
        /// Names of the appliance's networks.
        known: Vec<String>,
    },
    /// Some of the appliance's networks have no mapping.
    #[error("it uses networks that the pool does not know: {}", .0.join(", "))]
    Unmapped(Vec<String>),
    /// The VM would be more open than its original.
    #[error("it has a firewall, whose rules are not imported")]
    Firewall,
}

impl PlanError {
    /// Returns advice on the `poolctl vm import` options that resolve the error.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::BadName(_) | Self::SameName(_) => "choose one with --name".to_owned(),
            Self::NoSuchNetwork { .. } => "correct --net".to_owned(),
            Self::Firewall => {
                "write the rules with `poolctl firewall create`, and pass --firewall RULESET; or pass --firewall none".to_owned()
            }
            Self::Unmapped(names) => {
                let option =
                    |name| format!("--net {}", images::quoted(Path::new(&format!("{name}=NETWORK"))));
                format!(
                    "map them to networks of the pool: {}",
                    names.iter().map(option).collect::<Vec<_>>().join(" ")
                )
            }
        }
    }
}

impl Appliance {
    /// Returns whether the appliance has several machines and defines a start order.
    #[must_use]
    pub fn is_ordered(&self) -> bool {
        self.machines.len() > 1 && self.machines.iter().any(|machine| machine.start.is_some())
    }

    /// Returns whether the source platform filters the traffic of any VM.
    #[must_use]
    pub fn has_firewall(&self) -> bool {
        self.machines.iter().flat_map(|machine| &machine.native).any(|native| native.has_firewall)
    }

    /// Returns the appliance's VMs in start order. VMs that the start order doesn't list come last.
    #[must_use]
    pub fn in_start_order(&self) -> Vec<&Machine> {
        let mut machines: Vec<&Machine> = self.machines.iter().collect();
        machines.sort_by_key(|machine| machine.start.map_or(u64::MAX, |start| start.order));
        machines
    }

    /// Returns the sorted names of the appliance's networks.
    #[must_use]
    pub fn networks(&self) -> Vec<String> {
        let nics = self.machines.iter().flat_map(|machine| &machine.nics);
        nics.map(|nic| nic.network.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns the default name for an import: the VM's name if the appliance has only one VM, otherwise a name for the
    /// start-order group, derived from `file`. Returns `None` if there is no valid name or no such group.
    #[must_use]
    pub fn default_name(&self, file: &Path) -> Option<String> {
        match &self.machines[..] {
            [only] => valid(&only.name).ok(),
            _ => valid(&file.file_stem()?.to_string_lossy()).ok().filter(|_| self.is_ordered()),
        }
    }

    /// Returns sentences for the operator about what the import omits or assumes.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut notes = self.assumptions.clone();
        for Machine { name, others, disks, .. } in &self.machines {
            if !others.is_empty() {
                notes.push(format!("virtual machine {name} gets no {}", others.join(", ")));
            }
            for (number, _) in (1..).zip(disks).filter(|(_, disk)| disk.file.is_none()) {
                notes.push(format!(
                    "disk {number} of virtual machine {name} is empty: the appliance has no file for it"
                ));
            }
        }
        notes.extend(self.unused.iter().map(|file| format!("no virtual machine uses the file {file:?}")));
        notes
    }
}

impl Plan {
    /// Builds the request that creates the VMs. `disk_bytes` yields the sizes of all their disks in order.
    pub fn request(&self, mut disk_bytes: impl Iterator<Item = u64>) -> NewVms {
        let vms = self.machines.iter().map(|machine| machine.request(&mut disk_bytes)).collect();
        let (group, delay_s) =
            self.group.clone().map(|group| (group.name, group.delay_s)).unwrap_or_default();
        NewVms { vms, group, delay_s, interleaved: false }
    }

    /// Plans an import. Volumes get unused names; a VM or group whose name is taken is rejected later by the pool.
    ///
    /// # Errors
    /// Fails if the operator must first choose a name, a network or a firewall.
    pub fn new(appliance: &Appliance, options: Options<'_>, taken: &TakenNames) -> Result<Self, PlanError> {
        check_networks(appliance, options.nets)?;
        if appliance.has_firewall() && options.firewall.is_none() {
            return Err(PlanError::Firewall);
        }
        let machines = appliance.in_start_order();
        let names = vm_names(&machines, options.name, &taken.vms)?;
        let mut volumes = taken.volumes.clone();
        let planned =
            machines.iter().zip(names).map(|(it, name)| planned(it, name, options, &mut volumes)).collect();
        if !appliance.is_ordered() {
            return Ok(Self { machines: planned, group: None });
        }
        let stem = options.file.file_stem().unwrap_or_default().to_string_lossy();
        let name = options.name.map_or_else(|| valid(&stem), |name| Ok(name.to_owned()))?;
        let delay_s = machines.iter().filter_map(|machine| Some(machine.start?.delay_s)).max().unwrap_or(0);
        let delay_s = u32::try_from(delay_s.min(DELAY_S_MAX)).unwrap_or(0);
        Ok(Self { machines: planned, group: Some(PlannedGroup { name, delay_s }) })
    }
}

fn valid(name: &str) -> Result<String, PlanError> {
    let valid = if is_valid_name(name) { Some(name.to_owned()) } else { suggest_valid(name) };
    valid.ok_or_else(|| PlanError::BadName(name.to_owned()))
}

/// Chooses the names of the imported VMs. If the machines of a multi-VM appliance can't keep their own names, each name
/// gets `given` as a prefix. If that is not possible either, the names are `given` plus a number.
fn vm_names(
    machines: &[&Machine],
    given: Option<&str>,
    taken: &BTreeSet<String>,
) -> Result<Vec<String>, PlanError> {
    let own = machines.iter().try_fold(Vec::new(), |mut names, machine| {
        let name = valid(&machine.name)?;
        if names.contains(&name) {
            return Err(PlanError::SameName(name));
        }
        names.push(name);
        Ok(names)
    });
    let Some(given) = given else { return own };
    let numbered = || (1..=machines.len()).map(|number| format!("{given}-{number}")).collect();
    Ok(match own {
        _ if machines.len() == 1 => vec![given.to_owned()],
        Ok(own) if own.iter().all(|name| !taken.contains(name)) => own,
        Ok(own) => {
            let prefixed: Vec<String> = own.iter().map(|name| format!("{given}-{name}")).collect();
            if prefixed.iter().all(|name| is_valid_name(name)) { prefixed } else { numbered() }
        }
        Err(_) => numbered(),
    })
}

/// Returns the pool network that an appliance network maps to, if any.
fn mapped_network<'a>(theirs: &str, nets: &'a [Network]) -> Option<&'a str> {
    let named = nets.iter().find(|net| net.theirs.as_deref() == Some(theirs));
    named.or_else(|| nets.iter().find(|net| net.theirs.is_none())).map(|net| net.ours.as_str())
}

/// Returns the value of `PcSpec.nic_names` for NICs with these names, which may be empty.
pub fn nic_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(names).join(",").trim_end_matches(',').to_owned()
}

fn check_networks(appliance: &Appliance, nets: &[Network]) -> Result<(), PlanError> {
    let mut known = appliance.networks();
    // The VMs of a platform can share one map. Without a default, a misspelt name still leaves its network unmapped.
    let is_shared =
        appliance.machines.iter().all(|it| it.native.is_some()) && nets.iter().all(|it| it.theirs.is_some());
    if !is_shared
        && let Some(name) =
            nets.iter().filter_map(|net| net.theirs.clone()).find(|name| known.binary_search(name).is_err())
    {
        return Err(PlanError::NoSuchNetwork { name, known });
    }
    known.retain(|theirs| mapped_network(theirs, nets).is_none());
    if known.is_empty() { Ok(()) } else { Err(PlanError::Unmapped(known)) }
}

fn planned(
    machine: &Machine,
    name: String,
    options: Options<'_>,
    volumes: &mut BTreeSet<String>,
) -> PlannedVm {
    let Options { nets, keep_models, .. } = options;
    let mut platform = machine.platform.clone();
    platform.disk_model = machine.disks.first().and_then(|disk| disk.model).or(platform.disk_model);
    // Treat an invalid MAC address as absent.
    let own = |mac: &Option<String>| mac.clone().filter(|mac| mac.parse::<MacAddress>().is_ok());
    let nics = machine.nics.iter().filter_map(|nic| Some((mapped_network(&nic.network, nets)?, nic)));
    let nics = nics.filter(|(network, _)| !network.is_empty());
    let (networks, nics): (_, Vec<_>) = nics.map(|(network, nic)| (network.to_owned(), nic.clone())).unzip();
    let macs = nics.iter().map(|nic| own(&nic.mac).unwrap_or_default()).collect();
    let disks = (1..).zip(&machine.disks).map(|(number, disk)| {
        // Name an imported VM's first disk `NAME-disk`, without a number, because existing scripts expect that.
        let first = Some(format!("{name}-{}", if disk.is_firmware { "firmware" } else { "disk" }))
            .filter(|it| (number == 1 || disk.is_firmware) && is_valid_name(it) && !volumes.contains(it));
        let name = first.unwrap_or_else(|| disk_name(&name, number, |name| volumes.contains(name)));
        volumes.insert(name.clone());
        PlannedDisk { name, disk: disk.clone() }
    });
    PlannedVm {
        vcpus: u32::try_from(machine.vcpus).unwrap_or(u32::MAX),
        // Round the memory size up to whole pages, because the OVF descriptor may use decimal units.
        memory_bytes: machine.memory_bytes.checked_next_multiple_of(BLOCK_BYTES as u64).unwrap_or(u64::MAX),
        networks,
        macs,
        disks: disks.collect(),
        platform,
        keep_models: keep_models || machine.native.is_some(),
        native: machine.native.clone(),
        firewall: options.firewall.map(|names| Names { names: names.to_vec() }),
        nics,
        name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Start;

    fn machine(name: &str, order: u64) -> Machine {
        Machine {
            name: name.to_owned(),
            vcpus: 2,
            memory_bytes: 1 << 30,
            platform: crate::Platform::default(),
            disks: vec![
                Disk { file: Some("a.vmdk".into()), capacity_bytes: None, ..Disk::default() },
                Disk { file: None, capacity_bytes: Some(7), ..Disk::default() },
            ],
            nics: vec![Nic {
                network: "VM Network".into(),
                mac: Some("00:50:56:00:00:01".into()),
                ..Nic::default()
            }],
            others: vec!["floppy drive".into()],
            native: None,
            start: (order > 0).then_some(Start { order, delay_s: 600 }),
        }
    }

    fn plan(machines: Vec<Machine>, name: Option<&str>, nets: &[&str]) -> Result<Plan, PlanError> {
        plan_beside(machines, name, nets, &TakenNames::default())
    }

    fn plan_beside(
        machines: Vec<Machine>,
        name: Option<&str>,
        nets: &[&str],
        taken: &TakenNames,
    ) -> Result<Plan, PlanError> {
        let nets: Vec<Network> = nets.iter().map(|net| net.parse().unwrap()).collect();
        let appliance = Appliance { machines, ..Appliance::default() };
        Plan::new(
            &appliance,
            Options { file: Path::new("my shop.ova"), name, nets: &nets, keep_models: false, firewall: None },
            taken,
        )
    }

    #[test]
    fn networks_are_those_that_the_operator_says() {
        let refused = plan(vec![machine("web", 0)], None, &[]).unwrap_err();
        assert!(refused.remedy().ends_with("--net 'VM Network=NETWORK'"), "{refused:?}");
        assert!(plan(vec![machine("web", 0)], None, &["LAN=lan"]).is_err());
        for (net, expected) in
            [("VM Network=lan", vec!["lan"]), ("lan", vec!["lan"]), ("VM Network=", vec![])]
        {
            let web = plan(vec![machine("web", 0)], None, &[net]).unwrap().machines.remove(0);
            assert_eq!(web.networks, expected);
            assert_eq!(web.macs, vec!["00:50:56:00:00:01"; expected.len()]);
        }
    }

    #[test]
    fn names_are_made_valid_or_asked_for() {
        let name = |own: &str, given| {
            plan(vec![machine(own, 0)], given, &["lan"]).map(|plan| plan.machines[0].clone())
        };
        let web = name("Web Server", None).unwrap();
        assert_eq!((web.name.as_str(), web.disks[1].name.as_str()), ("Web-Server", "Web-Server-disk2"));
        assert!(name("虚拟机", None).unwrap_err().remedy().contains("--name"));
        assert_eq!(name("虚拟机", Some("web")).unwrap().name, "web");
    }

    #[test]
    fn machines_with_turns_become_a_group() {
        let machines = vec![machine("web", 2), machine("log", 0), machine("db", 1)];
        let ordered = plan(machines.clone(), None, &["lan"]).unwrap();
        let group = ordered.group.unwrap();
        assert_eq!((group.name.as_str(), group.delay_s), ("my-shop", 120));
        assert_eq!(ordered.machines.iter().map(|vm| &vm.name).collect::<Vec<_>>(), ["db", "web", "log"]);
        assert_eq!(plan(machines[..1].to_vec(), None, &["lan"]).unwrap().group, None);
        assert!(plan(vec![machine("a", 0), machine("a", 0)], None, &["lan"]).is_err());
    }

    #[test]
    fn a_second_import_gets_free_names() {
        let names = |machines, name, taken: &TakenNames| -> Vec<String> {
            let plan = plan_beside(machines, name, &["lan"], taken).unwrap();
            let of = |vm: PlannedVm| [vm.name].into_iter().chain(vm.disks.into_iter().map(|disk| disk.name));
            plan.machines.into_iter().flat_map(of).collect()
        };
        let mut taken = TakenNames::default();
        assert_eq!(names(vec![machine("web", 0)], None, &taken), ["web", "web-disk", "web-disk2"]);
        taken.volumes.extend(["web-disk".to_owned(), "web-disk2".to_owned()]);
        assert_eq!(names(vec![machine("web", 0)], None, &taken), ["web", "web-disk1", "web-disk2-2"]);
        let longest = "n".repeat(63);
        assert!(names(vec![machine(&longest, 0)], None, &taken).iter().all(|name| is_valid_name(name)));

        let vms = |own: [&str; 2], taken| {
            names(own.map(|name| machine(name, 0)).to_vec(), Some("b"), taken)
                .into_iter()
                .step_by(3)
                .collect::<Vec<_>>()
        };
        let second = TakenNames { vms: ["db".to_owned()].into(), ..TakenNames::default() };
        assert_eq!(vms(["web", "db"], &taken), ["web", "db"]);
        assert_eq!(vms(["web", "db"], &second), ["b-web", "b-db"]);
        assert_eq!(vms(["虚拟机", "db"], &taken), ["b-1", "b-2"]);
    }
}

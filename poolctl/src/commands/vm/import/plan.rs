//! Plans an import, prints the plan for `--dry-run`, and applies an edited one.

use super::{
    arguments::ImportArguments,
    origin::{Origin, in_thread},
};
use crate::{
    cells::{bytes, printable},
    commands::volume::source::refusal,
    failure::{Exit, Failure},
    input,
    output::Object,
    session::Session,
};
use ovf::{Network, Options, Plan, PlannedVm, TakenNames};
use proto::{
    labels::Labels,
    v1::{Metadata, NewVm, PcSpec},
};
use serde::{Deserialize, Serialize, de::IgnoredAny};

/// Stands for a network or a name that the user has yet to choose.
const UNDECIDED: &str = "?";

const VARIABLES_DECIDE: &str = "the source's UEFI variables decide whether Secure Boot is on";

/// The plan for one VM. `None` leaves a setting to the pool.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VmPlan {
    #[serde(default, skip_serializing, rename = "kind")]
    _kind: IgnoredAny,
    #[serde(default, skip_serializing, rename = "apiVersion")]
    _version: IgnoredAny,
    pub name: String,
    vcpus: u32,
    memory_bytes: u64,
    os: Option<String>,
    firmware: Option<String>,
    secure_boot: Option<bool>,
    tpm: Option<bool>,
    uuid: Option<String>,
    serial_number: Option<String>,
    timezone: Option<String>,
    labels: Labels,
    description: String,
    disks: Vec<DiskPlan>,
    nics: Vec<NicPlan>,
    #[serde(default)]
    dropped: Vec<String>,
    #[serde(default)]
    notes: Vec<String>,
    /// The reasons why the import would be refused with these options.
    #[serde(default)]
    missing: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DiskPlan {
    disk: String,
    from: String,
    volume: String,
    model: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct NicPlan {
    from: String,
    network: String,
    mac: String,
    model: Option<String>,
    name: String,
}

fn options<'a>(origin: &'a Origin, arguments: &'a ImportArguments) -> Options<'a> {
    // The disks of a warm import are empty at first, so they can't determine the machine.
    let keep_models = arguments.keep_models || arguments.warm;
    Options {
        file: &origin.path,
        name: arguments.name.as_deref(),
        nets: &arguments.nets,
        keep_models,
        firewall: arguments.firewall.as_deref(),
    }
}

fn plan_with(origin: &Origin, options: Options<'_>, taken: &TakenNames) -> Result<Plan, Failure> {
    Plan::new(&origin.appliance, options, taken)
        .map_err(|error| Failure { exit: Exit::Usage, ..refusal(&origin.path, &error, error.remedy()) })
}

/// Plans with placeholders for the names and networks that the user has not chosen.
fn provisional(origin: &Origin, options: Options<'_>) -> Result<Plan, Failure> {
    let known = origin.appliance.networks();
    let mut nets = options.nets.to_vec();
    nets.retain(|net| net.theirs.as_ref().is_none_or(|name| known.contains(name)));
    nets.push(Network { theirs: None, ours: UNDECIDED.to_owned() });
    let (options, taken) = (Options { nets: &nets, ..options }, TakenNames::default());
    plan_with(origin, options, &taken)
        .or_else(|_| plan_with(origin, Options { name: Some(UNDECIDED), ..options }, &taken))
}

/// Plans an import. With `--plan`, the result is to be completed by [`VmPlan::apply`].
pub fn make(origin: &Origin, arguments: &ImportArguments, taken: &TakenNames) -> Result<Plan, Failure> {
    match arguments.plan {
        Some(_) => provisional(origin, options(origin, arguments)),
        None => plan_with(origin, options(origin, arguments), taken),
    }
}

/// Prints the plan of each VM, without contacting the pool.
pub async fn print(
    origin: Origin,
    arguments: &ImportArguments,
    session: &mut Session,
) -> Result<(), Failure> {
    let plan = provisional(&origin, Options { firewall: Some(&[]), ..options(&origin, arguments) })?;
    let (mut missing, origin) = in_thread(move || Ok((origin.obstacles(), origin))).await?;
    missing.extend(make(&origin, arguments, &TakenNames::default()).err());
    let requests = plan.request(std::iter::repeat(0)).vms;
    for ((new, planned), machine) in
        requests.into_iter().zip(&plan.machines).zip(origin.appliance.in_start_order())
    {
        let plan = VmPlan::of(new, planned);
        session.output.show(&VmPlan {
            dropped: [&machine.others[..], &origin.appliance.unused].concat(),
            notes: [&origin.appliance.assumptions[..], &plan.notes].concat(),
            missing: missing.iter().map(|it| format!("{}; {}", it.cause, it.remedy)).collect(),
            ..plan
        })?;
    }
    Ok(())
}

impl VmPlan {
    fn of(new: NewVm, planned: &PlannedVm) -> Self {
        let has_variables = new.disks.iter().any(|disk| disk.is_firmware);
        let vm = new.vm.unwrap_or_default();
        let pc = vm.spec.and_then(|it| it.pc).or(new.origin).unwrap_or_default();
        let Metadata { labels, description, .. } = vm.metadata.unwrap_or_default();
        let disks = planned.disks.iter().map(|it| DiskPlan {
            disk: it.disk.key.clone(),
            from: it.disk.file.clone().unwrap_or_default(),
            volume: it.name.clone(),
            model: it.disk.model.map(|model| model.to_string()),
        });
        let nics = planned.nics.iter().zip(vm.nets).zip(vm.macs).map(|((nic, network), mac)| NicPlan {
            from: nic.network.clone(),
            network,
            mac,
            model: nic.model.map(|model| model.to_string()),
            name: nic.name.clone(),
        });
        Self {
            _version: IgnoredAny,
            _kind: IgnoredAny,
            name: vm.name,
            vcpus: vm.vcpus,
            memory_bytes: vm.memory_bytes,
            os: pc.os,
            firmware: pc.firmware,
            secure_boot: pc.secure_boot.filter(|_| !has_variables),
            tpm: pc.tpm,
            uuid: pc.uuid,
            serial_number: pc.serial_number,
            timezone: pc.timezone,
            labels,
            description,
            disks: disks.collect(),
            nics: nics.collect(),
            dropped: Vec::new(),
            notes: Vec::from_iter(has_variables.then(|| VARIABLES_DECIDE.to_owned())),
            missing: Vec::new(),
        }
    }

    /// Reads the file of `--plan`, if there is one.
    pub async fn read(origin: &Origin, arguments: &ImportArguments) -> Result<Option<Self>, Failure> {
        let text = input::read_value("--plan", arguments.plan.clone()).await?;
        let Some((path, text)) = arguments.plan.as_ref().zip(text) else { return Ok(None) };
        let remedy =
            "edit the output of `--dry-run -o yaml` for one VM, and choose its disks only with --disk";
        let plan: Self = serde_norway::from_str(&text).map_err(|error| refusal(path, error, remedy))?;
        let disks = origin.disks().iter().map(|it| (&it.key, it.file.as_deref().unwrap_or_default()));
        if origin.appliance.machines.len() > 1
            || !disks.eq(plan.disks.iter().map(|it| (&it.disk, it.from.as_str())))
        {
            return Err(refusal(path, "its disks are not those of the source", remedy));
        }
        if plan.secure_boot.is_some() && origin.disks().iter().any(|disk| disk.is_firmware) {
            let remedy = "remove `secure_boot`, and use `poolctl vm set --secure-boot` after the import";
            return Err(refusal(path, VARIABLES_DECIDE, remedy));
        }
        if plan.nics.iter().any(|nic| nic.mac.is_empty() && nic.model != plan.nics[0].model) {
            return Err(refusal(
                path,
                "a NIC without a MAC address differs in model from the first",
                "give it an address",
            ));
        }
        Ok(Some(plan))
    }

    /// Replaces the settings in a request.
    pub fn apply(self, new: &mut NewVm) {
        let Self {
            os,
            firmware,
            secure_boot,
            tpm,
            uuid,
            serial_number,
            timezone,
            labels,
            description,
            nics,
            ..
        } = self;
        // The descriptor's guess counts if the variable store turns out to be empty.
        let has_variables = new.disks.iter().any(|disk| disk.is_firmware);
        let (vm, origin) = (new.vm.get_or_insert_default(), new.origin.take().unwrap_or_default());
        (vm.name, vm.vcpus, vm.memory_bytes) = (self.name, self.vcpus, self.memory_bytes);
        vm.metadata = Some(Metadata { labels, description, protected: false });
        (vm.nets, vm.macs) = nics.iter().map(|nic| (nic.network.clone(), nic.mac.clone())).unzip();
        for (disk, plan) in new.disks.iter_mut().zip(self.disks) {
            (disk.name, disk.model) = (plan.volume, plan.model.unwrap_or_default());
        }
        let models = nics
            .iter()
            .filter(|nic| !nic.mac.is_empty())
            .filter_map(|nic| Some((nic.mac.clone(), nic.model.clone()?)));
        new.origin = Some(PcSpec {
            os,
            firmware,
            secure_boot: secure_boot.or(origin.secure_boot.filter(|_| has_variables)),
            tpm,
            uuid,
            serial_number,
            timezone,
            nic_model: nics.first().and_then(|nic| nic.model.clone()).or(origin.nic_model.clone()),
            nic_models: models.collect(),
            nic_names: Some(ovf::nic_names(nics.iter().map(|nic| nic.name.as_str()))),
            ..origin
        });
        if let Some(spec) = vm.spec.as_mut().filter(|spec| spec.machine.is_some()) {
            spec.pc.clone_from(&new.origin);
        }
    }
}

impl Object for VmPlan {
    const KIND: &'static str = "ImportPlan";
    const COLUMNS: &'static [&'static str] = &["NAME", "VCPUS", "MEMORY", "SYSTEM", "UUID", "TAGS"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let flag = |value: Option<bool>, name| (value == Some(true)).then_some(name);
        let system = [
            self.os.as_deref(),
            self.firmware.as_deref(),
            flag(self.secure_boot, "Secure Boot"),
            flag(self.tpm, "TPM"),
        ];
        let (system, tags) =
            (joined(system.into_iter().flatten()), joined(self.labels.keys().map(String::as_str)));
        vec![
            self.name(),
            self.vcpus.to_string(),
            bytes(self.memory_bytes),
            system,
            self.uuid.clone().unwrap_or_default(),
            tags,
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let disks = self.disks.iter().map(|it| {
            (
                "DISK",
                format!(
                    "{} -> {}",
                    joined([&*it.disk, &it.from]),
                    joined([&*it.volume, it.model.as_deref().unwrap_or_default()])
                ),
            )
        });
        let nics = self.nics.iter().map(|it| {
            (
                "NIC",
                format!(
                    "{} -> {}",
                    it.from,
                    joined([&*it.network, &it.mac, it.model.as_deref().unwrap_or_default(), &it.name])
                ),
            )
        });
        let lists = [("DROPPED", &self.dropped), ("NOTE", &self.notes), ("MISSING", &self.missing)];
        let texts = lists
            .into_iter()
            .flat_map(|(heading, texts)| texts.iter().map(move |text| (heading, text.clone())));
        disks.chain(nics).chain(texts).map(|(heading, text)| (heading, printable(&text))).collect()
    }
}

fn joined<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(", ")
}

//! The `poolctl vm create --from` command: provisions a VM from a template, starts it, and prints how to log in.

use super::{address, pc, state_and_host, warn_of_macs};
use crate::{
    client::{call, new_meta},
    commands::admin::user::read_password_file,
    failure::{Exit, Failure},
    input,
    output::warning,
    progress::Spinner,
    reference,
    session::Session,
    sizes, wait,
};
use clap::{Args, ValueHint};
use proto::{
    ByteCount, TaskId, files,
    v1::{
        self, CreateVmFromTemplateRequest, ListSshKeysRequest, VmRef,
        ssh_key_service_client::SshKeyServiceClient, template_service_client::TemplateServiceClient,
        vm_service_client::VmServiceClient,
    },
};
use std::{
    fmt::Display,
    io::{ErrorKind, IsTerminal as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Maximum wait for a new guest's IP address. A cloud image takes about 20 s to boot, plus its first-boot setup.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(90);

/// Interval for polling the guest's IP address.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Options of `poolctl vm create` for a template. Only the disk size also applies without one.
#[derive(Debug, Args)]
pub struct FromArguments {
    /// Template to create the VM from, such as debian-12, or debian-12@3 for version 3
    #[arg(long, value_name = "TEMPLATE", value_parser = reference::name)]
    pub from: Option<String>,
    /// Size of the first disk, such as 20GiB; without --from, a new, empty disk [default: the template's]
    #[arg(long, value_name = "SIZE", value_parser = reference::size)]
    pub disk_size: Option<ByteCount>,
    /// SSH public key to authorize, as a file or as text; may be repeated
    #[arg(long = "ssh-key", value_name = "FILE|KEY", requires = "from", value_hint = ValueHint::FilePath)]
    ssh_keys: Vec<String>,
    /// Key from `ssh-key list` to authorize; may be repeated or a comma-separated list
    #[arg(long = "saved-key", value_name = "NAME", requires = "from", value_parser = reference::name, value_delimiter = ',')]
    saved_keys: Vec<String>,
    /// File with the password of the login user; `-` for a prompt or standard input
    #[arg(long, value_name = "FILE", requires = "from", value_hint = ValueHint::FilePath)]
    password_file: Option<PathBuf>,
    /// Remove the user's other SSH keys, such as those on the template's disk
    #[arg(long, requires = "from")]
    replace_keys: bool,
    /// User to log in as [default: the template's]
    #[arg(long, value_name = "NAME", requires = "from", value_parser = reference::new_guest_user)]
    user: Option<String>,
    /// File with user data for cloud-init, such as #cloud-config or a script; `-` for standard input
    #[arg(long, value_name = "FILE", requires = "from", value_hint = ValueHint::FilePath)]
    user_data: Option<PathBuf>,
    /// File with a network configuration for cloud-init [default: DHCP on all NICs]
    #[arg(long, value_name = "FILE", requires = "from", value_hint = ValueHint::FilePath)]
    network_config: Option<PathBuf>,
    /// Host to start the VM on; without --from, use `vm start --host` [default: chosen by the pool]
    #[arg(long, requires = "from", conflicts_with = "no_start", value_parser = reference::name)]
    host: Option<String>,
    /// Create the VM without starting it
    #[arg(long, requires = "from")]
    no_start: bool,
}

/// Returns the failure for a file with invalid settings. It is a usage error, like an invalid argument.
fn bad_file(path: &Path, error: impl Display) -> Failure {
    Failure::new(Exit::Usage, "BAD_FILE", format!("file {}", path.display()), error.to_string())
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let read = input::open_once(path).and_then(|file| files::read_open(&file, files::TEXT_BYTES_MAX));
    read.map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            let most = ByteCount(seed::USER_DATA_BYTES_MAX as u64);
            bad_file(path, error).with_remedy(format!(
                "a VM takes at most {most} of user data: compress it with gzip, or use `#include`"
            ))
        }
        _ => Failure { exit: Exit::Failed, ..bad_file(path, error) },
    })
}

/// Parses the SSH keys in `text`, which is either a file name or a literal key.
///
/// # Errors
/// Fails if the file can't be read or contains anything but public keys.
fn ssh_keys(text: &str) -> Result<Vec<String>, Failure> {
    // Treat `text` as a literal SSH key if it contains a space and does not name an existing file.
    let is_key = text.trim().contains(' ') && !Path::new(text).exists();
    let refused = |object: String, error: seed::KeyError| {
        Failure::new(Exit::Usage, "BAD_SSH_KEY", object, error.to_string())
    };
    if is_key {
        return seed::ssh_keys(text.as_bytes()).map_err(|error| refused("--ssh-key".to_owned(), error));
    }
    let path = Path::new(text);
    seed::ssh_keys(&read(path)?).map_err(|error| refused(format!("file {}", path.display()), error))
}

/// Collects the SSH keys from all given files and literal keys.
///
/// # Errors
/// Fails if a file can't be read, a key is invalid, or the keys exceed a VM's size limit.
pub fn all_ssh_keys(given: &[String]) -> Result<Vec<String>, Failure> {
    let mut keys = Vec::new();
    for text in given {
        keys.extend(ssh_keys(text)?);
    }
    let too_many =
        |error: seed::KeyError| Failure::new(Exit::Usage, "BAD_SSH_KEY", "--ssh-key", error.to_string());
    seed::check_keys_size(&keys).map_err(too_many)?;
    Ok(keys)
}

/// Returns the saved keys with these names, as lines of authorized_keys.
async fn saved_ssh_keys(names: &[String], session: &Session) -> Result<Vec<String>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let keys = call!(session.client, SshKeyServiceClient, list, ListSshKeysRequest::default()).await?.keys;
    let find = |name: &String| {
        keys.iter().find(|key| key.name == *name).map(|key| key.key.clone()).ok_or_else(|| {
            Failure::new(
                Exit::NotFound,
                "SSH_KEY_NOT_FOUND",
                format!("SSH key {name}"),
                "you have no saved key of this name",
            )
            .with_remedy("poolctl ssh-key list")
            .suggesting(name, keys.iter().map(|key| key.name.as_str()))
        })
    };
    names.iter().map(find).collect()
}

/// Reads and validates a cloud-init network configuration file.
///
/// # Errors
/// The file can't be read, or cloud-init would not accept it.
pub fn network_config(path: &Path) -> Result<Vec<u8>, Failure> {
    seed::network_config(&read(path)?).map(String::into_bytes).map_err(|error| bad_file(path, error))
}

impl FromArguments {
    /// Builds the request that creates a VM from a template. Rejects cloud-init input that the guest would silently
    /// ignore.
    async fn request(
        self,
        base: CreateVmFromTemplateRequest,
        session: &Session,
    ) -> Result<CreateVmFromTemplateRequest, Failure> {
        let Self {
            from: _,
            disk_size,
            ssh_keys: given,
            saved_keys,
            password_file,
            replace_keys,
            user,
            user_data,
            network_config,
            host,
            no_start,
        } = self;
        let files = [&password_file, &user_data, &network_config].into_iter().flatten().map(PathBuf::as_path);
        if files.chain(given.iter().map(Path::new)).filter(|path| *path == Path::new(input::STANDARD)).count()
            > 1
        {
            return Err(Failure::new(Exit::Usage, "USAGE", "standard input", "several options read it")
                .with_remedy("give `-` to only one of them"));
        }
        let mut keys = all_ssh_keys(&given)?;
        let user_data = match user_data {
            Some(path) => seed::user_data(&read(&path)?).map_err(|error| bad_file(&path, error))?,
            None => Vec::new(),
        };
        if seed::has_network_section(&user_data) {
            warning(
                "warning: cloud-init ignores `network:` in user data; put that section into a file for --network-config",
            );
        }
        let network_config = network_config.as_deref().map(self::network_config).transpose()?;
        keys.extend(saved_ssh_keys(&saved_keys, session).await?);
        let password = match password_file {
            Some(path) => read_password_file(&path).await?,
            None => String::new(),
        };
        Ok(CreateVmFromTemplateRequest {
            meta: new_meta(),

            disk_size_bytes: disk_size.map_or(0, |size| sizes::whole("disk size", size)),
            no_start,
            user: user.unwrap_or_default(),
            ssh_keys: keys,
            user_data,
            network_config: network_config.unwrap_or_default(),
            replace_ssh_keys: replace_keys,
            password,
            host: host.unwrap_or_default(),
            ..base
        })
    }
}

/// Creates a VM from a template and prints how to log in. `base` has the settings that apply to any new VM.
///
/// # Errors
/// Fails if a file is invalid, the pool rejects the request, or provisioning fails.
pub async fn run(
    base: CreateVmFromTemplateRequest,
    arguments: FromArguments,
    session: &mut Session,
) -> Result<(), Failure> {
    let starts = !arguments.no_start;
    let request = arguments.request(base, session).await?;
    let mut vm = provision(request, session).await?;
    if starts && allows_login(&vm) {
        vm = with_address(vm, session).await;
    }
    let then = if starts { login(&vm) } else { format!("Start it with `poolctl vm start {}`", vm.name) };
    let sentence = format!("vm {} is {}. {then}", vm.name, state_and_host(&vm));
    session.output.changed(&vm, &sentence)
}

/// Sends a request for a VM from a template, and waits until it is carried out.
pub async fn provision(request: CreateVmFromTemplateRequest, session: &Session) -> Result<v1::Vm, Failure> {
    let (name, spec) = (request.name.clone(), request.spec.clone().unwrap_or_default());
    let macs: Vec<String> = spec.nics.iter().map(|nic| nic.mac.clone()).collect();
    let asked = request.template.clone();
    let task = call!(session.client, TemplateServiceClient, create_vm, request, within crate::client::PROVISION_LIMIT).await;
    let task = task.map_err(|failure| fetch_first(failure, &asked))?;
    wait::task(&session.client, TaskId(task.id), &format!("vm {name}"), &format!("creating {name}")).await?;
    let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: name }).await?;
    warn_of_macs(&vm, &macs);
    pc::warn_of_notes(&vm);
    if let Some(reason) = pc::why_q35(&spec, &vm) {
        warning(&reason);
    }
    Ok(vm)
}

/// Returns whether a login over the network may be possible: the VM has SSH keys, or user data that could set up a
/// login.
fn allows_login(vm: &v1::Vm) -> bool {
    let seed = vm.spec.as_ref().and_then(|spec| spec.seed.as_ref());
    seed.is_some_and(|seed| !seed.ssh_keys.is_empty() || seed.user_data_bytes > 0)
}

/// Waits up to `ADDRESS_TIMEOUT` for the guest to get an IP address from an external DHCP server.
async fn with_address(mut vm: v1::Vm, session: &Session) -> v1::Vm {
    let Some(first) = vm.nics.first() else { return vm };
    let what = format!(
        "{} is running; waiting up to {} s for its address from the DHCP server of network {}",
        vm.name,
        ADDRESS_TIMEOUT.as_secs(),
        first.network
    );
    let end = Instant::now() + ADDRESS_TIMEOUT;
    let mut spinner = None;
    let tell = || {
        // Without a terminal there is no spinner, so print the reason for the wait.
        if !std::io::stderr().is_terminal() {
            warning(&what);
        }
        Spinner::new(what.clone())
    };
    while !vm.nics.iter().any(|nic| address(nic).is_some()) && vm.state == "running" && Instant::now() < end {
        spinner.get_or_insert_with(tell);
        tokio::time::sleep(ADDRESS_INTERVAL).await;
        match call!(session.client, VmServiceClient, show, VmRef { r#ref: vm.name.clone() }).await {
            Ok(now) => vm = now,
            // The VM has already been created, so just stop waiting for its address if the lookup fails or `--timeout`
            // expires.
            Err(_) => break,
        }
    }
    vm
}

/// Returns instructions for logging in to a VM, including its IP address if known.
fn login(vm: &v1::Vm) -> String {
    let seed = vm.spec.as_ref().and_then(|spec| spec.seed.clone()).unwrap_or_default();
    let (console, default_user) = match vm.container {
        Some(_) => (format!("`poolctl container exec -it {}`", vm.name), "root"),
        None => (format!("`poolctl console serial {}`", vm.name), "USER"),
    };
    let user = if seed.user.is_empty() { default_user } else { &seed.user };
    let Some(first) = vm.nics.first() else {
        return format!("It has no network interface; log in with {console}");
    };
    match vm.nics.iter().find_map(address) {
        Some(ip) if allows_login(vm) => format!("Log in with: ssh {user}@{ip}"),
        Some(ip) => format!("Its address is {ip}; no SSH key was given, so log in with {console}"),
        None => format!(
            "It has no address from the DHCP server of network {} yet: `poolctl vm show {}` shows it when {} has one; then log in with: \
             ssh {user}@ADDRESS",
            first.network, vm.name, first.mac
        ),
    }
}

/// Changes the remedy of a "template not found" failure to point to the catalogue of operating systems. Keeps the
/// pool's own hint if that names similar templates or existing versions.
fn fetch_first(failure: Failure, template: &str) -> Failure {
    if failure.reason != "TEMPLATE_NOT_FOUND" {
        return failure;
    }
    match catalogue::Catalogue::shipped().find(template) {
        Some(_) => failure.with_remedy(format!("poolctl template import {template}")),
        None if !failure.remedy.contains("poolctl template list") => failure,
        None => failure.with_remedy("`poolctl template list` shows the templates, and `poolctl template catalogue` the systems to import"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_of_the_catalogue_that_is_no_template_yet_is_to_be_imported() {
        let failure = || {
            Failure::new(Exit::NotFound, "TEMPLATE_NOT_FOUND", "template", "there is none")
                .with_remedy("see `poolctl template list`")
        };
        assert_eq!(fetch_first(failure(), "debian-12").remedy, "poolctl template import debian-12");
        assert!(fetch_first(failure(), "debian-1").remedy.contains("template catalogue"));
        let near = failure().with_remedy("did you mean `golden`? Use the full name");
        assert_eq!(fetch_first(near.clone(), "gulden"), near);
    }

    #[test]
    fn the_last_line_says_how_to_log_in_or_how_to_find_out() {
        let nic = |ip: &str| v1::Nic {
            options: None,
            filter: None,
            network: "lan".into(),
            mac: "0a:01".into(),
            ip: ip.into(),
            guest_addresses: Vec::new(),
        };
        let told = |nics: Vec<v1::Nic>, keys: &[&str], user: &str| {
            let ssh_keys = keys.iter().map(ToString::to_string).collect();
            let seed = v1::VmSeed { user: user.into(), ssh_keys, ..v1::VmSeed::default() };
            let spec = v1::VmSpec { seed: Some(seed), ..v1::VmSpec::default() };
            login(&v1::Vm { name: "web".into(), nics, spec: Some(spec), ..v1::Vm::default() })
        };
        let address = "10.20.0.15";
        assert_eq!(told(vec![nic(address)], &["k"], "debian"), "Log in with: ssh debian@10.20.0.15");
        assert!(told(vec![nic(address)], &[], "debian").contains("no SSH key was given"));
        let named = v1::Nic { guest_addresses: vec!["192.168.7.20".into()], ..nic("") };
        assert_eq!(told(vec![named], &["k"], "ann"), "Log in with: ssh ann@192.168.7.20");
        assert!(told(vec![nic("")], &["k"], "").contains("when 0a:01 has one"));
        assert!(told(Vec::new(), &["k"], "").contains("`poolctl console serial web`"));
    }

    #[test]
    fn keys_that_are_too_many_together_are_refused() {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 me@here";
        assert_eq!(all_ssh_keys(&[key.to_owned()]).unwrap(), [key]);
        let many = vec![key.to_owned(); seed::KEYS_BYTES_MAX / key.len() + 1];
        assert_eq!(all_ssh_keys(&many).unwrap_err().reason, "BAD_SSH_KEY");
    }

    #[test]
    fn what_the_guest_would_pass_over_is_refused_with_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("id");
        std::fs::write(&path, "-----BEGIN OPENSSH PRIVATE KEY-----").unwrap();
        let refused = ssh_keys(path.to_str().unwrap()).unwrap_err();
        assert_eq!((refused.exit, refused.reason.as_str()), (Exit::Usage, "BAD_SSH_KEY"));
        assert!(refused.object.contains("id") && refused.cause.contains("private"), "{refused}");
        assert_eq!(ssh_keys("ssh-ed25519 cut").unwrap_err().object, "--ssh-key");
        let missing = ssh_keys("no/such/file").unwrap_err();
        assert_eq!((missing.exit, missing.reason.as_str()), (Exit::Failed, "BAD_FILE"));
    }
}

//! Recovers a pool from a backup on a new machine, e.g. when all hosts are gone.

use super::{
    RecoverArgs, check_losses, confirm, follow_instructions, mark_recovered, plan, refused, resolve,
};
use crate::commands::{Failure, admin_file::write_admin, chain, quoted, serve::lock};
use crate::join::{Purpose, local_problems, name_problem};
use pool_state::command::HostFacts;
use pool_state::state::Role;
use pool_state::{PoolState, Timing, features};
use poold_core::config::{HostConfig, TimingName};
use poold_core::consensus::recover::RecoverySource;
use poold_core::hardware::local_facts;
use poold_core::identity::{CertificateAuthority, IdentityDir, generate_key, write_private};
use proto::ByteCount;
use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;

/// Makes this machine the first host of the pool in the backup.
pub async fn run(args: &RecoverArgs, place: (&str, SocketAddr), backup: &[u8]) -> Result<(), Failure> {
    let (name, listen) = place;
    let failed = |error: &dyn std::error::Error| Failure::failed(chain(error));
    if let Some(problem) = name_problem("host name", name) {
        return Err(Failure::usage(problem));
    }
    let (data, local) = (args.data.as_path(), local_facts());
    let vm_memory = args.vm_memory.map(|memory| memory.bytes_of(local.memory_total_bytes));
    let vm_memory_bytes = vm_memory.unwrap_or(local.vm_memory_bytes);
    let problems = local_problems(data, listen, vm_memory_bytes, Purpose::RunsVms);
    if !problems.is_empty() {
        let problems = problems.join("\n  - ");
        return Err(Failure::blocked(format!("this machine can't be a host yet:\n  - {problems}")));
    }
    let found = RecoverySource::read_backup(backup, features::NEWEST).map_err(refused)?;
    let (key_pem, public_key) = generate_key().map_err(|error| failed(&error))?;
    let facts = HostFacts {
        name: name.to_owned(),
        address: listen.to_string(),
        public_key: public_key.clone(),
        cpu_vendor: local.cpu_vendor,
        vm_memory: ByteCount(vm_memory_bytes),
        feature_level: features::NEWEST,
    };
    let survivors = resolve(&found.state, &args.survivors)?;
    let planned = found.plan(&survivors, Some(&facts)).map_err(refused)?;
    eprint!("{}", plan::describe(&found, &planned));
    check_losses(args, &planned.losses.lost_volumes)?;
    confirm(args)?;

    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(data)
        .map_err(|error| Failure::failed(format!("{} can't be created: {error}", data.display())))?;
    let _lock = lock(data)?;
    let settings = planned.state.settings.clone();
    let ca = CertificateAuthority::load(&settings.ca_cert_pem, &settings.ca_key_pem);
    let ca = ca.map_err(|error| failed(&error))?;
    let leaf = ca.sign_host(planned.leader, &public_key).map_err(|error| failed(&error))?;
    let identity = IdentityDir::open(data).map_err(|error| failed(&error))?;
    let key = write_private(&data.join("identity/key.pem"), key_pem.as_bytes());
    key.map_err(|error| Failure::failed(format!("identity/key.pem can't be written: {error}")))?;
    let certificates = format!("{}\n{}", leaf.trim(), ca.cert_pem());
    identity.save_certificates(ca.cert_pem(), &certificates).map_err(|error| failed(&error))?;
    let has_admin = is_founder_free(&planned.state);
    if has_admin {
        write_admin(data, &ca, listen)?;
    }
    let timing = if settings.timing == Timing::fast() { TimingName::Fast } else { TimingName::Default };
    let config = HostConfig::new(settings.pool_id, (planned.leader, name), listen, vm_memory_bytes, timing);
    let leader = planned.leader;
    planned.execute(data, features::NEWEST, &mark_recovered).await.map_err(refused)?;
    // Save the host's configuration file last, since its presence marks the data directory as initialized.
    config.save(data).map_err(|error| failed(&error))?;
    eprintln!("The pool is recovered; host {name} is its first member.");
    if has_admin {
        eprintln!("Its administrator's configuration: {}", quoted(&data.join("admin.toml")));
    } else {
        eprintln!("Administrators keep their configuration; write {listen} into its `addresses`.");
    }
    eprintln!("{}Next:\n  poold serve --data {}", follow_instructions(leader, &survivors), quoted(data));
    Ok(())
}

/// Returns whether the pool would accept a new certificate for its initial `admin` user.
fn is_founder_free(state: &PoolState) -> bool {
    state.role_of("admin", &[0; 32]) == Some(Role::Admin)
}

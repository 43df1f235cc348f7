//! `poold init`: creates a new pool.

use super::{
    Failure,
    admin_file::write_admin,
    chain,
    join::{warn_unable, warn_volatile},
    quoted,
};
use crate::commands::cli::HostArgs;
use crate::join::{Purpose, local_problems, name_problem};
use pool_state::Command;
use pool_state::command::{HostFacts, InitPool, PoolCommand};
use pool_state::state::FIRST_HOST;
use poold_core::addresses::reachable_remedy;
use poold_core::config::{HostConfig, TimingName};
use poold_core::consensus::{Consensus, ProposeMeta, StartOptions};
use poold_core::hardware::local_facts;
use poold_core::identity::{CertificateAuthority, HostIdentity, IdentityDir, SharedIdentity};
use proto::ByteCount;
use rcgen::{KeyPair, PublicKeyData};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Runs `poold init`.
pub async fn run(args: HostArgs, name: String, timing: TimingName) -> Result<(), Failure> {
    let facts = local_facts();
    let vm_memory = args.vm_memory.map(|memory| memory.bytes_of(facts.memory_total_bytes));
    let vm_memory_bytes = vm_memory.unwrap_or(facts.vm_memory_bytes);
    check(&args, &name, vm_memory_bytes)?;
    let data = args.data.as_path();
    let identity_dir = IdentityDir::open(data).map_err(|error| Failure::failed(chain(&error)))?;
    let key_pem = identity_dir.key_pem().map_err(|error| Failure::failed(chain(&error)))?;
    let failed = |error: &dyn std::error::Error| Failure::failed(chain(error));
    let key = KeyPair::from_pem(&key_pem).map_err(|error| failed(&error))?;
    let public_key = key.subject_public_key_info();
    let ca = CertificateAuthority::create(&name).map_err(|error| failed(&error))?;
    let leaf = ca.sign_host(FIRST_HOST, &public_key).map_err(|error| failed(&error))?;
    // Include the CA in the chain, so that a joining host can compare it with its token.
    let cert_pem = format!("{}\n{}", leaf.trim(), ca.cert_pem());
    identity_dir.save_certificates(ca.cert_pem(), &cert_pem).map_err(|error| failed(&error))?;
    let identity = HostIdentity { ca_pem: ca.cert_pem().to_owned(), cert_pem, key_pem };
    let (pool_id, host) = (uuid::Uuid::new_v4().to_string(), (FIRST_HOST, args.host_name.as_str()));
    let config = HostConfig {
        feature_level_max: args.feature_level,
        ..HostConfig::new(pool_id, host, args.listen, vm_memory_bytes, timing)
    };
    let command = Command::Pool(PoolCommand::InitPool(Box::new(InitPool {
        pool_id: config.pool_id.clone(),
        name: name.clone(),
        timing: timing.timing(),
        ca_cert_pem: ca.cert_pem().to_owned(),
        ca_key_pem: ca.key_pem().to_owned(),
        feature_level: config.feature_level(),
        first_host: HostFacts {
            name: args.host_name.clone(),
            address: args.listen.to_string(),
            public_key,
            cpu_vendor: facts.cpu_vendor,
            vm_memory: ByteCount(config.vm_memory_bytes),
            feature_level: config.feature_level(),
        },
    })));
    bootstrap(data, identity, &config, command).await?;
    write_admin(data, &ca, args.listen)?;
    // Save the configuration file last, because `poold serve` and `poold init` take its presence to mean that the data
    // directory is initialized.
    config.save(data).map_err(|error| failed(&error))?;
    print_next(&name, &args);
    Ok(())
}

/// Checks everything that `serve` would refuse before anything is written, then creates the data directory.
fn check(args: &HostArgs, name: &str, vm_memory_bytes: u64) -> Result<(), Failure> {
    for (what, name) in [("pool name", name), ("host name", args.host_name.as_str())] {
        if let Some(problem) = name_problem(what, name) {
            return Err(Failure::usage(problem));
        }
    }
    let exists = HostConfig::load(&args.data).map_err(|error| Failure::of_config(&error))?;
    if let Some(config) = exists {
        let (data, host) = (quoted(&args.data), config.host_name);
        return Err(Failure::blocked(format!(
            "{data} already belongs to host {host} of a pool; run `poold serve --data {data}` or choose an empty directory"
        )));
    }
    let problems = local_problems(&args.data, args.listen, vm_memory_bytes, Purpose::RunsVms);
    if !problems.is_empty() {
        return Err(Failure::blocked(format!(
            "this host can't create a pool yet:\n  - {}",
            problems.join("\n  - ")
        )));
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&args.data);
    created.map_err(|error| Failure::failed(format!("{} can't be created: {error}", args.data.display())))
}

/// Runs a single-member Raft until the pool's first entry is applied.
async fn bootstrap(
    data: &Path,
    identity: HostIdentity,
    config: &HostConfig,
    command: Command,
) -> Result<(), Failure> {
    let failed = |error: &dyn std::error::Error| Failure::failed(chain(error));
    let (pool_id, host) = (config.pool_id.as_str(), config.host());
    Consensus::create_stores(data, pool_id, host).await.map_err(|error| failed(&error))?;
    let options = StartOptions {
        data_dir: data,
        pool_id,
        host,
        timing: config.timing.timing(),
        feature_level: config.feature_level(),
        is_witness: false,
        identity: SharedIdentity::new(identity),
    };
    let consensus = Consensus::start(options).await.map_err(|error| failed(&error))?;
    consensus.bootstrap(&config.listen.to_string()).await.map_err(|error| failed(&error))?;
    let meta = ProposeMeta { request_id: None, principal: "user-admin".to_owned() };
    let founded = consensus.propose(command, meta).await;
    consensus.shutdown().await;
    founded.map(drop).map_err(|error| failed(&error))
}

fn print_next(name: &str, args: &HostArgs) {
    eprintln!("Pool {name} is created; host {} is its first member.", args.host_name);
    warn_volatile(&args.data);
    warn_unable();
    if args.listen.ip().is_loopback() {
        eprintln!(
            "Only hosts on this machine can join it at {}. Before other machines join, set an address that they can reach \
             ({}) as `listen` in poold.toml and in `addresses` of admin.toml, both in {}.",
            args.listen.ip(),
            reachable_remedy(),
            quoted(&args.data)
        );
    }
    eprintln!("Next:");
    eprintln!("  poold serve --data {}", quoted(&args.data));
    let config = quoted(&args.data.join("admin.toml"));
    eprintln!("  poolctl --config {config} host check {}", args.host_name);
    eprintln!("  poolctl --config {config} host token create");
    eprintln!("Then run `poold join` with that token on the next host.");
    eprintln!("The web console is at https://{}. To log in as admin, first set a password:", args.listen);
    eprintln!("  poolctl --config {config} user password");
}

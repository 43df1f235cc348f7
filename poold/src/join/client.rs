//! The client side of a join: finds and authenticates the pool, runs the preflight, redeems the token and saves the
//! result.
//!
//! Nothing is written, and the token is not used, until the preflight has passed. An interrupted join can be repeated:
//! the key is saved first, and the token stays valid for that key.

use super::connect::connect;
use super::error::JoinError;
use super::local::{Purpose, local_problems};
use super::reach::{self, ProbeResponder};
use pool_state::features;
use pool_state::limits::VM_MEMORY_BYTES_MIN;
use poold_core::addresses::{loopback_problem, reachable_remedy};
use poold_core::clock::unix_ms;
use poold_core::config::{HostConfig, TimingName};
use poold_core::consensus::Consensus;
use poold_core::hardware::local_facts;
use poold_core::identity::token::JoinToken;
use poold_core::identity::{IdentityDir, IdentityError, generate_key, write_private};
use proto::HostId;
use proto::v1::host_service_client::HostServiceClient;
use proto::v1::{HostStats, JoinRequest, JoinResponse, ListHostsRequest};
use rcgen::{KeyPair, PublicKeyData};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Identity};
use tonic::{Code, Status};

/// How long to keep retrying while the pool has no leader or one of its daemons is starting; enough for several
/// elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// Delay between retries of a join request.
const RETRY: Duration = Duration::from_millis(250);

/// Delay between retries of the connectivity check, in which every host of the pool probes this one.
const PROBE_RETRY: Duration = Duration::from_secs(1);

/// Size and timeout of the echo request that tests the path MTU. The request fills whole packets at any usual MTU, and
/// its timeout is shorter than that of a normal call.
const ECHO_BYTES: usize = 20 << 10;
const ECHO_TIMEOUT: Duration = Duration::from_secs(8);

/// The options of `poold join`.
pub struct JoinOptions {
    /// Data directory of the new host.
    pub data_dir: PathBuf,
    /// Name of the new host.
    pub host_name: String,
    /// Address on which the new host listens.
    pub listen: SocketAddr,
    /// Bytes of the host's memory that VMs may use, or `None` for the default share.
    pub vm_memory_bytes: Option<u64>,
    /// The highest feature level that the host supports, or `None` for the newest of this release.
    pub feature_level_max: Option<u32>,
    /// Whether the host joins as a witness, which only votes.
    pub witness: bool,
    /// The join token as entered.
    pub token: String,
}

/// The result of a successful join.
#[derive(Debug, PartialEq, Eq)]
pub enum Joined {
    /// The host was not a member of the pool before this join.
    Now,
    /// The host was already a member of the pool before this join.
    Before,
}

/// Joins the pool. Idempotent: succeeds if this host has already joined.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(options: JoinOptions) -> Result<(HostConfig, Joined), JoinError> {
    let token = JoinToken::decode(&options.token)?;
    if let Some(config) = HostConfig::load(&options.data_dir)? {
        if config.pool_id == token.pool_id && config.host_name == options.host_name {
            check_not_removed(&config, &options, &token).await?;
            return Ok((config, Joined::Before));
        }
        let (host, pool) = (config.host_name, config.pool_id);
        return Err(JoinError::OtherPool { data_dir: options.data_dir, host, pool });
    }
    let key_pem = own_key(&options.data_dir)?;
    let key = KeyPair::from_pem(&key_pem).map_err(|error| JoinError::Key { cause: error.to_string() })?;
    let mut request = request(&options, &token, key.subject_public_key_info());
    let stand_in = ProbeResponder::at(options.listen).await;
    request.answers = stand_in.is_some();
    let save = || save_key(&options.data_dir, &key_pem);
    let answer = with_retries(RETRY_TIMEOUT, async || redeem(&token, &request, &save).await).await?;
    drop(stand_in);
    let identity = IdentityDir::open(&options.data_dir)?;
    identity.save_certificates(&answer.ca_pem, &answer.certificate_pem)?;
    let config = config(&options, &answer, request.vm_memory_bytes);
    // Create fresh Raft stores, so that the log of an interrupted `init` or join is not reused.
    Consensus::create_stores(&options.data_dir, &config.pool_id, config.host())
        .await
        .map_err(|source| JoinError::Stores { data_dir: options.data_dir.clone(), source })?;
    // Save the configuration last, since its presence tells `serve` that the join is complete.
    config.save(&options.data_dir)?;
    Ok((config, Joined::Now))
}

/// Returns the hosts whose names differ from the new host's only in case, and so are easily confused. Empty if the pool
/// can't be reached.
pub async fn namesakes(data_dir: &Path, config: &HostConfig, token: &str) -> Vec<String> {
    let identity = IdentityDir::open(data_dir).and_then(|folder| folder.load());
    let (Ok(token), Ok(identity)) = (JoinToken::decode(token), identity) else { return Vec::new() };
    let identity = Identity::from_pem(identity.cert_pem, identity.key_pem);
    let Ok(mut client) = connect(&token, Some(identity)).await else { return Vec::new() };
    let hosts = client.list(ListHostsRequest::default()).await.map(|answer| answer.into_inner().hosts);
    let names = hosts.unwrap_or_default().into_iter().map(|host| host.name);
    let own = &config.host_name;
    names.filter(|name| name != own && name.eq_ignore_ascii_case(own)).collect()
}

/// Path of a host's private key within its data directory.
const KEY_FILE: &str = "identity/key.pem";

/// Returns the host's private key: the one saved by an interrupted join, or else a new one that is not saved yet.
fn own_key(data_dir: &Path) -> Result<String, JoinError> {
    let path = data_dir.join(KEY_FILE);
    if path.exists() {
        return Ok(IdentityDir::open(data_dir)?.key_pem()?);
    }
    let made = generate_key().map_err(|error| JoinError::Key { cause: error.to_string() })?;
    Ok(made.0)
}

fn save_key(data_dir: &Path, key_pem: &str) -> Result<(), JoinError> {
    IdentityDir::open(data_dir)?;
    let path = data_dir.join(KEY_FILE);
    let written = write_private(&path, key_pem.as_bytes());
    Ok(written.map_err(|source| IdentityError { path, source })?)
}

/// Fails if the pool says that this directory's host was removed. Succeeds if the pool can't be reached.
async fn check_not_removed(
    config: &HostConfig,
    options: &JoinOptions,
    token: &JoinToken,
) -> Result<(), JoinError> {
    let identity = IdentityDir::open(&options.data_dir)?.load()?;
    let identity = Identity::from_pem(identity.cert_pem, identity.key_pem);
    let Ok(mut client) = connect(token, Some(identity)).await else { return Ok(()) };
    match client.list(ListHostsRequest::default()).await {
        Err(status) if status.code() == Code::PermissionDenied => {
            let (data_dir, host) = (options.data_dir.clone(), config.host());
            Err(JoinError::WasRemoved { data_dir, host })
        }
        _ => Ok(()),
    }
}

/// Retries `attempt` for up to `patience` while the pool has no leader or one of its daemons is not listening yet.
async fn with_retries<T>(
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, JoinError>,
) -> Result<T, JoinError> {
    let start = Instant::now();
    loop {
        let (error, pause) = match attempt().await {
            Err(error @ JoinError::Refused { code: Code::Unavailable | Code::DeadlineExceeded, .. }) => {
                (error, RETRY)
            }
            Err(error @ JoinError::Problems { may_pass: true, .. }) => (error, PROBE_RETRY),
            result => return result,
        };
        if start.elapsed() + pause >= patience {
            return Err(error);
        }
        tokio::time::sleep(pause).await;
    }
}

async fn redeem(
    token: &JoinToken,
    request: &JoinRequest,
    save: impl Fn() -> Result<(), JoinError>,
) -> Result<JoinResponse, JoinError> {
    let mut client = match connect(token, None).await {
        Err(error @ JoinError::Unreachable { .. }) => return Err(explain_unreachable(token, error).await),
        connected => connected?,
    };
    let request = request.clone();
    let preflight = client.preflight_join(request.clone()).await.map_err(refused)?.into_inner();
    let (mut problems, token_refused) = (preflight.problems, preflight.token_refused);
    if problems.is_empty() {
        let mut admits = async |feature_level| -> Result<bool, JoinError> {
            let probe = JoinRequest { feature_level, answers: false, ..request.clone() };
            Ok(client.preflight_join(probe).await.map_err(refused)?.into_inner().problems.is_empty())
        };
        // A pool that would admit a host of an older level is itself below the oldest level of this version. The
        // exception is a repeated join, which is admitted at any level.
        if admits(features::OLDEST - 1).await? && !admits(0).await? {
            problems.push(format!(
                "the pool is below feature level {}: upgrade its hosts first",
                features::OLDEST
            ));
        }
    }
    let obstacles = reach::obstacles(&preflight.peers, request.witness).await;
    let may_pass = problems.is_empty() && obstacles.iter().all(|obstacle| obstacle.may_pass);
    problems.extend(obstacles.into_iter().map(|obstacle| obstacle.sentence));
    if !problems.is_empty() {
        return Err(JoinError::Problems { problems, token_refused, may_pass });
    }
    check_large_messages(&mut client, &request).await?;
    save()?;
    Ok(client.join(request).await.map_err(refused)?.into_inner())
}

/// Checks whether the pool seems unreachable because of a very small path MTU, which already breaks the TLS handshake.
async fn explain_unreachable(token: &JoinToken, error: JoinError) -> JoinError {
    let stalls = token.addresses.iter().map(|address| reach::stall(address, "the pool"));
    let problems: Vec<String> = futures::future::join_all(stalls).await.into_iter().flatten().collect();
    if problems.is_empty() {
        error
    } else {
        JoinError::Problems { problems, token_refused: false, may_pass: false }
    }
}

/// Checks that the connection can carry a response as large as the join response. Losing that response would leave the
/// pool with a member that has no certificate. The check pads `local_problems`, which every release echoes in its
/// preflight response; a path MTU probe won't do, because older releases lack it and UDP may be blocked for a witness.
async fn check_large_messages(
    client: &mut HostServiceClient<Channel>,
    request: &JoinRequest,
) -> Result<(), JoinError> {
    let padded = JoinRequest { local_problems: vec![" ".repeat(ECHO_BYTES)], ..request.clone() };
    if let Ok(answer) = tokio::time::timeout(ECHO_TIMEOUT, client.preflight_join(padded)).await {
        return answer.map(drop).map_err(refused);
    }
    let problem = "the pool answers small messages but no large one, so the path probably loses large packets: set the same MTU on both \
                   hosts and on every NIC, bridge and switch port between them";
    Err(JoinError::Problems { problems: vec![problem.to_owned()], token_refused: false, may_pass: false })
}

fn request(options: &JoinOptions, token: &JoinToken, public_key: Vec<u8>) -> JoinRequest {
    let facts = local_facts();
    // A witness runs no VMs, so it offers only the minimum allowed amount of VM memory.
    let vm_memory_bytes = match options.witness {
        true => VM_MEMORY_BYTES_MIN,
        false => options.vm_memory_bytes.unwrap_or(facts.vm_memory_bytes),
    };
    let purpose = if options.witness { Purpose::Votes } else { Purpose::RunsVms };
    let mut local_problems = local_problems(&options.data_dir, options.listen, vm_memory_bytes, purpose);
    let lonely = loopback_problem(options.listen, token.addresses.iter().map(String::as_str));
    local_problems.extend(lonely.map(|problem| format!("{problem}: {}, for --listen", reachable_remedy())));
    JoinRequest {
        secret: token.secret_hex(),
        pool_id: token.pool_id.clone(),
        host_name: options.host_name.clone(),
        address: options.listen.to_string(),
        public_key,
        feature_level: options.feature_level_max.unwrap_or(features::NEWEST),
        clock_ms: unix_ms(),
        kvm: std::path::Path::new("/dev/kvm").exists(),
        // A witness needs no CPU vendor, since no VM migrates to it.
        cpu_vendor: if options.witness { String::new() } else { facts.cpu_vendor },
        capacity: Some(HostStats { memory_total_bytes: facts.memory_total_bytes, ..HostStats::default() }),
        local_problems,
        vm_memory_bytes,
        answers: false,
        witness: options.witness,
    }
}

fn config(options: &JoinOptions, answer: &JoinResponse, vm_memory_bytes: u64) -> HostConfig {
    let timing = if answer.timing_profile == "fast" { TimingName::Fast } else { TimingName::Default };
    let host = (HostId(answer.host_id), options.host_name.as_str());
    HostConfig {
        feature_level_max: options.feature_level_max,
        witness: options.witness,
        ..HostConfig::new(answer.pool_id.clone(), host, options.listen, vm_memory_bytes, timing)
    }
}

pub(super) fn refused(status: Status) -> JoinError {
    let message = status.message().to_owned();
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => JoinError::Denied { message },
        code => JoinError::Refused { code, message },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a join whose first `times` attempts fail. Returns the number of attempts and whether it succeeded.
    async fn attempts(may_pass: bool, times: u32, patience: Duration) -> (u32, bool) {
        let mut made = 0;
        let joined = with_retries(patience, async || {
            made += 1;
            let problems = vec!["nothing answers".to_owned()];
            if made > times {
                Ok(())
            } else {
                Err(JoinError::Problems { problems, token_refused: false, may_pass })
            }
        });
        let is_joined = joined.await.is_ok();
        (made, is_joined)
    }

    #[tokio::test]
    async fn a_join_waits_for_a_daemon_that_starts_and_for_nothing_else() {
        assert_eq!(attempts(true, 1, RETRY_TIMEOUT).await, (2, true));
        assert_eq!(attempts(false, 1, RETRY_TIMEOUT).await, (1, false));
        assert_eq!(attempts(true, u32::MAX, PROBE_RETRY).await, (1, false), "it ends");
    }
}

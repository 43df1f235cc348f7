//! The client side of a join: find the pool, recognise it, preflight, redeem the token, save what it gives.
//!
//! Nothing is written and nothing used before the pool has found no problem. Interrupted after that it can be run again: the key is
//! saved first, and the token stays good for that key.

use super::connect::connect;
use super::error::JoinError;
use super::local::{Purpose, local_problems};
use super::reach::{self, StandIn};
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

/// How long a pool without a leader is asked again, and a host whose daemon may just be starting: some elections fit in.
const PATIENCE: Duration = Duration::from_secs(15);

/// Pause before it is asked again.
const RETRY: Duration = Duration::from_millis(250);

/// The same where each attempt makes all hosts of the pool try the way here.
const RETRY_WAYS: Duration = Duration::from_secs(1);

/// Size of a message that needs full packets at any usual MTU, and the wait for its echo: less than the limit of a call.
const ECHO_BYTES: usize = 20 << 10;
const ECHO_TIMEOUT: Duration = Duration::from_secs(8);

/// What the operator asked for.
pub struct JoinOptions {
    /// Data folder of the new host.
    pub data_dir: PathBuf,
    /// Its name.
    pub host_name: String,
    /// Its address.
    pub listen: SocketAddr,
    /// Memory for VMs in bytes; none: the default share.
    pub vm_memory_bytes: Option<u64>,
    /// The highest feature level that it takes part in; none: the newest that this version knows.
    pub feature_level_max: Option<u32>,
    /// Whether it is only to vote.
    pub witness: bool,
    /// The pasted token.
    pub token: String,
}

/// How a join ended well.
#[derive(Debug, PartialEq, Eq)]
pub enum Joined {
    /// It joined now.
    Now,
    /// It had joined before.
    Before,
}

/// Joins, or finds that it already has.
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
    let stand_in = StandIn::at(options.listen).await;
    request.answers = stand_in.is_some();
    let save = || save_key(&options.data_dir, &key_pem);
    let answer = patiently(PATIENCE, async || redeem(&token, &request, &save).await).await?;
    drop(stand_in);
    let identity = IdentityDir::open(&options.data_dir)?;
    identity.save_certificates(&answer.ca_pem, &answer.certificate_pem)?;
    let config = config(&options, &answer, request.vm_memory_bytes);
    // A log of an interrupted `init` or join must not be taken for this host's.
    Consensus::create_stores(&options.data_dir, &config.pool_id, config.host())
        .await
        .map_err(|source| JoinError::Stores { data_dir: options.data_dir.clone(), source })?;
    // Last, since it is what `serve` looks for.
    config.save(&options.data_dir)?;
    Ok((config, Joined::Now))
}

/// Hosts whose names differ from that of this new one only in case: the next command hits whichever is typed. A pool that can't be asked
/// names none.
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

/// File of a host's key in its data folder.
const KEY_FILE: &str = "identity/key.pem";

/// The key of an interrupted join, or a new one that is saved nowhere yet.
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

/// Fails if the pool says that the host of this folder was removed; a pool that can't be asked says nothing.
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

/// Joins, again while the pool has no leader or one of its daemons does not listen: that passes, or the operator learns that it doesn't.
async fn patiently<T>(
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, JoinError>,
) -> Result<T, JoinError> {
    let start = Instant::now();
    loop {
        let (error, pause) = match attempt().await {
            Err(error @ JoinError::Refused { code: Code::Unavailable | Code::DeadlineExceeded, .. }) => {
                (error, RETRY)
            }
            Err(error @ JoinError::Problems { may_pass: true, .. }) => (error, RETRY_WAYS),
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
    let preflight = client.preflight_join(request.clone()).await.map_err(refused)?.into_inner();
    let (mut problems, token_refused) = (preflight.problems, preflight.token_refused);
    let obstacles = reach::obstacles(&preflight.peers, request.witness).await;
    let may_pass = problems.is_empty() && obstacles.iter().all(|obstacle| obstacle.may_pass);
    problems.extend(obstacles.into_iter().map(|obstacle| obstacle.sentence));
    if !problems.is_empty() {
        return Err(JoinError::Problems { problems, token_refused, may_pass });
    }
    check_large_messages(&mut client, request).await?;
    save()?;
    Ok(client.join(request.clone()).await.map_err(refused)?.into_inner())
}

/// A path with a very small MTU already loses the TLS handshake.
async fn explain_unreachable(token: &JoinToken, error: JoinError) -> JoinError {
    let stalls = token.addresses.iter().map(|address| reach::stall(address, "the pool"));
    let problems: Vec<String> = futures::future::join_all(stalls).await.into_iter().flatten().collect();
    if problems.is_empty() {
        error
    } else {
        JoinError::Problems { problems, token_refused: false, may_pass: false }
    }
}

/// Checks that this connection carries a large answer, such as that of the join itself; if that one were lost, the pool would keep a host
/// that has no certificate. Hosts of older releases don't measure their path here, and UDP may be closed to a witness. But every release
/// returns the local problems in the answer of a preflight.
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
    // Never used by a VM there, and the least that a host can have.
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
        // No VM moves there, so nobody compares it.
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

    /// What an attempt meets that finds this, the given number of times.
    async fn attempts(may_pass: bool, times: u32, patience: Duration) -> (u32, bool) {
        let mut made = 0;
        let joined = patiently(patience, async || {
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
        assert_eq!(attempts(true, 1, PATIENCE).await, (2, true));
        assert_eq!(attempts(false, 1, PATIENCE).await, (1, false));
        assert_eq!(attempts(true, u32::MAX, RETRY_WAYS).await, (1, false), "it ends");
    }
}

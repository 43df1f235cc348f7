//! The gRPC service `HostService`: join tokens, joining, listing, cordon, drain and removal of hosts.

use crate::agent::Agents;
use crate::rpc::freshness::{QuorumWatch, watched};
use crate::token_secret;
use crate::views::host::{HostViews, add_metrics};
use crate::{placement::plans, reachability, rpc::pagination, views};
use pool_state::command::{Govern, HostCommand, HostFacts, JoinHost, PoolCommand, RemoveMode};
use pool_state::state::{Copies, HostMaintenance, HostState, Token};
use pool_state::{Command, Outcome, PoolState, Rejection, RejectionClass, Timing, features};
use poold_core::addresses::loopback_problem;
use poold_core::auth::{Principal, require_user};
use poold_core::clock::pool_ms;
use poold_core::consensus::Consensus;
use poold_core::identity::token::{JoinToken, from_hex};
use poold_core::identity::{CertificateAuthority, fingerprint_of_pem, is_public_key, presented_chain};
use poold_core::scope;
use poold_core::status;
use poold_core::status::detailed;
use poold_host::lease::LeaderHandle;
use proto::v1::{self, host_service_server::HostService};
use proto::{ByteCount, HostId, TokenId};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_stream::{StreamExt, wrappers::WatchStream};
use tonic::{Code, Request, Response, Status};

/// Default lifetime of a join token, long enough to walk over to the new machine.
const TOKEN_TTL_SECONDS_DEFAULT: u64 = 3 * 3600;

/// Maximum clock skew of a joining host. Events and token expiry times are stamped by the proposing host's clock.
const CLOCK_SKEW_MS_MAX: u64 = 30_000;

/// Maximum number of host addresses in a join token, enough to tolerate the loss of any voter.
const TOKEN_ADDRESSES_MAX: usize = 8;

/// gRPC service `HostService`.
#[derive(Clone)]
pub struct HostApi {
    consensus: Consensus,
    views: HostViews,
    /// Client for the hosts' agents; `None` on a host that runs no VMs, as in some tests.
    agents: Option<Agents>,
}

impl HostApi {
    /// Creates the gRPC service for hosts. While this host is leader, `leader` provides the age of each host's lease.
    #[must_use]
    pub fn new(consensus: Consensus, leader: LeaderHandle, agents: Option<Agents>) -> Self {
        Self { views: HostViews::new(consensus.clone(), leader), consensus, agents }
    }

    async fn read(&self) -> Result<Arc<PoolState>, Status> {
        self.consensus.read_linearizable().await.map_err(Status::from)
    }

    async fn change(
        &self,
        principal: &Principal,
        meta: Option<&v1::RequestMeta>,
        command: Command,
    ) -> Result<Outcome, Status> {
        let meta = crate::propose_meta(principal, meta);
        let (_, outcome) = self.consensus.propose(command, meta).await?;
        Ok(outcome)
    }

    /// Proposes a change to one host. Returns the outcome, the host's ID and a state in which the change is applied.
    async fn change_host(
        &self,
        request: Request<v1::HostChangeRequest>,
        command: impl FnOnce(HostId) -> Command,
    ) -> Result<(Outcome, HostId, Arc<PoolState>), Status> {
        let principal = require_user(&request)?;
        let v1::HostChangeRequest { meta, host, .. } = request.into_inner();
        let state = self.read().await?;
        let host = views::found(state.resolve_host(&host))?.id;
        let changed = crate::change(&self.consensus, &principal, meta.as_ref(), command(host));
        let (outcome, state) = changed.await?;
        Ok((outcome, host, state))
    }

    async fn change_maintenance(
        &self,
        request: Request<v1::HostChangeRequest>,
        command: impl FnOnce(HostId) -> Command,
    ) -> Result<Response<v1::Host>, Status> {
        let (_, host, state) = self.change_host(request, command).await?;
        Ok(Response::new(self.views.one(&state, views::found(state.host(host))?)))
    }

    async fn begin_host_task(
        &self,
        request: Request<v1::HostChangeRequest>,
        command: impl FnOnce(HostId) -> Command,
    ) -> Result<Response<v1::Task>, Status> {
        let (outcome, _, state) = self.change_host(request, command).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    /// Creates a join or rekey token. Idempotent: a retried request gets the same token.
    async fn make_token(
        &self,
        principal: &Principal,
        meta: Option<v1::RequestMeta>,
        ttl_seconds: u64,
        command: impl FnOnce(&PoolState, [u8; 32], u64) -> Result<Command, Status>,
    ) -> Result<v1::JoinToken, Status> {
        let request_id = meta.map(|meta| meta.request_id).filter(|id| !id.is_empty());
        let request_id = request_id.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        let seconds = if ttl_seconds == 0 { TOKEN_TTL_SECONDS_DEFAULT } else { ttl_seconds };
        let state = self.read().await?;
        let secret = token_secret::derive(token_secret::JOIN, &state, &request_id);
        let command = command(&state, *blake3::hash(&secret).as_bytes(), seconds.saturating_mul(1000))?;
        let meta = v1::RequestMeta { request_id };
        let outcome = self.change(principal, Some(&meta), command).await?;
        let Outcome::Token(id) = outcome else { return Err(Status::internal("failed to create the token")) };
        let state = self.read().await?;
        let token = state.tokens.get(&id).ok_or_else(|| Status::internal("the token no longer exists"))?;
        let text = JoinToken {
            addresses: token_addresses(&state),
            ca_fingerprint: fingerprint_of_pem(&state.settings.ca_cert_pem).unwrap_or_default(),
            pool_id: state.settings.pool_id.clone(),
            secret,
        };
        Ok(v1::JoinToken { token: text.encode(), ..token_view(token) })
    }

    /// Converts a join request to its Raft command. Fails if the request is malformed.
    fn join_command(request: &v1::JoinRequest) -> Result<JoinHost, Status> {
        let invalid = |what: &str| Status::invalid_argument(format!("join request: {what}"));
        let secret = from_hex(&request.secret).ok_or_else(|| invalid("the secret is not hexadecimal"))?;
        Ok(JoinHost {
            secret_hash: *blake3::hash(&secret).as_bytes(),
            facts: HostFacts {
                name: request.host_name.clone(),
                address: request.address.clone(),
                public_key: request.public_key.clone(),
                cpu_vendor: request.cpu_vendor.clone(),
                vm_memory: ByteCount(request.vm_memory_bytes),
                feature_level: request.feature_level,
            },
        })
    }
}

/// Queries each host that is up for its own metrics, and adds them to its entry in `hosts`.
async fn add_own_reports(agents: Option<&Agents>, hosts: &mut [v1::Host]) {
    let Some(agents) = agents else { return };
    let down = [HostState::Joining, HostState::Lost, HostState::Removed].map(HostState::as_str);
    let up: Vec<HostId> = hosts
        .iter()
        .filter(|host| !down.contains(&host.state.as_str()))
        .map(|host| HostId(host.id))
        .collect();
    let figures = agents.metrics_of(up).await;
    hosts.iter_mut().for_each(|host| add_metrics(host, &figures));
}

/// Runs the preflight checks of a join. Returns all problems, and whether the token itself was refused.
fn problems(state: &PoolState, request: &v1::JoinRequest, join: &JoinHost) -> v1::PreflightResponse {
    let mut problems = request.local_problems.clone();
    let mut token_refused = false;
    if request.pool_id != state.settings.pool_id {
        problems.push(
            "the token was created for another pool; create one here with `poolctl host token create`".into(),
        );
        token_refused = true;
    }
    let now_ms = pool_ms();
    for rejection in state.join_problems(now_ms, join) {
        token_refused |= rejection.class() == RejectionClass::Denied;
        problems.push(format!("{rejection}: {}", rejection.remedy()));
    }
    let skew_ms = now_ms.abs_diff(request.clock_ms);
    if skew_ms > CLOCK_SKEW_MS_MAX {
        problems.push(format!(
            "its clock differs by {} s from the pool's: synchronise it with NTP",
            skew_ms / 1000
        ));
    }
    // Check only for a feature level that is too high; `join_problems` already reports one that is too low.
    let level = state.settings.feature_level;
    if request.feature_level > features::NEWEST + 1 {
        problems.push(format!(
            "its poold has feature level {}, the pool {level}: upgrade the pool's hosts first, one version at a time",
            request.feature_level
        ));
    }
    let mut vendors =
        state.members().map(|host| host.cpu_vendor.as_str()).filter(|vendor| !vendor.is_empty());
    if let Some(vendor) = vendors.next()
        && !request.witness
        && vendor != request.cpu_vendor
        && !vendors.any(|vendor| vendor == request.cpu_vendor)
    {
        let own = &request.cpu_vendor;
        problems.push(format!(
            "its CPU vendor is `{own}`, but the pool's is `{vendor}`: VMs could not migrate between them"
        ));
    }
    match request.address.parse::<SocketAddr>() {
        Err(_) => problems.push(format!("`{}` is not an address of the form IP:PORT", request.address)),
        Ok(address) => {
            let lonely = loopback_problem(address, state.members().map(|host| host.address.as_str()));
            let is_new = |problem: &String| problems.iter().all(|other| !other.starts_with(problem.as_str()));
            let lonely = lonely.filter(is_new);
            problems.extend(lonely.map(|problem| format!("{problem}: give another --listen address")));
        }
    }
    if !is_public_key(&request.public_key) {
        problems.push("its key can't be certified: remove identity/key.pem in its data directory".into());
    }
    v1::PreflightResponse { problems, token_refused, peers: Vec::new() }
}

/// Refuses to drain a host if some of its VMs could not leave it, so that the drain doesn't wait for them. Skips the
/// check if the drain has already begun.
fn check_drain(state: &PoolState, host: &str, meta: Option<&v1::RequestMeta>) -> Result<(), Status> {
    // Don't fail for an unknown host here; the caller resolves the name again and reports that error.
    let Ok(host) = state.resolve_host(host) else { return Ok(()) };
    let has_begun =
        matches!(host.duty, HostMaintenance::Draining { .. }) || views::answered(state, meta).is_some();
    if has_begun { Ok(()) } else { views::found(state.check_drainable(host.id)) }
}

/// Returns the host that an earlier attempt of this request removed. The host's name no longer resolves on a retry.
fn removed_before(state: &PoolState, meta: Option<&v1::RequestMeta>) -> Option<HostId> {
    match state.requests.get(&meta?.request_id)?.outcome {
        Outcome::Host(host) => Some(host),
        _ => None,
    }
}

/// Builds the join response: a certificate for the host's key, the trusted CAs, the peers and the pool's identity.
fn join_response(state: &PoolState, host: HostId, public_key: &[u8]) -> Result<v1::JoinResponse, Status> {
    let settings = &state.settings;
    let internal = |error: &dyn std::error::Error| Status::internal(error.to_string());
    let ca = CertificateAuthority::load(&settings.ca_cert_pem, &settings.ca_key_pem)
        .map_err(|error| internal(&error))?;
    let leaf = ca.sign_host(host, public_key).map_err(|error| internal(&error))?;
    let peers = state.members().map(|host| v1::HostAddress {
        host_id: host.id.0,
        name: host.name.clone(),
        address: host.address.clone(),
        storage_address: host.storage_address().to_owned(),
    });
    let timing_profile = if settings.timing == Timing::fast() { "fast" } else { "default" };
    Ok(v1::JoinResponse {
        host_id: host.0,
        pool_id: settings.pool_id.clone(),
        pool_name: settings.name.clone(),
        ca_pem: settings.trusted_pem(),
        certificate_pem: presented_chain(settings, &leaf),
        peers: peers.collect(),
        timing_profile: timing_profile.to_owned(),
    })
}

/// Returns the addresses at which a joining host can reach the pool, with the hosts that are up first.
fn token_addresses(state: &PoolState) -> Vec<String> {
    let (up, others): (Vec<_>, Vec<_>) = state.members().partition(|host| host.is_up());
    let addresses = up.into_iter().chain(others).map(|host| host.address.clone());
    addresses.take(TOKEN_ADDRESSES_MAX).collect()
}

fn token_view(token: &Token) -> v1::JoinToken {
    let state = token.state_at(pool_ms()).to_owned();
    let Token { id, expires_ms, created_ms, .. } = *token;
    v1::JoinToken { id: id.0, token: String::new(), expires_ms, state, created_ms }
}

#[tonic::async_trait]
impl HostService for HostApi {
    type WatchStream = QuorumWatch<v1::ListHostsResponse>;

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::JoinToken>, Status> {
        let principal = require_user(&request)?;
        let v1::CreateJoinTokenRequest { meta, ttl_seconds } = request.into_inner();
        let command = |_: &PoolState, secret_hash: [u8; 32], ttl_ms: u64| {
            Ok(Command::Pool(PoolCommand::CreateToken { secret_hash, ttl_ms }))
        };
        Ok(Response::new(self.make_token(&principal, meta, ttl_seconds, command).await?))
    }

    async fn rekey(&self, request: Request<v1::RekeyHostRequest>) -> Result<Response<v1::JoinToken>, Status> {
        let principal = require_user(&request)?;
        let v1::RekeyHostRequest { meta, host, ttl_seconds } = request.into_inner();
        let command = |state: &PoolState, secret_hash: [u8; 32], ttl_ms: u64| {
            let host = views::found(state.resolve_host(&host))?.id;
            Ok(Command::Govern(Govern::CreateKeyToken { host, secret_hash, ttl_ms }))
        };
        Ok(Response::new(self.make_token(&principal, meta, ttl_seconds, command).await?))
    }

    async fn replace_key(
        &self,
        request: Request<v1::ReplaceHostKeyRequest>,
    ) -> Result<Response<v1::JoinResponse>, Status> {
        let v1::ReplaceHostKeyRequest { secret, pool_id, public_key, host_id } = request.into_inner();
        let invalid = |what: &str| Status::invalid_argument(format!("rekey request: {what}"));
        let secret = from_hex(&secret).ok_or_else(|| invalid("the secret is not hexadecimal"))?;
        if !is_public_key(&public_key) {
            return Err(invalid("the key can't be certified"));
        }
        if pool_id != self.read().await?.settings.pool_id {
            return Err(invalid("the token was created for another pool"));
        }
        let principal = Principal::User("rekeying".to_owned());
        let secret_hash = *blake3::hash(&secret).as_bytes();
        let host = HostId(host_id);
        let replace = Govern::ReplaceHostKey { host, secret_hash, public_key: public_key.clone() };
        self.change(&principal, None, Command::Govern(replace)).await?;
        Ok(Response::new(join_response(&*self.read().await?, host, &public_key)?))
    }

    async fn list_join_tokens(
        &self,
        request: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensResponse>, Status> {
        require_user(&request)?;
        let tokens = self.consensus.fresh().await.tokens.values().map(token_view).collect();
        pagination::answer(request.get_ref(), v1::ListJoinTokensResponse { tokens, ..Default::default() })
    }

    async fn revoke_join_token(
        &self,
        request: Request<v1::RevokeJoinTokenRequest>,
    ) -> Result<Response<v1::RevokeJoinTokenResponse>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let command = Command::Pool(PoolCommand::RevokeToken { token: TokenId(request.id) });
        self.change(&principal, request.meta.as_ref(), command).await?;
        Ok(Response::new(v1::RevokeJoinTokenResponse {}))
    }

    async fn preflight_join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::PreflightResponse>, Status> {
        let request = request.into_inner();
        let join = Self::join_command(&request)?;
        let state = self.read().await?;
        let mut found = problems(&state, &request, &join);
        // Test reachability only if the join token is valid, since the test sends packets to an address that the caller
        // chose.
        if found.problems.is_empty() {
            let to_it = async {
                if !request.answers {
                    return Vec::new();
                }
                let place = (request.host_name.as_str(), request.address.as_str());
                reachability::from_pool(&self.consensus, &state, place, request.witness).await
            };
            (found.peers, found.problems) = tokio::join!(reachability::peers(&state), to_it);
        }
        Ok(Response::new(found))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let request = request.into_inner();
        let join = Self::join_command(&request)?;
        let state = self.read().await?;
        let found = problems(&state, &request, &join);
        if !found.problems.is_empty() {
            let code = if found.token_refused { Code::PermissionDenied } else { Code::FailedPrecondition };
            let object = format!("host {}", request.host_name);
            let remedy = "fix these problems and run `poold join` again";
            return Err(detailed(code, "JOIN_BLOCKED", &object, remedy, &found.problems.join("; ")));
        }
        let principal = Principal::User("joining".to_owned());
        let outcome = self.change(&principal, None, Command::Host(HostCommand::JoinHost(join))).await?;
        let Outcome::Host(host_id) = outcome else { return Err(Status::internal("no host was created")) };
        if request.witness {
            let witness = Command::Host(HostCommand::SetWitness { host: host_id });
            self.change(&principal, None, witness).await?;
        }
        let state = self.read().await?;
        Ok(Response::new(join_response(&state, host_id, &request.public_key)?))
    }

    async fn retire(&self, request: Request<v1::RetireHostRequest>) -> Result<Response<v1::Task>, Status> {
        let state = self.read().await?;
        if let Ok(host) = state.resolve_host(&request.get_ref().host)
            && host.state == HostState::Joining
        {
            let name = &host.name;
            return Err(detailed(
                Code::FailedPrecondition,
                "HOST_NOT_UP",
                &format!("host {name}"),
                &format!("run `poold serve` on it, or remove it with `poolctl host forget {name}`"),
                "it has joined the pool, but `poold serve` has never run",
            ));
        }
        check_drain(&state, &request.get_ref().host, request.get_ref().meta.as_ref())?;
        let copies = if request.get_ref().fewer_copies { Copies::MayBeFewer } else { Copies::AsMany };
        let request = request.map(|v1::RetireHostRequest { meta, host, .. }| v1::HostChangeRequest {
            meta,
            host,
            partial: false,
        });
        self.begin_host_task(request, |host| Command::Host(HostCommand::RetireHost { host, copies })).await
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::Host>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let state = self.read().await?;
        let host = match removed_before(&state, request.meta.as_ref()) {
            Some(host) => host,
            None => state.resolve_host(&request.host).map_err(|rejection| status::rejected(&rejection))?.id,
        };
        // A host that is still in the `Joining` state is not down and holds no data, so a forced removal need not
        // confirm it dead.
        let never_served = state.host(host).is_ok_and(|host| host.state == HostState::Joining);
        let mode = match request.force && !never_served {
            true => RemoveMode::ConfirmDead,
            false => RemoveMode::Drained,
        };
        let command = Command::Host(HostCommand::RemoveHost { host, mode });
        // Build the response from this host's local pool state, because the removed host may have been the leader.
        let (_, state) = crate::change(&self.consensus, &principal, request.meta.as_ref(), command).await?;
        let removed = state.host(host).map_err(|rejection| status::rejected(&rejection))?;
        Ok(Response::new(self.views.one(&state, removed)))
    }

    async fn set_labels(
        &self,
        request: Request<v1::SetHostLabelsRequest>,
    ) -> Result<Response<v1::Host>, Status> {
        let principal = require_user(&request)?;
        let v1::SetHostLabelsRequest { meta, host, set, remove } = request.into_inner();
        let state = self.read().await?;
        let host = views::found(state.resolve_host(&host))?.id;
        let set = set.into_iter().map(|(label, value)| (label, Some(value)));
        let labels = set.chain(remove.into_iter().map(|label| (label, None))).collect();
        let labels = state
            .normalise_labels(host, &labels)
            .map_err(|refusal| status::rejected(&Rejection::from(refusal)))?;
        let command = Command::Host(HostCommand::SetHostLabels { host, labels });
        let (_, state) = crate::change(&self.consensus, &principal, meta.as_ref(), command).await?;
        Ok(Response::new(self.views.one(&state, views::found(state.host(host))?)))
    }

    async fn cordon(&self, request: Request<v1::HostChangeRequest>) -> Result<Response<v1::Host>, Status> {
        self.change_maintenance(request, |host| Command::Host(HostCommand::CordonHost { host })).await
    }

    async fn uncordon(&self, request: Request<v1::HostChangeRequest>) -> Result<Response<v1::Host>, Status> {
        self.change_maintenance(request, |host| Command::Host(HostCommand::UncordonHost { host })).await
    }

    async fn recover_vms(
        &self,
        request: Request<v1::HostChangeRequest>,
    ) -> Result<Response<v1::Host>, Status> {
        self.change_maintenance(request, |host| HostCommand::RecoverGuests { host }.into()).await
    }

    async fn set_link(
        &self,
        request: Request<v1::SetLinkRequest>,
    ) -> Result<Response<v1::ListHostsResponse>, Status> {
        let principal = require_user(&request)?;
        let v1::SetLinkRequest { meta, name, addresses: texts } = request.into_inner();
        let (state, mut addresses) = (self.read().await?, std::collections::BTreeMap::new());
        for (host, text) in texts {
            let ip = (!text.is_empty()).then(|| text.parse()).transpose();
            let ip = ip.map_err(|_| Status::invalid_argument(format!("`{text}` is not an IP address")))?;
            addresses.insert(views::found(state.resolve_host(&host))?.id, ip);
        }
        let command = HostCommand::SetLink { name, addresses }.into();
        let (_, state) = crate::change(&self.consensus, &principal, meta.as_ref(), command).await?;
        Ok(Response::new(self.views.list(&state)))
    }

    async fn confirm_dead(
        &self,
        request: Request<v1::HostChangeRequest>,
    ) -> Result<Response<v1::Host>, Status> {
        self.change_maintenance(request, |host| Command::Host(HostCommand::ConfirmDead { host })).await
    }

    async fn drain(&self, request: Request<v1::HostChangeRequest>) -> Result<Response<v1::Task>, Status> {
        let v1::HostChangeRequest { meta, host, partial } = request.get_ref();
        if !partial {
            check_drain(&*self.read().await?, host, meta.as_ref())?;
        }
        self.begin_host_task(request, |host| Command::Host(HostCommand::DrainHost { host })).await
    }

    async fn plan_drain(&self, request: Request<v1::HostRef>) -> Result<Response<v1::DrainPlan>, Status> {
        require_user(&request)?;
        let state = self.consensus.fresh().await;
        let host = views::found(state.resolve_host(&request.get_ref().r#ref))?;
        Ok(Response::new(plans::drain(&state, &self.consensus.voters(), host)))
    }

    async fn plan_stop(
        &self,
        request: Request<v1::PlanStopRequest>,
    ) -> Result<Response<v1::StopPlan>, Status> {
        require_user(&request)?;
        let state = self.read().await?;
        let ids = request.get_ref().hosts.iter().map(|name| Ok(views::found(state.resolve_host(name))?.id));
        let ids = Vec::from_iter(ids.collect::<Result<std::collections::BTreeSet<_>, Status>>()?);
        let obstacles = pool_state::shutdown::obstacles(&state, &self.consensus.voters(), &ids);
        let hosts = ids.iter().map(|id| state.host_name(*id)).collect();
        Ok(Response::new(v1::StopPlan { hosts, obstacles, revision: state.revision }))
    }

    async fn restore(&self, request: Request<v1::HostChangeRequest>) -> Result<Response<v1::Task>, Status> {
        self.begin_host_task(request, |host| Command::Host(HostCommand::RestoreHost { host })).await
    }

    async fn list(
        &self,
        request: Request<v1::ListHostsRequest>,
    ) -> Result<Response<v1::ListHostsResponse>, Status> {
        require_user(&request)?;
        let mut list = self.views.list(&*self.consensus.fresh().await);
        add_own_reports(self.agents.as_ref(), &mut list.hosts).await;
        pagination::answer(request.get_ref(), list)
    }

    async fn show(&self, request: Request<v1::HostRef>) -> Result<Response<v1::Host>, Status> {
        require_user(&request)?;
        let state = self.consensus.fresh().await;
        let host =
            state.resolve_host(&request.get_ref().r#ref).map_err(|rejection| status::rejected(&rejection))?;
        let mut view = self.views.one(&state, host);
        add_own_reports(self.agents.as_ref(), std::slice::from_mut(&mut view)).await;
        Ok(Response::new(view))
    }

    async fn watch(
        &self,
        request: Request<v1::ListHostsRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        require_user(&request)?;
        // Call `fresh` only for its side effect: it records the pool state's age, which is reported in a response
        // header.
        self.consensus.fresh().await;
        let views = self.views.clone();
        let scope = scope::current();
        let lists = WatchStream::new(self.consensus.watch())
            .map(move |state| views.list(&scope::view(&scope, state)));
        // Send the host list only if a host has changed in something other than its lease age.
        let mut last = None;
        let changes = lists.filter(move |list| {
            let ageless = |host: &v1::Host| v1::Host { lease_age_ms: 0, ..host.clone() };
            let hosts = Some(list.hosts.iter().map(ageless).collect::<Vec<_>>());
            let changed = hosts != last;
            last = hosts;
            changed
        });
        let agents = self.agents.clone();
        let changes = changes.then(move |mut list| {
            let agents = agents.clone();
            Box::pin(async move {
                add_own_reports(agents.as_ref(), &mut list.hosts).await;
                Ok(list)
            })
        });
        Ok(Response::new(watched(&self.consensus, changes)))
    }
}

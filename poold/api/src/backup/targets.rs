//! The gRPC service `BackupTargetService`.

use super::{check_pool_state_access, messages};
use crate::{
    rpc::pagination,
    views::{self, found},
};
use backup_protocol::{self as protocol, Location, Owner, Reply, S3Credentials, SecretText, Target};
use pool_state::{
    PoolState,
    command::{BackupCommand, NewTarget},
    recovery::JUMP,
    state::{BackupSource, BackupTarget, ORIGINAL_POOL},
};
use poold_core::{
    auth::{Principal, require_user},
    clock::pool_ms,
    status::{detail, detailed},
};
use poold_host::backup::{Targets, descriptor, unexpected_reply};
use proto::{
    backup::is_valid_key,
    v1::{self, backup_target_service_server::BackupTargetService},
};
use std::collections::BTreeMap;
use tonic::{Code, Request, Response, Status, metadata::MetadataMap};

/// The region that S3 servers without regions expect.
const REGION_DEFAULT: &str = "us-east-1";

/// gRPC service `BackupTargetService`.
pub struct BackupTargetApi(pub Targets);

type Answer = Result<Response<v1::BackupTarget>, Status>;

fn credentials(message: v1::S3Credentials) -> S3Credentials {
    let v1::S3Credentials { access_key_id, secret_access_key, region, ca_pem } = message;
    let region = if region.is_empty() { REGION_DEFAULT.to_owned() } else { region };
    S3Credentials { access_key_id, secret_access_key: SecretText(secret_access_key), region, ca_pem }
}

fn invalid(target: &str, cause: &str, remedy: &str) -> Status {
    detailed(Code::InvalidArgument, "BAD_BACKUP_TARGET", &format!("backup target {target}"), remedy, cause)
}

fn location(
    target: &str,
    path: String,
    url: String,
    credentials: Option<S3Credentials>,
) -> Result<Location, Status> {
    match (path.is_empty(), url.is_empty(), credentials) {
        (false, true, None) => Ok(Location::Folder { path }),
        (true, false, Some(_)) if url.contains('@') => {
            Err(invalid(target, "the URL has a user name or password", "give them as credentials"))
        }
        (true, false, Some(credentials)) => Ok(Location::S3 { url, credentials }),
        _ => Err(invalid(
            target,
            "its location is unclear",
            "name either a folder, or an S3 URL with credentials",
        )),
    }
}

/// Checks a request before anything is written to its target. The ID and the owner are not known yet.
fn new_target(state: &PoolState, request: &v1::AddBackupTargetRequest) -> Result<NewTarget, Status> {
    let v1::AddBackupTargetRequest { name, folder, s3_url, key, bytes_per_s_max, .. } = request.clone();
    let location = location(&name, folder, s3_url, request.credentials.clone().map(credentials))?;
    if !is_valid_key(&key) {
        return Err(invalid(
            &name,
            "the key is not 64 hexadecimal digits",
            "use the file that was written with the target",
        ));
    }
    let (key, uuid, hosts) = (SecretText(key), uuid::Uuid::nil().to_string(), BTreeMap::new());
    let new = NewTarget { name, location, key, uuid, foreign_owner: None, bytes_per_s_max, hosts };
    found(state.rehearse(BackupCommand::AddTarget(Box::new(new.clone())).into(), pool_ms()))?;
    Ok(new)
}

/// Tells the client that its new key protects nothing, and may be discarded.
fn not_created(status: &Status) -> Status {
    let v1::ErrorDetail { object, remedy, .. } = detail(status);
    detailed(status.code(), "TARGET_NOT_CREATED", &object, &remedy, status.message())
}

impl BackupTargetApi {
    /// Creates or opens the target of a request.
    async fn open(
        &self,
        state: &PoolState,
        request: &v1::AddBackupTargetRequest,
    ) -> Result<NewTarget, Status> {
        let refused = |status| if request.create { not_created(&status) } else { status };
        let new = new_target(state, request).map_err(refused)?;
        let hosts = match request.host.as_str() {
            "" => self.0.hosts(),
            host => vec![found(state.resolve_host(host)).map_err(refused)?.id],
        };
        let pool = Owner { id: state.settings.pool_id.clone(), name: state.settings.name.clone() };
        let target = Target {
            location: new.location.clone(),
            key: new.key.clone(),
            id: None,
            pool,
            bytes_per_s_max: 0,
        };
        let first = if request.create { protocol::Request::Create } else { protocol::Request::Probe };
        match self.0.ask_any(&hosts, &target, &first).await {
            Ok(Reply::Target { id, owner }) => Ok(NewTarget {
                uuid: id,
                foreign_owner: if !request.create
                    && state.revision >= JUMP
                    && owner.id.starts_with(&target.pool.id)
                {
                    Some(ORIGINAL_POOL.to_owned())
                } else {
                    (owner.id != target.pool.id).then_some(owner.name)
                },
                ..new
            }),
            Ok(_) => Err(unexpected_reply()),
            Err(status) if request.create => {
                let exists = self.0.ask_any(&hosts, &target, &protocol::Request::Repositories).await.is_ok();
                Err(if exists { status } else { not_created(&status) })
            }
            Err(status) => Err(status),
        }
    }

    /// Probes and scans a target. A long scan continues if the client stops waiting.
    async fn inspect(&self, target: &BackupTarget) -> Answer {
        let problems = self.0.probe_everywhere(target).await;
        let (targets, id) = (self.0.clone(), target.id);
        tokio::spawn(async move { targets.scan(id).await })
            .await
            .map_err(|panic| Status::internal(panic.to_string()))??;
        // The state only knows which hosts can read the target.
        let state = self.0.context.consensus.local();
        let mut target = found(state.backup_target(id))?.clone();
        target.hosts.extend(problems.into_iter().map(|(host, problem)| (host, Some(problem))));
        Ok(Response::new(messages::target(&state, &target)))
    }

    /// Inspects a target that was added or taken over, and begins the daily backups of the pool state.
    async fn begin_use(
        &self,
        principal: &Principal,
        headers: &MetadataMap,
        state: &PoolState,
        target: &BackupTarget,
    ) -> Answer {
        let inspected = self.inspect(target).await;
        if target.foreign_owner.is_none() && check_pool_state_access(state, principal, headers).is_ok() {
            let run = BackupCommand::Run {
                source: BackupSource::Pool,
                target: target.id,
                read_all: false,
                freeze: false,
            };
            // The caller proposes it, so that revoking its token tells that the CA's key has left the pool.
            self.0.context.change(principal, None, run.into()).await?;
        }
        inspected.map_err(|status| {
            let cause = format!("the pool uses it now, but can't read all its backups: {}", status.message());
            let remedy = format!("correct that, and run `poolctl backup target check {}`", target.name);
            detailed(
                Code::Aborted,
                "BACKUP_SCAN_INCOMPLETE",
                &format!("backup target {}", target.name),
                &remedy,
                &cause,
            )
        })
    }
}

#[tonic::async_trait]
impl BackupTargetService for BackupTargetApi {
    async fn add(&self, request: Request<v1::AddBackupTargetRequest>) -> Answer {
        let (principal, (headers, _, request)) = (require_user(&request)?, request.into_parts());
        let mut state = self.0.context.read().await?;
        if views::answered(&state, request.meta.as_ref()).is_none() {
            let add = BackupCommand::AddTarget(Box::new(self.open(&state, &request).await?));
            (_, state) = self.0.context.change(&principal, request.meta, add.into()).await?;
        }
        let target = found(state.resolve_backup_target(&request.name))?;
        if target.key.0 != request.key {
            return Err(not_created(&Status::failed_precondition(
                "this request ID has added the target with another key",
            )));
        }
        self.begin_use(&principal, &headers, &state, target).await
    }

    async fn list(
        &self,
        request: Request<v1::ListBackupTargetsRequest>,
    ) -> Result<Response<v1::ListBackupTargetsResponse>, Status> {
        require_user(&request)?;
        let state = self.0.context.fresh().await;
        let targets = state.backup_targets.values().map(|target| messages::target(&state, target)).collect();
        let list = v1::ListBackupTargetsResponse { revision: state.revision, targets, ..Default::default() };
        pagination::answer(request.get_ref(), list)
    }

    async fn set(&self, request: Request<v1::SetBackupTargetRequest>) -> Answer {
        let (principal, (headers, _, request)) = (require_user(&request)?, request.into_parts());
        let state = self.0.context.read().await?;
        let target = found(state.resolve_backup_target(&request.target))?.id;
        let (bytes_per_s_max, credentials) = (request.bytes_per_s_max, request.credentials.map(credentials));
        let moves = !(request.folder.is_empty() && request.s3_url.is_empty());
        let needs_probe = moves || credentials.is_some();
        let command = match (moves, bytes_per_s_max) {
            (false, _) => BackupCommand::SetTarget { target, bytes_per_s_max, credentials },
            (true, Some(_)) => {
                return Err(invalid(
                    &request.target,
                    "a move changes nothing else",
                    "set the bandwidth separately",
                ));
            }
            (true, None) => {
                check_pool_state_access(&state, &principal, &headers)?;
                BackupCommand::MoveTarget {
                    target,
                    location: location(&request.target, request.folder, request.s3_url, credentials)?,
                }
            }
        };
        let (draft, _) = found(state.rehearse(command.clone().into(), pool_ms()))?;
        let changed = found(draft.backup_target(target))?;
        if needs_probe {
            // A wrong location or wrong credentials must not replace working ones.
            self.0
                .ask_any(&self.0.hosts_for(changed), &descriptor(&draft, changed), &protocol::Request::Probe)
                .await?;
        }
        self.0.context.change(&principal, request.meta, command.into()).await?;
        if needs_probe {
            self.inspect(changed).await
        } else {
            Ok(Response::new(messages::target(&draft, changed)))
        }
    }

    async fn check(&self, request: Request<v1::BackupTargetRef>) -> Answer {
        require_user(&request)?;
        let state = self.0.context.read().await?;
        let target = found(state.resolve_backup_target(&request.get_ref().target))?;
        self.inspect(target).await
    }

    async fn take_over(&self, request: Request<v1::BackupTargetRef>) -> Answer {
        let (principal, (headers, _, request)) = (require_user(&request)?, request.into_parts());
        let state = self.0.context.read().await?;
        let present = found(state.resolve_backup_target(&request.target))?;
        if views::answered(&state, request.meta.as_ref()).is_some() {
            return self.begin_use(&principal, &headers, &state, present).await;
        }
        // The original of a recovered pool has the same ID, and must notice the take-over too.
        let is_new_claim = present.foreign_owner.is_some() && state.revision >= JUMP;
        let (target, claim) = (present.id, is_new_claim.then_some(state.revision));
        let command = BackupCommand::TakeOverTarget { target, claim };
        let (draft, _) = found(state.rehearse(command.clone().into(), pool_ms()))?;
        let owned = descriptor(&draft, found(draft.backup_target(target))?);
        self.0.ask_any(&self.0.hosts_for(present), &owned, &protocol::Request::TakeOver).await?;
        // Learn what the previous owner has added and deleted, or its expired backups would count as missing.
        // `begin_use` reports a failure.
        let _ = self.0.scan(target).await;

        let (_, state) = self.0.context.change(&principal, request.meta, command.into()).await?;
        self.begin_use(&principal, &headers, &state, found(state.backup_target(target))?).await
    }

    async fn remove(&self, request: Request<v1::BackupTargetRef>) -> Answer {
        let (principal, v1::BackupTargetRef { meta, target: name }) =
            (require_user(&request)?, request.into_inner());
        let before = self.0.context.read().await?;
        let Some(target) = views::to_delete(&before, meta.as_ref(), before.resolve_backup_target(&name))?
        else {
            return Ok(Response::new(v1::BackupTarget { name, ..v1::BackupTarget::default() }));
        };
        self.0
            .context
            .change(&principal, meta, BackupCommand::RemoveTarget { target: target.id }.into())
            .await?;
        Ok(Response::new(messages::target(&before, target)))
    }
}

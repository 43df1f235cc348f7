//! `poold admin`: lets root on any host create an administrator of the pool, without any user's certificate.
//!
//! The host's own certificate is renewed indefinitely, so this works even when all user certificates have expired. The
//! command goes through the running pool, so the new user appears in its state and audit log.

use super::admin_file::Credentials;
use super::{Failure, chain, quoted};
use poold_core::config::HostConfig;
use poold_core::identity::{HostIdentity, IdentityDir, generate_key, host_domain};
use poold_core::status::reason;
use proto::v1::user_service_client::UserServiceClient;
use proto::v1::{CreateUserRequest, RotateUserRequest, SetUserRoleRequest, UserCertificate};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

/// Timeout for connecting to this host's daemon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for one response from the local daemon. It is longer than the daemon's own request timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to keep retrying while the pool has no leader; enough for several elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// Delay between retries while the pool has no leader.
const RETRY: Duration = Duration::from_millis(250);

/// The role of the created user.
const ADMIN: &str = "admin";

/// Arguments of `poold admin`.
#[derive(Debug, clap::Args)]
pub struct AdminArgs {
    /// Name of the administrator.
    #[arg(value_parser = crate::args::name())]
    pub name: String,
    /// Configuration file for poolctl to create; it must not exist.
    #[arg(long, value_name = "FILE", value_parser = crate::args::absolute)]
    pub out: PathBuf,
    /// Data directory of this host.
    #[arg(long, value_parser = crate::args::absolute, default_value = "/var/lib/poold")]
    pub data: PathBuf,
    /// Give an existing user a new key and the role admin; its old key stops working immediately.
    #[arg(long)]
    pub replace: bool,
}

/// Runs `poold admin`.
pub async fn run(args: AdminArgs) -> Result<(), Failure> {
    let data = args.data.as_path();
    let config = HostConfig::load(data)
        .map_err(|error| Failure::of_config(&error))?
        .ok_or_else(|| Failure::blocked(format!("{} belongs to no pool", data.display())))?;
    let out = args.out.display();
    if args.out.symlink_metadata().is_ok() {
        return Err(Failure::failed(format!("{out} already exists; choose another file")));
    }
    if !args.out.parent().is_some_and(std::path::Path::is_dir) {
        return Err(Failure::failed(format!("{out} can't be written: its directory does not exist")));
    }
    let identity = IdentityDir::open(data).and_then(|folder| folder.load());
    let identity = identity.map_err(|error| Failure::failed(format!("{}; run it as root", chain(&error))))?;
    let (key_pem, public_key) = generate_key().map_err(|error| Failure::failed(chain(&error)))?;
    let channel = channel(&config, &identity)?;
    let start = Instant::now();
    let made = loop {
        match make(UserServiceClient::new(channel.clone()), &args, &public_key).await {
            // Retry transient errors. Each attempt sends the same public key, so the request is idempotent.
            Err(status) if is_transient(&status) && start.elapsed() < RETRY_TIMEOUT => {
                tokio::time::sleep(RETRY).await
            }
            made => break made.map_err(|status| refused(&status, &args, &config))?,
        }
    };
    let own = config.listen.to_string();
    let others = made.addresses.into_iter().filter(|address| *address != own);
    let credentials = Credentials {
        addresses: std::iter::once(own.clone()).chain(others).collect(),
        ca_pem: &made.ca_pem,
        cert_pem: &made.certificate_pem,
        key_pem: &key_pem,
    };
    credentials.write(&args.out)?;
    eprintln!("User {} is an administrator of the pool. Keep {out} secret.", args.name);
    eprintln!("Next:\n  poolctl --config {} pool status", quoted(&args.out));
    Ok(())
}

/// Returns a channel to this host's daemon, authenticated with the host's own certificate.
pub(super) fn channel(config: &HostConfig, identity: &HostIdentity) -> Result<Channel, Failure> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&identity.ca_pem))
        .identity(Identity::from_pem(&identity.cert_pem, &identity.key_pem))
        .domain_name(host_domain(config.host()));
    let endpoint = Endpoint::from_shared(format!("https://{}", config.listen)).and_then(|endpoint| {
        endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(ANSWER_TIMEOUT)
            .tls_config(tls.timeout(CONNECT_TIMEOUT))
    });
    Ok(endpoint.map_err(|error| Failure::failed(chain(&error)))?.connect_lazy())
}

async fn make(
    mut users: UserServiceClient<Channel>,
    args: &AdminArgs,
    public_key: &[u8],
) -> Result<UserCertificate, Status> {
    let (name, public_key) = (args.name.clone(), public_key.to_vec());
    let role = ADMIN.to_owned();
    let create = CreateUserRequest {
        meta: None,
        name,
        role,
        public_key: public_key.clone(),
        password: String::new(),
        selector: String::new(),
    };
    match users.create(create).await {
        Err(status) if args.replace && reason(&status) == "NAME_TAKEN" => {}
        made => return made.map(tonic::Response::into_inner),
    }
    let (name, role) = (args.name.clone(), ADMIN.to_owned());
    users
        .set_role(SetUserRoleRequest { meta: None, name: name.clone(), role, selector: Some(String::new()) })
        .await?;
    Ok(users
        .rotate(RotateUserRequest { meta: None, name, public_key, keep_access: true })
        .await?
        .into_inner())
}

fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

fn refused(status: &Status, args: &AdminArgs, config: &HostConfig) -> Failure {
    let (name, message) = (&args.name, status.message());
    if reason(status) == "NAME_TAKEN" {
        return Failure::blocked(format!(
            "user {name} already exists: choose another name, or add --replace to give it a new key"
        ));
    }
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => Failure {
            code: 5,
            message: format!(
                "user {name} can't be created without quorum (a majority of the pool): {message}. Check that poold runs on \
                 this host ({}) and on most others",
                config.listen
            ),
        },
        Code::InvalidArgument => Failure::usage(message.to_owned()),
        Code::PermissionDenied | Code::Unauthenticated => Failure { code: 7, message: message.to_owned() },
        _ => Failure::failed(format!("user {name} was not created: {message}")),
    }
}

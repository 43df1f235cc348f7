//! The `poolctl backup target add` command.
//!
//! A new key is durable before the pool sees it, and its file is removed only if no target can have been created with it.

use super::{TARGET_LIMIT, Targets, report, secrets};
use crate::{
    client::new_meta,
    failure::{Exit, Failure},
    output::warning,
    progress::Spinner,
    reference,
    session::Session,
};
use clap::{ArgGroup, Args, ValueHint};
use proto::{ByteCount, units::rate, v1::AddBackupTargetRequest};
use std::{cell::Cell, fs, path::PathBuf};
use tonic::Status;

/// Arguments of `poolctl backup target add`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("location").required(true), group = ArgGroup::new("key_file").required(true))]
pub struct AddArguments {
    /// Name of the target in this pool
    #[arg(value_parser = reference::name)]
    pub name: String,
    /// Directory or mounted share on the hosts
    #[arg(long, group = "location", value_name = "DIR", value_parser = reference::folder)]
    folder: Option<String>,
    /// S3 bucket, as `https://SERVER/BUCKET` or `https://SERVER/BUCKET/PREFIX`
    #[arg(long, group = "location", value_name = "URL", value_parser = reference::name, requires = "credentials")]
    s3: Option<String>,
    /// TOML file with `access_key_id`, `secret_access_key`, and optionally `region` and `ca_file`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "folder")]
    credentials: Option<PathBuf>,
    /// Create the target, and write its key to this new file
    #[arg(long, group = "key_file", value_name = "FILE", value_hint = ValueHint::FilePath)]
    key_out: Option<PathBuf>,
    /// Open an existing target with the key in this file
    #[arg(long, group = "key_file", value_name = "FILE", value_hint = ValueHint::FilePath)]
    key: Option<PathBuf>,
    /// Upload rate that all runs share, such as 50MiB [default: unlimited]
    #[arg(long, value_name = "RATE", value_parser = rate::parse)]
    bandwidth: Option<ByteCount>,
    /// Host that creates or opens the target, for a disk that only one host has [default: the first that can]
    #[arg(long, value_parser = reference::name)]
    host: Option<String>,
}

/// Adds a target to the pool.
pub async fn run(arguments: AddArguments, session: &mut Session) -> Result<(), Failure> {
    let AddArguments { name, folder, s3, credentials, key_out, key, bandwidth, host } = arguments;
    let credentials = credentials.as_deref().map(secrets::read_credentials).transpose()?;
    let key = match &key_out {
        Some(path) => secrets::create_key(path)?,
        None => secrets::read_key(&key.unwrap_or_default())?,
    };
    let spinner = Spinner::new(format!("trying {name} from every host"));
    let request = &AddBackupTargetRequest {
        meta: new_meta(),
        name,
        folder: folder.unwrap_or_default(),
        s3_url: s3.unwrap_or_default(),
        credentials,
        key,
        create: key_out.is_some(),
        bytes_per_s_max: bandwidth.map_or(0, |rate| rate.0),
        host: host.unwrap_or_default(),
    };
    // The last answer is not enough: an earlier attempt whose answer was lost may have created the target.
    let may_exist = &Cell::new(false);
    let attempt = |channel| async move {
        let before = may_exist.replace(true);
        let answer = Targets::new(channel).add(request.clone()).await;
        may_exist.set(before || !answer.as_ref().is_err_and(has_created_nothing));
        answer
    };
    let answer = session.client.call_within(TARGET_LIMIT, attempt).await;
    drop(spinner);
    let Some(path) = key_out else { return report(session, &answer?, "added") };
    let file = path.display();
    match answer {
        Ok(target) => {
            report(session, &target, "added")?;
            warning(&format!(
                "The key is in {file}. Without the pool and this file, nothing can be restored: keep a copy outside \
                 the pool and the target."
            ));
            Ok(())
        }
        Err(failure) if may_exist.get() => {
            let kept = format!(
                "keep {file}, since the target may have been created with it, and repeat the command with `--key \
                 {file}` instead of --key-out"
            );
            let remedy = if failure.remedy.is_empty() { kept } else { format!("{}; {kept}", failure.remedy) };
            Err(failure.with_remedy(remedy))
        }
        Err(failure) => {
            if let Err(error) = fs::remove_file(&path) {
                warning(&format!("warning: can't remove the unused key file {file}: {error}"));
            }
            Err(failure)
        }
    }
}

/// Returns whether an error proves that its attempt has not created the target.
fn has_created_nothing(status: &Status) -> bool {
    let Failure { exit, reason, .. } = status.clone().into();
    reason == "TARGET_NOT_CREATED" || exit == Exit::Denied
}

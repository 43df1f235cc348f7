//! The `poolctl backup files` commands: list and restore single files of a guest.

mod tree;

use super::{TARGET_LIMIT, backup_name};
use crate::{
    cells::{bytes, printable},
    client::call,
    failure::{Exit, Failure},
    input::STANDARD,
    output::Object,
    progress::Spinner,
    reference,
    session::Session,
};
use clap::{Args, Subcommand, ValueHint};
use proto::v1::{
    BackupFile, BackupFilesPart, BackupFilesRequest, backup_service_client::BackupServiceClient,
};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use tonic::Streaming;
use tree::{Restored, Tree};

/// Number of messages, of up to 1 MiB each, that may wait for the local disk.
const QUEUE_MAX: usize = 8;

/// Arguments of `poolctl backup files`.
#[derive(Debug, Args)]
pub struct FilesArguments {
    /// Backup, such as web@latest, web@2026-12-24 or web@ID
    #[arg(value_parser = backup_name)]
    backup: String,
    /// Use only this target [default: all targets]
    #[arg(long, global = true, value_parser = reference::name)]
    target: Option<String>,
    /// File system that holds the path, as `ls` without a path lists it [default: the guest's root with its mounts]
    #[arg(long, global = true, value_name = "NAME", value_parser = reference::name)]
    fs: Option<String>,
    #[command(subcommand)]
    command: FilesCommand,
}

#[derive(Debug, Subcommand)]
enum FilesCommand {
    /// List a directory, or the file systems
    Ls {
        /// Absolute path in the guest [default: list the file systems]
        #[arg(value_parser = guest_path)]
        path: Option<String>,
    },
    /// Copy a file or a directory to this machine
    ///
    /// Nothing is overwritten. Owners, times, setuid bits, devices, sockets and pipes are not restored. If a file can't
    /// be restored, the command continues with the others and then fails.
    Get {
        /// Absolute path in the guest
        #[arg(value_parser = guest_path)]
        path: String,
        /// Path of the copy, or an existing directory to create it in
        #[arg(long, value_name = "DEST", value_hint = ValueHint::AnyPath)]
        to: PathBuf,
    },
}

/// Runs a `poolctl backup files` subcommand.
pub async fn run(arguments: FilesArguments, session: &mut Session) -> Result<(), Failure> {
    let FilesArguments { backup, target, fs, command } = arguments;
    let default_path = if fs.is_some() { "/" } else { "" };
    let request = |path, get| BackupFilesRequest {
        backup,
        target: target.unwrap_or_default(),
        path,
        file_system: fs.unwrap_or_default(),
        get,
    };
    match command {
        FilesCommand::Ls { path } => {
            list(request(path.unwrap_or(default_path.to_owned()), false), session).await
        }
        FilesCommand::Get { path, to } => {
            let root = destination(&path, to)?;
            get(request(path, true), root, session).await
        }
    }
}

/// Parses a path in the guest. It is not trimmed, because a file's name may end with a space.
fn guest_path(text: &str) -> Result<String, &'static str> {
    text.starts_with('/').then(|| text.to_owned()).ok_or("write an absolute path, such as /etc/nginx")
}

/// Returns the next message, or `None` at the end of a complete response.
async fn next(stream: &mut Streaming<BackupFilesPart>) -> Result<Option<BackupFilesPart>, Failure> {
    let part = stream.message().await?.ok_or_else(|| {
        Failure::new(Exit::Failed, "FILES_INCOMPLETE", "backup files", "the host's response ended early")
    })?;
    Ok((!part.end).then_some(part))
}

async fn list(request: BackupFilesRequest, session: &mut Session) -> Result<(), Failure> {
    let (backup, path) = (request.backup.clone(), request.path.clone());
    let mut stream =
        call!(session.client, BackupServiceClient, files, request, transfer within TARGET_LIMIT).await?;
    let mut files = Vec::new();
    while let Some(part) = next(&mut stream).await? {
        files.extend(part.file);
    }
    // The requested entry itself has an empty path. As in `ls`, it is listed unless it is a readable directory.
    files.retain(|file| !(file.path.is_empty() && file.file_type == "directory" && file.problem.is_empty()));
    files.iter_mut().filter(|file| file.path.is_empty()).for_each(|file| file.path.clone_from(&path));
    files.sort_by(|a, b| a.path.cmp(&b.path));
    session.output.list(0, &files)?;
    // An unsupported file system, such as swap, is a result and not a failure.
    if files.iter().all(|file| file.problem.is_empty() || file.file_type == "filesystem") {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Failed,
        "LIST_INCOMPLETE",
        format!("backup {backup}"),
        "some entries can't be read",
    ))
}

/// Returns the path of the copy, which does not exist yet.
fn destination(path: &str, to: PathBuf) -> Result<PathBuf, Failure> {
    let root: PathBuf = match Path::new(path).file_name() {
        Some(name) if to.is_dir() => to.join(name),
        _ => to.components().collect(),
    };
    let cause = if root == Path::new(STANDARD) {
        "this command can't write to standard output"
    } else if root.symlink_metadata().is_ok() {
        "it already exists"
    } else if !tree::parent(&root).is_dir() {
        "its directory does not exist"
    } else {
        return Ok(root);
    };
    Err(Failure::local(root.display().to_string(), cause).with_remedy("choose another path for --to"))
}

async fn get(request: BackupFilesRequest, root: PathBuf, session: &mut Session) -> Result<(), Failure> {
    let spinner = Spinner::new(format!("restoring {}", printable(&request.path)));
    let mut stream =
        call!(session.client, BackupServiceClient, files, request, transfer within TARGET_LIMIT).await?;
    // Write on another thread, so that a slow disk delays neither keep-alive pings nor signals.
    let (sender, mut parts) = mpsc::channel(QUEUE_MAX);
    let mut tree = Tree::new(root.clone());
    let writer = tokio::task::spawn_blocking(move || {
        while let Some(part) = parts.blocking_recv() {
            match part {
                Some(part) => tree.receive(part)?,
                None => return tree.finish().and_then(|()| tree.sync()),
            }
        }
        Err(std::io::ErrorKind::UnexpectedEof.into())
    });
    let received = async move {
        let mut received_bytes = 0;
        loop {
            let part = next(&mut stream).await?;
            received_bytes += part.as_ref().map_or(0, |part| part.data.len() as u64);
            spinner.describe(&bytes(received_bytes));
            let is_end = part.is_none();
            if sender.send(part).await.is_err() || is_end {
                return Ok(());
            }
        }
    };
    let received: Result<(), Failure> = received.await;
    let object = root.display().to_string();
    let written = writer.await.map_err(|panic| Failure::local(&object, panic))?;
    let restored =
        received.and(written.map_err(|error| Failure::local(&object, error))).map_err(|failure| {
            let note =
                if root.exists() { format!("; the copy in {object} is incomplete") } else { String::new() };
            Failure { cause: failure.cause + &note, ..failure }
        })?;
    let Restored { files, size_bytes, missing, .. } = restored;
    let amount = format!("{files} {} ({})", if files == 1 { "file" } else { "files" }, bytes(size_bytes));
    if !restored.problems.is_empty() {
        let cause = format!("{amount} restored; {}", restored.problems.join("; "));
        return Err(Failure::new(Exit::Failed, "FILES_INCOMPLETE", object, cause));
    }
    if missing > 0 {
        let entries = if missing == 1 { "entry is" } else { "entries are" };
        let cause = format!("{amount} restored, but {missing} {entries} missing");
        return Err(Failure::new(Exit::Failed, "FILES_INCOMPLETE", object, cause)
            .with_remedy("restore the disk with `poolctl backup restore --disk`, and attach it to a VM"));
    }
    session.output.changed(&restored, &format!("{amount} restored to {object}"))
}

impl Object for Restored {
    const KIND: &'static str = "RestoredFiles";
    const COLUMNS: &'static [&'static str] = &["PATH", "FILES", "SIZE"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.path.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.files.to_string(), bytes(self.size_bytes)]
    }
}

impl Object for BackupFile {
    const KIND: &'static str = "BackupFile";
    const COLUMNS: &'static [&'static str] = &["NAME", "TYPE", "SIZE", "DETAIL", "PROBLEM"];
    const WIDE: &'static [&'static str] = &["MODE"];

    fn name(&self) -> String {
        printable(&self.path)
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.name(),
            self.file_type.clone(),
            bytes(self.size_bytes),
            printable(&self.detail),
            printable(&self.problem),
            if self.mode == 0 { String::new() } else { format!("{:04o}", self.mode) },
        ]
    }
}

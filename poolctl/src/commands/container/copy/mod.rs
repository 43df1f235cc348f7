//! `poolctl container cp`: copies files to or from a container, as a tar archive in a session.

mod pack;
mod unpack;

pub use pack::exact_content;

use super::remote::{self, Input, PIECE_BYTES, Remote};
use crate::{
    cells::printable,
    failure::{Exit, Failure},
    input::STANDARD,
    output::warning,
    session::Session,
    sink::Sink,
};
use clap::Args;
use proto::v1::{OutputChunk, StartExecRequest};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::Path;
use tokio::{io::AsyncWriteExt as _, net::unix::pipe};
use unpack::Destination;

/// Maximum size of the agent's messages that are shown.
const MESSAGES_BYTES_MAX: usize = 4 << 10;

/// `poolctl container cp …`
#[derive(Debug, Args)]
pub struct CopyArguments {
    /// CONTAINER:PATH, a local path, or - for a tar archive; FOLDER/. copies a folder's content
    #[arg(value_parser = Location::parse)]
    source: Location,
    /// CONTAINER:PATH, a local path, or - for a tar archive
    #[arg(value_parser = Location::parse)]
    destination: Location,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Location {
    Local(String),
    Container { name: String, path: String },
}

impl Location {
    /// As in Docker, a local name with a colon needs a leading `./`, and a container's path starts at its root.
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.split_once(':').filter(|(name, _)| !name.contains('/') && !name.starts_with('.')) {
            Some(("", _) | (_, "")) => Err("write CONTAINER:PATH, such as web:/etc/nginx"),
            Some((name, path)) => Ok(Self::Container {
                name: name.to_owned(),
                path: format!("/{}", path.trim_start_matches('/')),
            }),
            None if text.is_empty() => Err("the path is empty"),
            None => Ok(Self::Local(text.to_owned())),
        }
    }
}

/// Returns the name that the copy of `path` gets in an existing folder, or `.` if only its content is copied.
fn name_of(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().filter(|name| !["", ".."].contains(name)).unwrap_or(".")
}

/// Copies in the direction that the arguments give.
pub async fn run(arguments: CopyArguments, session: &Session) -> Result<(), Failure> {
    match (arguments.source, arguments.destination) {
        (Location::Local(source), Location::Container { name, path }) => {
            upload(session, source, StartExecRequest { vm: name, copy_to: path, ..Default::default() }).await
        }
        (Location::Container { name, path }, Location::Local(destination)) => {
            download(
                session,
                StartExecRequest { vm: name, copy_from: path, ..Default::default() },
                &destination,
            )
            .await
        }
        _ => Err(Failure::new(
            Exit::Usage,
            "BAD_PATH",
            "cp",
            "exactly one of the two paths must be in a container",
        )
        .with_remedy("write it as CONTAINER:PATH, and a local name with a colon as ./NAME")),
    }
}

async fn upload(session: &Session, source: String, request: StartExecRequest) -> Result<(), Failure> {
    if source != STANDARD {
        pack::check(Path::new(&source))?;
    }
    let input = Input::spawn(move |writer| {
        let mut writer = BufWriter::with_capacity(PIECE_BYTES, writer);
        match source.as_str() {
            STANDARD => pack::wrap(io::stdin(), &mut writer)
                .map_err(|error| Failure::local("standard input", error))?,
            path => pack::pack(Path::new(path), name_of(path), &mut writer)?,
        }
        writer.flush().map_err(|error| Failure::local(source, error))
    });
    transfer(session, request, input, async |_| Ok(())).await
}

async fn download(session: &Session, request: StartExecRequest, path: &str) -> Result<(), Failure> {
    if path == STANDARD {
        // Refuses a terminal.
        Sink::create(Path::new(path))?;
        return transfer(session, request, Input::empty(), remote::print).await;
    }
    let failed = |error: io::Error| Failure::local(path, printable(&error.to_string()));
    let destination = Destination::new(path, name_of(&request.copy_from)).map_err(failed)?;
    let (mut sender, receiver) = pipe::pipe().map_err(failed)?;
    let archive = BufReader::with_capacity(
        PIECE_BYTES,
        io::PipeReader::from(receiver.into_blocking_fd().map_err(failed)?),
    );
    let unpacking = tokio::task::spawn_blocking(move || destination.unpack(archive));
    let forward = async move |chunk: OutputChunk| sender.write_all(&chunk.data).await.map_err(failed);
    let transferred = transfer(session, request, Input::empty(), forward).await;
    let unpacked = unpacking.await.unwrap_or_else(|error| Err(error.into())).map_err(failed);
    match transferred {
        Ok(()) => unpacked?.commit().map_err(failed),
        // The pipe breaks when unpacking fails, and that error names the cause.
        Err(failure) if failure.object == path => unpacked.and(Err(failure)),
        Err(failure) => Err(failure),
    }
}

/// Runs a copy's session, and turns the agent's messages into warnings or the failure.
pub async fn transfer(
    session: &Session,
    request: StartExecRequest,
    input: Input,
    mut archive: impl AsyncFnMut(OutputChunk) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (object, mut messages) = (format!("container {}", request.vm), Vec::new());
    let output = async |chunk: OutputChunk| {
        if !chunk.stderr {
            return archive(chunk).await;
        }
        messages.extend(chunk.data);
        messages.drain(..messages.len().saturating_sub(MESSAGES_BYTES_MAX));
        Ok(())
    };
    let code = Remote::start(session, request).await?.run(Some(input), output).await?;
    let mut lines: Vec<_> = String::from_utf8_lossy(&messages).lines().map(printable).collect();
    let cause =
        (code != 0).then(|| lines.pop().unwrap_or_else(|| format!("the copy ended with exit code {code}")));
    lines.iter().for_each(|line| warning(line));
    cause.map_or(Ok(()), |cause| Err(Failure::new(Exit::Failed, "COPY_FAILED", object, cause)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_read_as_in_docker() {
        let inside = Location::Container { name: "web".to_owned(), path: "/etc/a:b".to_owned() };
        assert_eq!(Location::parse("web:etc/a:b"), Ok(inside));
        for local in ["./a:b", "/a:b", "-"] {
            assert_eq!(Location::parse(local), Ok(Location::Local(local.to_owned())));
        }
        assert!(["", "web:", ":/etc"].iter().all(|text| Location::parse(text).is_err()));
        assert_eq!(["/etc/ssl/", "a", "a/.", "a/..", "/"].map(name_of), ["ssl", "a", ".", ".", "."]);
    }
}

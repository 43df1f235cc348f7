//! `poolctl container logs`: prints the output of a container's process.

use super::remote::{self, ATTEMPT_LIMIT};
use crate::{
    broken_pipe,
    client::{Client, call},
    failure::Failure,
    output::{Format, Object, warning},
    reference,
    session::Session,
};
use clap::Args;
use proto::v1::{self, OutputChunk, exec_service_client::ExecServiceClient};
use serde::Serialize;

/// `poolctl container logs …`
#[derive(Debug, Args)]
pub struct LogsArguments {
    /// Name or ID of the container
    #[arg(value_parser = reference::name)]
    container: String,
    /// Continue with live output until the container stops
    #[arg(long, short)]
    follow: bool,
    /// Begin with the last lines only
    #[arg(long, short = 'n', value_name = "LINES")]
    tail: Option<usize>,
}

/// Prints the output, each part on the stream that the process wrote it to.
pub async fn run(arguments: LogsArguments, session: &mut Session) -> Result<(), Failure> {
    let vm = remote::resolve(&session.client, &arguments.container).await?;
    let mut request = v1::ContainerLogsRequest { vm, ..Default::default() };
    let mut output = read(&session.client, &request).await?;
    if let Some(lines) = arguments.tail {
        keep_last_lines(&mut output.chunks, lines);
    }
    let follow = async {
        loop {
            for chunk in output.chunks {
                match session.output.format() {
                    Format::Table | Format::Wide | Format::Name => remote::print(chunk).await?,
                    Format::Json | Format::Yaml => session.output.stream(&LogView {
                        container: &arguments.container,
                        stream: if chunk.stderr { "stderr" } else { "stdout" },
                        text: &String::from_utf8_lossy(&chunk.data),
                    })?,
                }
            }
            if output.ended || !arguments.follow {
                return Ok(());
            }
            (request.boot, request.offset, request.wait) = (output.boot, output.next_offset, true);
            output = remote::retry(async || read(&session.client, &request).await).await?;
            if let skipped @ 1.. = output.skipped_bytes {
                warning(&format!(
                    "warning: {skipped} bytes of output were overwritten before they could be read"
                ));
            }
        }
    };
    if arguments.follow { broken_pipe::while_read(follow).await } else { follow.await }
}

/// Returns the last lines of a container's output.
pub async fn last_lines(session: &Session, vm: &str, count: usize) -> Result<String, Failure> {
    let request = v1::ContainerLogsRequest { vm: vm.to_owned(), ..Default::default() };
    let mut chunks = read(&session.client, &request).await?.chunks;
    keep_last_lines(&mut chunks, count);
    let bytes: Vec<u8> = chunks.into_iter().flat_map(|chunk| chunk.data).collect();
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads all output that is kept after the request's offset.
async fn read(client: &Client, request: &v1::ContainerLogsRequest) -> Result<v1::ContainerOutput, Failure> {
    call!(client, ExecServiceClient, logs, request.clone(), within ATTEMPT_LIMIT).await
}

/// Removes all but the last `count` lines. An unfinished line counts as one.
fn keep_last_lines(chunks: &mut Vec<OutputChunk>, count: usize) {
    let Some(breaks) = count.checked_sub(1) else { return chunks.clear() };
    let backwards = chunks.iter().enumerate().rev().flat_map(|(index, chunk)| {
        chunk.data.iter().enumerate().rev().map(move |(at, byte)| (index, at, *byte))
    });
    if let Some((index, at, _)) = backwards.skip(1).filter(|(.., byte)| *byte == b'\n').nth(breaks) {
        chunks[index].data.drain(..=at);
        chunks.drain(..index + usize::from(chunks[index].data.is_empty()));
    }
}

/// A piece of a container's output.
#[derive(Serialize)]
struct LogView<'a> {
    container: &'a str,
    stream: &'static str,
    /// The output, with invalid UTF-8 replaced.
    text: &'a str,
}

impl Object for LogView<'_> {
    const KIND: &'static str = "ContainerLog";
    const COLUMNS: &'static [&'static str] = &["STREAM", "TEXT"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.container.to_owned()
    }

    fn cells(&self) -> Vec<String> {
        [self.stream, self.text].map(str::to_owned).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_counts_lines_across_chunks() {
        for (output, count, expected) in [
            ("a\nb|b\n|c\n", 2, "b|b\n|c\n"),
            ("a\n|b\n", 1, "b\n"),
            ("a\nb", 1, "b"),
            ("a\n\n", 1, "\n"),
            ("a\nb\n", 3, "a\nb\n"),
            ("a\nb", 0, ""),
        ] {
            let chunk = |text: &str| OutputChunk { data: text.into(), stderr: false };
            let parse = |text: &str| text.split_terminator('|').map(chunk).collect::<Vec<_>>();
            let mut chunks = parse(output);
            keep_last_lines(&mut chunks, count);
            assert_eq!(chunks, parse(expected), "{output:?}, {count}");
        }
    }
}

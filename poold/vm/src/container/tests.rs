//! Tests against scripted agents that misbehave.

use super::*;
use guest_protocol::{Chunk, Frame, FrameReader, Output, Refusal, Status};
use proto::v1::exec_call::Request as Call;
use tokio::sync::watch;
use tokio::time::{Instant, interval, timeout};
use tonic::Code;

/// Starts a container whose agent responds as `respond` says, with noise and a foreign response before each frame.
async fn container(mut respond: impl FnMut(Request) -> Option<Response> + Send + 'static) -> Arc<Container> {
    let port = PortLink::new();
    port.set_open(true);
    let container = Container::spawn(port.clone(), ConsoleRing::default());
    container.link.set_presence(Presence::Running);
    tokio::spawn(async move {
        let (mut reader, mut polls) = (FrameReader::default(), interval(POLL_INTERVAL));
        loop {
            for frame in reader.push(&port.next(usize::MAX)) {
                let Frame::Request { id, request, .. } = frame else { continue };
                let foreign =
                    Frame::Response { id: !id, response: Response::Done, data: Vec::new() }.encode();
                port.put(&[&foreign[..], &foreign[..9]].concat());
                if let Some(response) = respond(request) {
                    port.put(&Frame::Response { id, response, data: b"data".to_vec() }.encode());
                }
            }
            polls.tick().await;
        }
    });
    container.link.wait_until_open().await;
    container
}

async fn refusal(container: &Container, call: Call) -> tonic::Status {
    container.serve(v1::ExecCall { request: Some(call) }).await.unwrap_err()
}

fn read(offset: u64) -> Call {
    Call::Read(v1::ReadExecRequest { offset, ..Default::default() })
}

fn output(offset: u64, data: &[u8], stderr: bool) -> v1::ContainerOutput {
    let chunks = vec![v1::OutputChunk { data: data.to_vec(), stderr }];
    v1::ContainerOutput { chunks, next_offset: offset + data.len() as u64, ..Default::default() }
}

fn text(log: &Log) -> Vec<u8> {
    log.output().chunks.into_iter().flat_map(|chunk| chunk.data).collect()
}

#[tokio::test]
async fn a_silent_agent_is_first_late_and_then_hung() {
    let container = container(|_| None).await;
    assert_eq!(refusal(&container, Call::Close(Default::default())).await.code(), Code::Unavailable);
    assert_eq!(container.link.note_silence(Instant::now() + Duration::from_secs(30)), CallError::Hung);
    container.link.set_presence(Presence::Paused);
    assert_eq!(refusal(&container, read(0)).await.code(), Code::Unavailable);
    assert_eq!(refusal(&container, Call::Start(Default::default())).await.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn a_lost_status_is_requested_again_and_its_text_is_sanitised() {
    let mut requests = 0;
    let container = container(move |request| {
        let Request::Status { .. } = request else { return None };
        requests += 1;
        (requests > 1)
            .then(|| Response::Status(Status { problem: "\x1b[2J".repeat(999), ..Status::default() }))
    })
    .await;
    let (mut polls, begun) = (interval(POLL_INTERVAL), Instant::now());
    while container.status().is_none() {
        assert!(polls.tick().await < begun + Duration::from_secs(60), "no status has arrived");
    }
    assert_eq!(container.status().unwrap().problem, "?[2J".repeat(TEXT_CHARS_MAX / 4));
}

#[tokio::test]
async fn inconsistent_responses_are_refused() {
    let container = container(|request| {
        let output = |bytes, next_offset| {
            Response::Output(Output {
                chunks: vec![Chunk { bytes, stderr: false }],
                next_offset,
                ..Output::default()
            })
        };
        Some(match request {
            Request::Read { offset: 0, .. } => output(usize::MAX, 4),
            Request::Read { offset: 1, .. } => output(4, 3),
            Request::Read { offset: 2, .. } => Response::Unknown,
            Request::Read { .. } => Response::Refused { reason: Refusal::Failed, message: "a\nb".to_owned() },
            _ => output(4, u64::MAX),
        })
    })
    .await;
    for offset in 0..3 {
        assert_eq!(refusal(&container, read(offset)).await.message(), CallError::Invalid.to_string());
    }
    assert_eq!(refusal(&container, read(3)).await.message(), "a?b");
    assert_eq!(text(&lock(&container.log)), b"data");
}

#[test]
fn the_console_gets_each_byte_once_across_a_migration() {
    let (source, mut target) = (ConsoleRing::default(), ConsoleRing::default());
    Log::new(source.clone()).append(output(0, b"one\nt", false));
    target.restore(&source.history()).unwrap();
    let mut log = Log::new(target.clone());
    for (offset, data) in [(0, "one\ntwo\r"), (0, "o"), (4, "two\r\n3")] {
        log.append(output(offset, data.as_bytes(), false));
    }
    assert_eq!(text(&log), b"one\ntwo\r\n3");
    assert_eq!(target.read_from(0).0, b"one\r\ntwo\r\n3");
}

#[test]
fn the_log_is_bounded_and_contiguous() {
    let mut log = Log::default();
    (0..100_000).for_each(|offset| log.append(output(offset, b"x", offset % 2 == 0)));
    assert_eq!(log.output().chunks.len(), 32 << 10);
    (0..6).for_each(|_| log.append(output(log.end(), &vec![b'y'; 200_000], false)));
    assert!(text(&log) == vec![b'y'; CONSOLE_RING_BYTES]);
    log.append(output(log.end() + 1, b"z", false));
    assert_eq!(text(&log), b"z");
}

#[tokio::test]
async fn the_time_and_known_names_are_sent_again_after_a_pause() {
    let (counter, mut counts) = watch::channel((0, 0));
    let container = container(move |request| {
        match request {
            Request::ReadClock => return Some(Response::Clock { time_ns: 7 }),
            Request::AdjustClock { time_ns: 7, offset_ns: 1.. } => {
                counter.send_modify(|(clock, _)| *clock += 1)
            }
            Request::SetHosts => counter.send_modify(|(_, names)| *names += 1),
            _ => return None,
        }
        Some(Response::Done)
    })
    .await;
    let mut reach = async |clock, names| {
        let reached = counts.wait_for(|counts| counts.0 >= clock && counts.1 >= names);
        *timeout(Duration::from_secs(30), reached).await.unwrap().unwrap()
    };
    let hosts = watch::Sender::new(None);
    container.follow_host(hosts.subscribe());
    assert_eq!(reach(1, 0).await.1, 0);
    hosts.send_replace(Some("10.0.0.2 db\n".to_owned()));
    let (clock, names) = reach(1, 1).await;
    container.link.set_presence(Presence::Paused);
    container.link.set_presence(Presence::Running);
    reach(clock + 1, names + 1).await;
}

#[test]
fn the_reported_usage_is_bounded() {
    let paths = (0..99).map(|index| format!("/v{index}")).chain(["/".repeat(513), "/\x1b".to_owned()]);
    let usage = bounded_usage(paths.map(|path| (path, 999)).collect());
    assert_eq!(usage.len(), MOUNTS_MAX);
    assert!(usage.iter().all(|(path, percent)| path.starts_with("/v") && *percent == 100));
}

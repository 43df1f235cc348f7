//! The client against a peer that stalls and lies.

use super::commands::{Cont, QueryStatus, Stop};
use super::*;
use std::io::Write as _;

fn connect() -> (Qmp, UnixStream) {
    let (ours, peer) = UnixStream::pair().unwrap();
    (Qmp::new(ours).unwrap(), peer)
}

fn status_after(message: &str) -> Result<String, QmpError> {
    let (qmp, mut peer) = connect();
    let pending = qmp.send(&QueryStatus {}).unwrap();
    let message = message.to_owned();
    std::thread::spawn(move || writeln!(peer, "{message}"));
    pending.wait(REPLY_TIMEOUT).map(|reply| reply.status)
}

#[test]
fn every_wrong_answer_is_an_error() {
    let command = QueryStatus::NAME;
    assert_eq!(status_after(r#"{"id":1,"return":{"status":"paused"}}"#).unwrap(), "paused");
    let refused = QmpError::Refused { command, description: "no [2J".to_owned() };
    assert_eq!(status_after(r#"{"id":1,"error":{"desc":"no\u001b[2J"}}"#), Err(refused));
    for reply in [r#"{"id":1}"#, r#"{"id":1,"return":7}"#] {
        assert_eq!(status_after(reply), Err(QmpError::InvalidReply { command }));
    }
    let endless = format!(r#"{{"id":1,"return":"{}"}}"#, "x".repeat(2 << 20));
    for message in [r#"{"id":2,"return":{}}"#, "[]", "hello", &"[".repeat(100_000), &endless] {
        assert_eq!(status_after(message), Err(QmpError::InvalidMessage));
    }
    assert_eq!(status_after(r#"{"event":"SHUTDOWN"}"#), Err(QmpError::Closed));
}

#[test]
fn a_silent_peer_never_blocks_the_sender() {
    let (qmp, _peer) = connect();
    let timeout = Some(QmpError::Timeout { command: "stop" });
    for _ in 0..PENDING_MAX {
        assert_eq!(qmp.send(&Stop {}).unwrap().wait(Duration::ZERO).err(), timeout);
    }
    assert_eq!(qmp.send(&Stop {}).err(), timeout);
}

#[test]
fn a_late_stop_event_does_not_count_while_cont_is_unanswered() {
    let (qmp, mut peer) = connect();
    let (events, cont) = (qmp.subscribe(), qmp.send(&Cont {}).unwrap());
    peer.write_all(b"{\"event\":\"STOP\"}\n").unwrap();
    assert_eq!(events.recv().unwrap().name, "STOP");
    assert!(!qmp.wait_stopped(Duration::ZERO));
    peer.write_all(b"{\"event\":\"RESUME\"}\n{\"id\":1,\"return\":{}}\n").unwrap();
    cont.wait(REPLY_TIMEOUT).unwrap();
    assert!(!qmp.wait_stopped(Duration::ZERO));
    peer.write_all(b"{\"event\":\"STOP\"}\n").unwrap();
    assert!(qmp.wait_stopped(REPLY_TIMEOUT));
}

#[test]
fn a_flood_of_events_neither_grows_a_queue_nor_holds_back_replies() {
    let (qmp, mut peer) = connect();
    let (events, stop) = (qmp.subscribe(), qmp.send(&Stop {}).unwrap());
    peer.write_all(&b"{\"event\":\"RESET\"}\n".repeat(3 * EVENTS_MAX)).unwrap();
    peer.write_all(b"{\"id\":1,\"return\":{}}\n").unwrap();
    stop.wait(REPLY_TIMEOUT).unwrap();
    assert_eq!(events.try_iter().count(), EVENTS_MAX);
}

//! Matches the guest agent's replies in the byte stream to the commands that were sent.
//!
//! ```text
//!  lost ──begin──▶ synchronising ── mark, then our number ──▶ idle ⇄ waiting
//!    ▲                  │ late                                          │ late, too long
//!    └──────────────────┴───────────────────────────────────────────────┘
//! ```
//! Replies carry no request id, so after a timeout the next line could answer either command. Both ends then
//! resynchronise with `guest-sync-delimited`, whose reply the agent prefixes with a byte that never occurs in JSON.

use serde::Serialize;
use serde_json::json;

/// Maximum size of a reply in bytes, enough for a list of hundreds of interfaces.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Sentinel byte that precedes the reply to a resynchronisation. Sent before a command, it makes the agent discard any
/// partial input.
const MARK: u8 = 0xff;

/// Maximum size of the guest agent's reply to a resynchronisation, after the sentinel byte. The reply is a JSON object
/// with one number.
const NUMBER_BYTES_MAX: usize = 64;

/// State machine of the guest agent protocol. It does no I/O.
#[derive(Debug, Default)]
pub struct Conversation {
    state: State,
    line: Vec<u8>,
    last_number: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    /// The stream from the guest agent is out of sync, so all input is discarded.
    #[default]
    Lost,
    /// Resynchronising with the guest agent: waiting for the sentinel byte that precedes its sync reply.
    Unmarked,
    /// Resynchronising with the guest agent: the sentinel byte has arrived, and the reply with the sync number follows.
    Marked,
    /// The session is synchronised, and no command to the guest agent is waiting for a reply.
    Idle,
    /// A command was sent to the guest agent, and its reply is outstanding.
    Waiting,
}

/// Result of parsing input from the guest agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentInput {
    /// The stream to the guest agent is synchronised again, so commands can be sent.
    Synchronised,
    /// The guest agent's complete reply to the outstanding command.
    Line(Vec<u8>),
    /// The guest agent's reply exceeds the size limit.
    TooLong,
}

impl Conversation {
    /// Returns whether the next command can be sent to the guest agent.
    pub fn is_idle(&self) -> bool {
        self.state == State::Idle
    }

    /// Marks the guest agent's stream as out of sync and abandons any outstanding reply.
    pub fn lose(&mut self) {
        self.state = State::Lost;
        self.line.clear();
    }

    /// Starts resynchronising the stream with the guest agent, and returns the `guest-sync-delimited` request to send.
    pub fn begin(&mut self) -> Vec<u8> {
        self.line.clear();
        self.state = State::Unmarked;
        self.last_number = self.last_number.wrapping_add(1);
        let mut bytes = vec![MARK];
        bytes.extend(question("guest-sync-delimited", &json!({ "id": self.last_number })));
        bytes
    }

    /// Encodes a guest agent command, and records that its reply is now awaited.
    pub fn ask(&mut self, command: &str, arguments: &impl Serialize) -> Vec<u8> {
        self.line.clear();
        self.state = State::Waiting;
        question(command, arguments)
    }

    /// Parses received bytes up to the first complete reply. Any bytes after it are unsolicited and are discarded.
    pub fn parse_input(&mut self, bytes: &[u8]) -> Option<AgentInput> {
        for &byte in bytes {
            match (self.state, byte) {
                (State::Lost | State::Idle, _) => return None,
                (State::Unmarked | State::Marked, MARK) => {
                    self.line.clear();
                    self.state = State::Marked;
                }
                (State::Unmarked, _) => {}
                (State::Marked, b'\n') => {
                    self.state = if self.is_our_number() { State::Idle } else { State::Unmarked };
                    self.line.clear();
                    if self.state == State::Idle {
                        return Some(AgentInput::Synchronised);
                    }
                }
                (State::Marked, _) if self.line.len() >= NUMBER_BYTES_MAX => self.state = State::Unmarked,
                (State::Waiting, b'\n') => {
                    self.state = State::Idle;
                    return Some(AgentInput::Line(std::mem::take(&mut self.line)));
                }
                (State::Waiting, _) if self.line.len() >= ANSWER_BYTES_MAX => {
                    self.lose();
                    return Some(AgentInput::TooLong);
                }
                (State::Marked | State::Waiting, _) => self.line.push(byte),
            }
        }
        None
    }

    /// Returns whether the line read from the guest agent answers the latest sync request, not an earlier one.
    fn is_our_number(&self) -> bool {
        let answer: Option<serde_json::Value> = serde_json::from_slice(&self.line).ok();
        answer.is_some_and(|answer| answer["return"] == json!(self.last_number))
    }
}

fn question(command: &str, arguments: &impl Serialize) -> Vec<u8> {
    let mut bytes = json!({ "execute": command, "arguments": arguments }).to_string().into_bytes();
    bytes.push(b'\n');
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a guest agent `Conversation` that has completed its synchronisation handshake, which is checked too.
    fn begun() -> Conversation {
        let mut talk = Conversation::default();
        assert!(talk.begin().starts_with(b"\xff{"));
        assert_eq!(talk.parse_input(b"\xff{\"return\": 1}\n"), Some(AgentInput::Synchronised));
        talk
    }

    #[test]
    fn answers_to_questions_that_were_given_up_are_passed_over() {
        let mut talk = begun();
        talk.ask("guest-info", &json!({}));
        talk.lose();
        talk.begin();
        // Stale input is skipped: the abandoned command's reply, an earlier resynchronisation's reply, and a partial
        // reply.
        assert_eq!(talk.parse_input(b"{\"return\": {}}\n\xff{\"return\": 1}\n\xff{\"retu"), None);
        assert_eq!(talk.parse_input(b"\xff{\"return\":"), None);
        assert_eq!(talk.parse_input(b" 2}\n{\"return\": 7}\n"), Some(AgentInput::Synchronised));
        assert!(talk.is_idle());
        let asked = talk.ask("guest-ping", &json!({}));
        assert!(asked.ends_with(b"\n") && !asked.contains(&MARK));
        let asked: serde_json::Value = serde_json::from_slice(&asked).unwrap();
        assert_eq!(asked, json!({ "execute": "guest-ping", "arguments": {} }));
        assert_eq!(talk.parse_input(b"{\"return\""), None);
        assert_eq!(talk.parse_input(b": {}}\nmore\n"), Some(AgentInput::Line(b"{\"return\": {}}".to_vec())));
        assert_eq!(talk.parse_input(b"nobody has asked\n"), None);
    }

    #[test]
    fn an_endless_answer_takes_bounded_memory() {
        let mut talk = begun();
        talk.ask("guest-info", &json!({}));
        let heard = (0..100).find_map(|_| talk.parse_input(&[b'x'; 64 << 10]));
        assert_eq!(heard, Some(AgentInput::TooLong));
        assert!(talk.line.is_empty() && !talk.is_idle());
        talk.begin();
        assert_eq!(talk.parse_input(&[[MARK].as_slice(), &[b'x'; 1 << 20]].concat()), None);
        assert!(talk.line.len() <= NUMBER_BYTES_MAX);
    }
}

//! Tests the guest agent client against well-behaved and misbehaving agents.

use super::*;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Instant;

/// Timeout for test conditions, long enough for a busy host.
const PATIENCE: Duration = Duration::from_secs(30);

/// A fake agent: maps a command and its arguments to the raw reply.
type Behaviour = Box<dyn FnMut(&str, &Value) -> Vec<u8> + Send>;

/// A fake agent port whose agent replies immediately or never.
#[derive(Default)]
struct Guest {
    inner: Mutex<Inner>,
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct Inner {
    is_open: bool,
    openings: u64,
    behaviour: Option<Behaviour>,
    partial: Vec<u8>,
    answers: VecDeque<u8>,
    asked: Vec<String>,
}

impl Guest {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    /// Simulates a guest agent that opens the port and answers each command with `behaviour`.
    fn open(&self, behaviour: impl FnMut(&str, &Value) -> Vec<u8> + Send + 'static) {
        let mut inner = self.inner();
        let (openings, asked) = (inner.openings + 1, std::mem::take(&mut inner.asked));
        let behaviour: Option<Behaviour> = Some(Box::new(behaviour));
        *inner = Inner { is_open: true, openings, behaviour, asked, ..Inner::default() };
        drop(inner);
        self.tell();
    }

    /// Simulates the agent dying, which closes the port.
    fn close(&self) {
        self.inner().is_open = false;
        self.tell();
    }

    fn tell(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    fn times_asked(&self, command: &str) -> usize {
        self.inner().asked.iter().filter(|asked| *asked == command).count()
    }
}

impl Port for Guest {
    fn opening(&self) -> Option<u64> {
        let inner = self.inner();
        inner.is_open.then_some(inner.openings)
    }

    fn receive(&self) -> Vec<u8> {
        self.inner().answers.drain(..).collect()
    }

    fn send(&self, bytes: &[u8]) -> Result<(), PortFull> {
        let mut inner = self.inner();
        inner.partial.extend(bytes);
        while let Some(end) = inner.partial.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = inner.partial.drain(..=end).collect();
            // Like the real guest agent, discard everything up to the last 0xff sentinel byte.
            let begin = line.iter().rposition(|byte| *byte == 0xff).map_or(0, |mark| mark + 1);
            let question: Value = serde_json::from_slice(&line[begin..]).unwrap();
            let command = question["execute"].as_str().unwrap().to_owned();
            let answer = inner.behaviour.as_mut().unwrap()(&command, &question["arguments"]);
            inner.asked.push(command);
            inner.answers.extend(answer);
        }
        drop(inner);
        self.tell();
        Ok(())
    }

    fn listen(&self, listener: Box<dyn Fn() + Send + Sync>) {
        assert!(self.listener.set(listener).is_ok());
    }
}

fn value(value: &Value) -> Vec<u8> {
    format!("{}\n", json!({ "return": value })).into_bytes()
}

fn refusal(cause: &str) -> Vec<u8> {
    format!("{}\n", json!({ "error": { "class": "GenericError", "desc": cause } })).into_bytes()
}

/// Returns the reply that a working `qemu-guest-agent` would give to `command`.
fn honest(command: &str, arguments: &Value) -> Vec<u8> {
    match command {
        "guest-sync-delimited" => [vec![0xff], value(&arguments["id"])].concat(),
        "guest-fsfreeze-status" => value(&json!("thawed")),
        "guest-fsfreeze-freeze" | "guest-fsfreeze-thaw" => value(&json!(2)),
        "guest-info" => value(&json!({ "version": "7.2.0", "supported_commands": [] })),
        "guest-get-osinfo" => value(&json!({ "pretty-name": "Debian GNU/Linux 12", "id": "debian" })),
        "guest-get-host-name" => value(&json!({ "host-name": "web\u{1b}[2J" })),
        "guest-network-get-interfaces" => {
            let address = json!({ "ip-address": "10.7.0.9", "prefix": 24 });
            value(
                &json!([{ "name": "eth0", "hardware-address": "0a:00:00:00:00:07", "ip-addresses": [address] }]),
            )
        }
        "guest-set-user-password" if arguments["username"] == "nobody" => refusal("there is no such user"),
        "guest-set-user-password" | "guest-set-time" => value(&json!({})),
        _ => Vec::new(),
    }
}

fn limits() -> Limits {
    let ms = Duration::from_millis;
    Limits {
        answer: ms(50),
        hooks: ms(100),
        frozen: ms(300),
        thaw_interval: ms(5),
        alarm: ms(100),
        poll_intervals: (ms(5), ms(20)),
    }
}

fn start() -> (Arc<Guest>, GuestAgent) {
    let guest = Arc::new(Guest::default());
    (guest.clone(), GuestAgent::spawn(guest, Box::new(|| true), limits()))
}

/// Waits until `condition` holds for what the VM process knows about its guest agent.
async fn until(agent: &GuestAgent, what: &str, condition: impl Fn(&AgentView) -> bool) {
    let begun = Instant::now();
    while !condition(&agent.view()) {
        assert!(begun.elapsed() < PATIENCE, "waited in vain for {what}: {:?}", agent.view());
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn an_agent_tells_what_its_guest_is() {
    let (guest, agent) = start();
    assert_eq!(agent.freeze().await.unwrap_err(), AgentError::Absent);
    guest.open(honest);
    until(&agent, "its addresses", |view| !view.nics.is_empty()).await;
    let view = agent.view();
    assert_eq!((view.state, view.version.as_str()), (AgentState::Connected, "7.2.0"));
    assert_eq!((view.system.as_str(), view.host_name.as_str()), ("Debian GNU/Linux 12", "web?[2J"));
    let password = |user: &str| Change::Password {
        user: user.to_owned(),
        password: "secret".to_owned(),
        is_hash: false,
    };
    agent.change(password("debian")).await.unwrap();
    let refused = agent.change(password("nobody")).await.unwrap_err().to_string();
    assert!(refused.contains("there is no such user"), "{refused}");
    agent.change(Change::Shutdown).await.expect("a guest that goes down says nothing");
    guest.close();
    until(&agent, "its end", |view| *view == AgentView::default()).await;
}

#[tokio::test]
async fn file_systems_stand_still_until_a_snapshot_is_taken_and_never_for_long() {
    let (guest, agent) = start();
    guest.open(honest);
    let thaws = || guest.times_asked("guest-fsfreeze-thaw");
    let frozen = agent.freeze().await.unwrap();
    assert!(frozen.holds());
    assert_eq!(thaws(), 0);
    drop(frozen);
    until(&agent, "the thaw", |_| thaws() == 1).await;
    let frozen = agent.freeze().await.unwrap();
    until(&agent, "the end of its time", |_| thaws() == 2).await;
    assert!(!frozen.holds(), "whoever took too long hears of it");
}

#[tokio::test]
async fn a_thaw_is_repeated_until_it_is_confirmed_whoever_dies() {
    let (guest, agent) = start();
    // Simulate a guest agent that hangs during the file system freeze and then dies.
    guest.open(|command, arguments| match command {
        "guest-fsfreeze-freeze" | "guest-fsfreeze-thaw" => Vec::new(),
        _ => honest(command, arguments),
    });
    assert!(matches!(agent.freeze().await, Err(AgentError::Silent { .. })));
    guest.close();
    until(&agent, "an alarm", |view| view.is_stuck).await;
    assert_eq!(agent.freeze().await.unwrap_err(), AgentError::Frozen);
    // Restart the agent, and make it ignore the first three thaw commands.
    let mut left = 3;
    guest.open(move |command, arguments| match command {
        "guest-fsfreeze-thaw" if left > 0 => {
            left -= 1;
            Vec::new()
        }
        _ => honest(command, arguments),
    });
    until(&agent, "the thaw", |view| !view.is_stuck && view.state == AgentState::Connected).await;
    assert!(guest.times_asked("guest-fsfreeze-thaw") >= 4);
}

#[tokio::test]
async fn an_agent_is_not_blamed_for_a_guest_that_was_paused_while_it_was_frozen() {
    let (guest, runs) = (Arc::new(Guest::default()), Arc::new(AtomicBool::new(true)));
    let (is_known, is_so) = (runs.clone(), runs.clone());
    let agent = GuestAgent::spawn(guest.clone(), Box::new(move || is_known.load(Ordering::SeqCst)), limits());
    guest.open(move |command, arguments| match is_so.load(Ordering::SeqCst) {
        true => honest(command, arguments),
        false => Vec::new(),
    });
    let frozen = agent.freeze().await.unwrap();
    runs.store(false, Ordering::SeqCst);
    drop(frozen);
    let attempts = || guest.times_asked("guest-sync-delimited");
    let before = attempts();
    // Wait for enough failed attempts to pass the time after which the agent would be reported as stuck; each attempt
    // takes half of that time.
    until(&agent, "many attempts", |_| attempts() > before + 6).await;
    assert!(!agent.view().is_stuck);
    runs.store(true, Ordering::SeqCst);
    until(&agent, "the thaw", |view| !view.is_stuck && view.state == AgentState::Connected).await;
    assert!(guest.times_asked("guest-fsfreeze-thaw") >= 2);
}

#[tokio::test]
async fn a_guest_that_came_here_frozen_goes_on() {
    let (guest, agent) = start();
    let mut is_frozen = true;
    guest.open(move |command, arguments| match command {
        "guest-fsfreeze-status" if is_frozen => value(&json!("frozen")),
        "guest-fsfreeze-thaw" => {
            is_frozen = false;
            value(&json!(1))
        }
        // The real qemu guest agent refuses these two commands while the guest's file systems are frozen.
        "guest-info" | "guest-get-osinfo" if is_frozen => refusal("the command is disabled"),
        _ => honest(command, arguments),
    });
    until(&agent, "its first words", |view| !view.version.is_empty()).await;
    assert_eq!(guest.times_asked("guest-fsfreeze-thaw"), 1);
}

#[tokio::test]
async fn the_clock_is_set_by_an_agent_that_was_silent_at_first() {
    let (guest, agent) = start();
    let setting = tokio::spawn(agent.clone().set_clock());
    guest.open(|_, _| Vec::new());
    until(&agent, "its silence", |view| view.state == AgentState::Silent).await;
    assert!(!setting.is_finished() && guest.times_asked("guest-set-time") == 0);
    guest.open(honest);
    tokio::time::timeout(PATIENCE, setting).await.unwrap().unwrap();
    assert!(guest.times_asked("guest-set-time") > 0);
}

/// Returns a fake agent without `hwclock`, in a guest whose clock is `behind_s` seconds behind.
fn without_hwclock(behind_s: u64) -> impl FnMut(&str, &Value) -> Vec<u8> {
    move |command, arguments| match command {
        "guest-set-time" => refusal("this feature or command is not currently supported"),
        "guest-get-time" => {
            let now = std::time::UNIX_EPOCH.elapsed().unwrap();
            value(&json!((now.as_secs() - behind_s) * 1_000_000_000))
        }
        _ => honest(command, arguments),
    }
}

#[tokio::test]
async fn a_clock_that_the_agent_can_not_set_is_shown_until_it_is_right() {
    let (guest, agent) = start();
    // The reported clock problem must clear with either fix: the operator installs `hwclock`, or NTP sets the guest's
    // clock.
    let cures: [Behaviour; 2] = [Box::new(honest), Box::new(without_hwclock(0))];
    for cure in cures {
        guest.open(without_hwclock(3600));
        tokio::time::timeout(PATIENCE, agent.clone().set_clock()).await.unwrap();
        guest.close();
        until(&agent, "its end", |view| view.state == AgentState::Absent).await;
        let problem = agent.view().clock_problem.unwrap().to_string();
        assert!(problem.contains("install util-linux-extra"), "{problem}");
        guest.open(cure);
        until(&agent, "the right time", |view| view.clock_problem.is_none()).await;
    }
}

#[tokio::test]
async fn a_key_that_selinux_keeps_out_is_refused_with_the_remedy() {
    let (guest, agent) = start();
    guest.open(|command, arguments| match (command, arguments["username"].as_str()) {
        ("guest-ssh-add-authorized-keys", Some("rocky")) => {
            refusal("failed to create directory '/home/rocky/.ssh': File exists")
        }
        ("guest-ssh-add-authorized-keys", _) => refusal("failed to lookup user 'nobody'"),
        _ => honest(command, arguments),
    });
    for (user, has_remedy) in [("rocky", true), ("nobody", false)] {
        let keys = Change::SshKeys { user: user.to_owned(), keys: Vec::new(), replace: false };
        let refused = agent.change(keys).await.unwrap_err().to_string();
        assert_eq!(refused.contains("setsebool -P virt_qemu_ga_manage_ssh on"), has_remedy, "{refused}");
    }
}

#[tokio::test]
async fn an_agent_that_missed_an_answer_is_heard_again() {
    let (guest, agent) = start();
    let mut hangs = true;
    guest.open(move |command, arguments| match command {
        "guest-get-osinfo" if std::mem::take(&mut hangs) => Vec::new(),
        _ => honest(command, arguments),
    });
    until(&agent, "its addresses", |view| !view.nics.is_empty()).await;
    assert_eq!(agent.view().state, AgentState::Connected);
}

#[tokio::test]
async fn no_answer_harms_this_process_or_is_taken_for_another_one() {
    let (guest, agent) = start();
    let mut turn = 0;
    guest.open(move |command, arguments| {
        turn += 1;
        match turn % 7 {
            0 => vec![b'x'; 3 << 20],
            1 => b"{\"return\": \n".to_vec(),
            2 => Vec::new(),
            3 => [honest(command, arguments), honest("guest-info", arguments)].concat(),
            4 => value(&json!("x".repeat(100_000))),
            _ => honest(command, arguments),
        }
    });
    until(&agent, "many questions", |_| guest.inner().asked.len() > 100).await;
    let view = agent.view();
    assert!(view.version.is_empty() || view.version == "7.2.0", "{view:?}");
    assert!(view.host_name.len() <= 64 && view.nics.len() <= 1, "{view:?}");
    guest.open(honest);
    until(&agent, "an honest one", |view| view.state == AgentState::Connected && !view.nics.is_empty()).await;
}

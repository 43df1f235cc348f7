//! The commands of QEMU's guest agent that the VM process sends, so that it treats a container like any other guest.

use crate::child::{self, Place};
use crate::inside::accounts::{self, OldKeys};
use crate::inside::command::hash_password;
use crate::machine::disks::Disks;
use crate::supervisor::Supervisor;
use crate::sys;
use anyhow::{Context as _, Result, anyhow, bail};
use guest_protocol::Content;
use nix::time::{ClockId, clock_settime};
use nix::unistd::Pid;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs::File;
use std::time::{Duration, Instant, SystemTime};

/// Discards partial input, and precedes the reply to `guest-sync-delimited`.
const MARK: u8 = 0xff;

/// The size of the host's send buffer.
const LINE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct QemuAgent {
    line: Vec<u8>,
    /// The child that carries out the current command, and its report pipe.
    job: Option<(Pid, File)>,
}

#[derive(Deserialize)]
struct Command {
    execute: String,
    #[serde(default)]
    arguments: Arguments,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Arguments {
    id: u64,
    time: Option<u64>,
    username: String,
    password: Content,
    crypted: bool,
    keys: Vec<String>,
    reset: bool,
}

impl QemuAgent {
    /// Consumes bytes from the host, and returns the replies.
    pub fn handle(&mut self, bytes: &[u8], disks: &mut Disks, supervisor: &mut Supervisor) -> Vec<u8> {
        let mut replies = Vec::new();
        for &byte in bytes {
            match byte {
                MARK => *self = Self::default(),
                b'\n' => match serde_json::from_slice::<Command>(&std::mem::take(&mut self.line)) {
                    Ok(command) => {
                        replies.extend((command.execute == "guest-sync-delimited").then_some(MARK));
                        replies.extend(
                            self.execute(command, disks, supervisor)
                                .transpose()
                                .map(reply)
                                .unwrap_or_default(),
                        );
                    }
                    Err(_) => replies.extend(reply(Err(anyhow!("the command is malformed")))),
                },
                _ if self.line.len() < LINE_BYTES_MAX => self.line.push(byte),
                _ => {}
            }
        }
        replies
    }

    /// Returns the reply to the current command if this child has carried it out.
    pub fn reaped(&mut self, pid: Pid, code: u32) -> Option<Vec<u8>> {
        let (_, pipe) = self.job.take_if(|(job, _)| *job == pid)?;
        let mut report = String::new();
        child::read_report(&pipe, &mut report);
        Some(reply(match (code, report.trim()) {
            (0, _) => Ok(json!({})),
            (_, "") => Err(anyhow!("the change was interrupted")),
            (_, cause) => Err(anyhow!("{cause}")),
        }))
    }

    /// Returns `None` if the reply comes later or never.
    fn execute(
        &mut self,
        command: Command,
        disks: &mut Disks,
        supervisor: &mut Supervisor,
    ) -> Result<Option<Value>> {
        let Arguments { id, time, username, password: Content(password), crypted, keys, reset } =
            command.arguments;
        Ok(Some(match command.execute.as_str() {
            "guest-sync-delimited" => id.into(),
            "guest-info" => json!({ "version": env!("CARGO_PKG_VERSION") }),
            "guest-get-osinfo" => json!({ "pretty-name": system_name().unwrap_or_default() }),
            "guest-get-host-name" => json!({ "host-name": nix::unistd::gethostname()?.to_string_lossy() }),
            "guest-network-get-interfaces" => interfaces()?,
            "guest-fsfreeze-status" => if disks.is_frozen() { "frozen" } else { "thawed" }.into(),
            "guest-fsfreeze-freeze" => disks.freeze()?.into(),
            "guest-fsfreeze-thaw" => disks.thaw()?.into(),
            "guest-get-time" => (SystemTime::UNIX_EPOCH.elapsed()?.as_nanos() as u64).into(),
            "guest-set-time" => {
                clock_settime(
                    ClockId::CLOCK_REALTIME,
                    Duration::from_nanos(time.context("the time is missing")?).into(),
                )?;
                json!({})
            }
            "guest-shutdown" => {
                supervisor.stop(Instant::now());
                return Ok(None);
            }
            "guest-set-user-password" => {
                return self.start_job(supervisor, || {
                    let hash = if crypted { String::from_utf8(password)? } else { hash_password(&password)? };
                    accounts::set_password(&username, &hash)
                });
            }
            "guest-ssh-add-authorized-keys" => {
                let old = if reset { OldKeys::Remove } else { OldKeys::Keep };
                return self.start_job(supervisor, || accounts::authorize(&username, &keys, old));
            }
            other => bail!("a container's agent has no command {other:.64}"),
        }))
    }

    fn start_job(
        &mut self,
        supervisor: &Supervisor,
        job: impl FnOnce() -> Result<()>,
    ) -> Result<Option<Value>> {
        let init = supervisor.init().context("the container's process is not running")?;
        let (pipe, report) = sys::output_pipe()?;
        self.job = Some((child::spawn(Place::Container(init), [None; 3], Some(&report), |_| job())?, pipe));
        Ok(None)
    }
}

fn reply(result: Result<Value>) -> Vec<u8> {
    let reply = match result {
        Ok(value) => json!({ "return": value }),
        Err(error) => json!({ "error": { "class": "GenericError", "desc": format!("{error:#}") } }),
    };
    format!("{reply}\n").into_bytes()
}

fn system_name() -> Option<String> {
    let text = ["/etc/os-release", "/usr/lib/os-release"].into_iter().find_map(sys::root_text)?;
    Some(
        text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?.trim_matches(['"', '\'']).to_owned(),
    )
}

fn interfaces() -> Result<Value> {
    let all: Vec<_> = nix::ifaddrs::getifaddrs()?
        .filter_map(|entry| Some((entry.interface_name, entry.address?)))
        .collect();
    let links = all.iter().filter_map(|(name, link)| {
        let mac = types::MacAddress(link.as_link_addr()?.addr()?).to_string();
        let addresses = all.iter().filter(|(other, _)| other == name).filter_map(|(_, address)| {
            let ipv4 = address.as_sockaddr_in().map(|address| address.ip().to_string());
            Some(json!({ "ip-address": ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().to_string()))? }))
        });
        Some(json!({ "name": name, "hardware-address": mac, "ip-addresses": addresses.collect::<Value>() }))
    });
    Ok(links.collect())
}

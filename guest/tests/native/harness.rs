//! Starts the agent and plays its host.

use guest_protocol::{
    Exec, Frame, FrameReader, Mount, Output, ProcessState, Request, Response, Settings, Status,
};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

pub const WAIT_MS: u64 = 60_000;
const PATIENCE: Duration = Duration::from_millis(2 * WAIT_MS);

/// A process that runs until it is stopped.
pub const IDLE: &str = "trap 'exit 0' TERM; touch /dev/shm/ready; sleep 1000 & wait";

/// The settings of a container that runs a shell script, with a new volume on `/data`.
pub fn script(line: &str) -> Settings {
    let mut settings =
        Settings { host_name: "web.example".into(), root_serial: "root".into(), ..Settings::default() };
    settings.process.command = Some(shell(line).command);
    settings.mounts =
        vec![Mount { serial: "data".into(), path: "/data".into(), is_new: true, ..Mount::default() }];
    settings
}

pub fn shell(line: &str) -> Exec {
    Exec { command: ["sh", "-c", line].map(String::from).into(), ..Exec::default() }
}

/// A folder with the disk files `root` and `data`.
pub struct Disks(tempfile::TempDir);

impl Disks {
    /// Builds a BusyBox image, which the shell script `changes` adapts.
    pub fn new(changes: &str) -> Self {
        skip::require(skip::Need::Root);
        let disks = Self(tempfile::tempdir().unwrap());
        disks.host(&format!(
            "mkdir -p image/bin image/etc image/root; cd image; cp /bin/busybox bin; ln -s busybox bin/sh
            printf 'root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh\n' > etc/passwd
            {changes}
            cd ..; mke2fs -q -text4 -b4096 -d image root 32M; truncate -s 64M data"
        ));
        disks
    }

    /// Runs a shell script in the folder, and returns its output.
    pub fn host(&self, line: &str) -> Vec<u8> {
        skip::require_tools(line);
        let output = Command::new("sh").args(["-ec", line]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    }

    pub fn boot(&self, settings: &Settings) -> Guest {
        fs::write(self.0.path().join("settings.json"), settings.to_json()).unwrap();
        let (port, theirs) = UnixStream::pair().unwrap();
        port.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--pid", "--mount-proc", "--net", "--uts", "--ipc", "--cgroup", "--kill-child"]);
        command.args(["bash", "--norc", "-c", include_str!("prepare.sh"), env!("CARGO_BIN_EXE_poold-guest")]);
        let process = command.current_dir(&self.0).stdin(File::from(OwnedFd::from(theirs))).spawn().unwrap();
        Guest {
            process,
            port,
            reader: FrameReader::default(),
            frames: VecDeque::new(),
            id: 0,
            is_lossy: false,
        }
    }
}

pub struct Guest {
    process: Child,
    port: UnixStream,
    reader: FrameReader,
    frames: VecDeque<Frame>,
    id: u64,
    /// Whether each call is first truncated, then has a gap, and then loses its response.
    pub is_lossy: bool,
}

impl Guest {
    fn receive(&mut self) -> Frame {
        let mut bytes = vec![0; 64 << 10];
        while self.frames.is_empty() {
            let count = self.port.read(&mut bytes).unwrap();
            assert_ne!(count, 0, "the agent has ended");
            self.frames.extend(self.reader.push(&bytes[..count]));
        }
        self.frames.pop_front().unwrap()
    }

    pub fn call(&mut self, request: Request, data: &[u8]) -> (Response, Vec<u8>) {
        self.id += 1;
        let frame = Frame::Request { id: self.id, request, data: data.to_vec() }.encode();
        if self.is_lossy {
            let (head, tail) = frame.split_at(self.id as usize * 7919 % frame.len());
            self.port.write_all(&[head, &frame[..3], &tail[tail.len() / 2 + 1..], &frame].concat()).unwrap();
            self.receive();
        }
        self.port.write_all(&frame).unwrap();
        loop {
            if let Frame::Response { id, response, data } = self.receive()
                && id == self.id
            {
                return (response, data);
            }
        }
    }

    pub fn output(&mut self, request: Request) -> (Output, Vec<u8>) {
        match self.call(request, &[]) {
            (Response::Output(output), data) => (output, data),
            (other, _) => panic!("{other:?}"),
        }
    }

    pub fn until(&mut self, condition: impl Fn(&Status) -> bool) -> Status {
        let (mut known, start) = (None, Instant::now());
        loop {
            match self.call(Request::Status { known, wait_ms: WAIT_MS }, &[]).0 {
                Response::Status(status) if condition(&status) => return status,
                Response::Status(status)
                    if status.process != ProcessState::Exited && start.elapsed() < PATIENCE =>
                {
                    known = Some(status);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    pub fn start(&mut self, exec: Exec) -> String {
        self.until(|status| status.process == ProcessState::Running);
        let session = self.id.to_string();
        assert_eq!(self.call(Request::Start { session: session.clone(), exec }, &[]).0, Response::Done);
        session
    }

    /// Runs a session to its end. Returns its exit code, standard output and standard error.
    pub fn exec(&mut self, exec: Exec, input: &[u8]) -> (u32, Vec<u8>, String) {
        let (session, mut offset) = (self.start(exec), 0);
        for data in input.chunks(200_000).chain([&[][..]]) {
            let write = Request::Write {
                session: session.clone(),
                offset,
                end: data.is_empty(),
                resize: None,
                wait_ms: WAIT_MS,
            };
            offset += data.len() as u64;
            assert_eq!(self.call(write, data).0, Response::Written { next_offset: offset });
        }
        self.collect(session)
    }

    pub fn collect(&mut self, session: String) -> (u32, Vec<u8>, String) {
        let (mut stdout, mut stderr, mut offset) = (Vec::new(), Vec::new(), 0);
        loop {
            let (output, data) =
                self.output(Request::Read { session: session.clone(), offset, wait_ms: WAIT_MS });
            for (chunk, bytes) in output.split(&data).unwrap() {
                if chunk.stderr { &mut stderr } else { &mut stdout }.extend(bytes);
            }
            if let Some(code) = output.exit_code {
                self.call(Request::Close { session }, &[]);
                return (code, stdout, String::from_utf8(stderr).unwrap());
            }
            assert!(!data.is_empty(), "the command hangs");
            offset = output.next_offset;
        }
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub fn sh(&mut self, line: &str) -> String {
        let (code, stdout, stderr) = self.exec(shell(line), &[]);
        assert_eq!((code, stderr.as_str()), (0, ""), "{line}");
        String::from_utf8(stdout).unwrap()
    }

    /// Sends a command of QEMU's guest agent, and returns the reply.
    pub fn ask(&mut self, command: &str, arguments: Value) -> Value {
        let line = format!("{}\n", json!({ "execute": command, "arguments": arguments }));
        self.port.write_all(&Frame::Agent(line.into()).encode()).unwrap();
        let Frame::Agent(reply) = self.receive() else { panic!("no request is outstanding") };
        serde_json::from_slice(&reply).unwrap()
    }

    /// Shuts the container down once it has created `/dev/shm/ready`.
    pub fn stop(mut self) -> (Status, String) {
        self.sh("until [ -e /dev/shm/ready ]; do sleep 0.02; done");
        self.port.write_all(&Frame::Agent(b"{\"execute\": \"guest-shutdown\"}\n".into()).encode()).unwrap();
        self.finish()
    }

    /// Waits until the agent has ended, and returns the last status and the log.
    pub fn finish(mut self) -> (Status, String) {
        let status = self.until(|status| status.process == ProcessState::Exited);
        let (output, log) = self.output(Request::Console { offset: None, wait_ms: 0 });
        self.output(Request::Console { offset: Some(output.next_offset), wait_ms: 0 });
        self.call(Request::Status { known: Some(status.clone()), wait_ms: 0 }, &[]);
        self.process.wait().unwrap();
        (status, String::from_utf8(log).unwrap())
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

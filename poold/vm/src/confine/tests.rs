//! Sandbox tests: the test binary re-executes itself, enters the sandbox and attempts one operation.

use super::filter::EXIT_FORBIDDEN;
use super::{ConfineArguments, enter};
use nix::errno::Errno;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variables that tell the re-executed test binary which operation to attempt in the sandbox, and in which
/// directory.
const ATTEMPT: &str = "POOLD_VM_TEST_ATTEMPT";
const DIRECTORY: &str = "POOLD_VM_TEST_DIRECTORY";

/// Lines that the sandboxed test process prints when its operation is denied, and when it succeeds.
const REFUSED: &str = "attempt: refused";
const DONE: &str = "attempt: done";

const UID: u32 = 0x7000_0001;

/// Sandbox layers that a test enables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// Jail, Landlock and seccomp, as used by a daemon that runs as root.
    Jail,
    /// Landlock and seccomp without the jail, as used by a non-root daemon.
    FilterAndLandlock,
}

/// Tries one operation inside the sandbox when a test re-executes this binary; does nothing in a normal test run.
#[test]
fn attempt() {
    let (Ok(attempt), Ok(directory)) = (std::env::var(ATTEMPT), std::env::var(DIRECTORY)) else { return };
    let (depth, attempt) = attempt.split_once(' ').expect("how deep, and what");
    let uid = (depth == "Jail").then_some(UID);
    let replica_dir = Some(Path::new(&directory).join("replicas"));
    let dir = Path::new(&directory).join("vm");
    // Open the host's devices before entering the sandbox, as a VM process does.
    crate::engine::open_host_devices();
    guest_memory::memory_file::make_early(1).unwrap();
    let views = enter(&dir, &ConfineArguments { uid, replica_dir }).unwrap();
    let result =
        perform(attempt, views.own(), &views.inside(&Path::new(&directory).join("replicas")).unwrap());
    match result {
        Ok(()) => say(DONE),
        Err(error) => say(&format!("{REFUSED} {error}")),
    }
    // Exit so that no other test code runs in the sandbox. Skip the standard library's clean-up, which unmaps the main
    // thread's signal stack: that thread may still be on it, because it switches user in a signal handler.
    //
    // SAFETY: `_exit` only terminates the process.
    unsafe { libc::_exit(0) }
}

fn say(text: &str) {
    // Write to stderr directly, bypassing the test harness's output capture.
    writeln!(io::stderr(), "{text}").unwrap();
}

fn errno(result: i64) -> io::Result<()> {
    Ok(Errno::result(result).map(drop)?)
}

fn socket(domain: i32, kind: i32) -> io::Result<()> {
    // SAFETY: `socket` takes only integer arguments.
    errno(unsafe { libc::socket(domain, kind, 0) }.into())
}

fn perform(attempt: &str, own: &Path, replicas: &Path) -> io::Result<()> {
    match attempt {
        "file outside" => File::open("/etc/passwd").map(drop),
        "folder above" => File::open(own.join("../../../../etc/passwd")).map(drop),
        "device" => File::options().read(true).write(true).open("/dev/kvm").map(drop),
        "daemon's file" => std::fs::remove_file(own.join("lock")),
        "image" => File::options().write(true).open(own.join("kernel")).map(drop),
        "replica folder" => File::create(replicas.join("new")).map(drop),
        "exec" => Command::new("/bin/true").status().map(drop),
        // SAFETY: the arguments are integers, and null pointers that this request does not use.
        "ptrace" => errno(unsafe { libc::ptrace(libc::PTRACE_TRACEME, 0, 0, 0) }),
        // SAFETY: `kill` takes only integer arguments, and signal 0 is never delivered.
        "kill" => errno(unsafe { libc::kill(1, 0) }.into()),
        // SAFETY: the kernel rejects the null pointers without accessing this process's memory.
        "mount" => errno(unsafe { libc::syscall(libc::SYS_mount, 0, 0, 0, 0, 0) }),
        // SAFETY: `setuid` takes only an integer argument.
        "uid" => errno(unsafe { libc::syscall(libc::SYS_setuid, 0) }),
        // SAFETY: a new anonymous mapping at an address of the kernel's choice affects no existing memory.
        "executable memory" => errno(unsafe {
            libc::syscall(
                libc::SYS_mmap,
                0,
                4096,
                libc::PROT_EXEC,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
                -1,
                0,
            )
        }),
        "netlink" => socket(libc::AF_NETLINK, libc::SOCK_RAW),
        "raw" => socket(libc::AF_INET, libc::SOCK_RAW),
        "packet" => socket(libc::AF_PACKET, libc::SOCK_DGRAM),
        "tcp" => TcpListener::bind(("127.0.0.1", 0)).map(drop),
        "vsock" => socket(libc::AF_VSOCK, libc::SOCK_STREAM),
        "own work" => own_work(own, replicas),
        other => Err(io::Error::other(format!("no attempt {other}"))),
    }
}

/// Performs the file, socket, thread and memory operations that the sandbox must allow a VM process.
fn own_work(own: &Path, replicas: &Path) -> io::Result<()> {
    UnixStream::connect(replicas.join("replica.sock"))?;
    let _listener = UnixListener::bind(own.join("machine.sock.new"))?;
    std::fs::rename(own.join("machine.sock.new"), own.join("machine.sock"))?;
    let udp = UdpSocket::bind(("127.0.0.1", 0))?;
    udp.send_to(b"hello", udp.local_addr()?)?;
    std::fs::read(own.join("kernel"))?;
    std::thread::spawn(|| ()).join().map_err(|_| io::Error::other("a thread"))?;
    crate::engine::builtin::try_allocating_memory(proto::ByteCount(1 << 20))
}

/// Test fixture: a VM process's directory as the daemon prepares it, with a replica server's socket.
struct World {
    root: tempfile::TempDir,
    _server: UnixListener,
}

impl World {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| -> PathBuf { root.path().join(name) };
        std::fs::create_dir(path("vm")).unwrap();
        std::fs::create_dir(path("replicas")).unwrap();
        std::fs::write(path("vm/lock"), "1").unwrap();
        std::fs::write(path("vm/kernel"), "kernel").unwrap();
        let read_only = std::os::unix::fs::PermissionsExt::from_mode(0o444);
        std::fs::set_permissions(path("vm/kernel"), read_only).unwrap();
        let server = UnixListener::bind(path("replicas/replica.sock")).unwrap();
        let all = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        std::fs::set_permissions(path("replicas/replica.sock"), all).unwrap();
        Self { root, _server: server }
    }
}

/// Tries the named operation in a confined child process and returns the child's exit code and stderr.
fn run(depth: Depth, attempt: &str) -> (Option<i32>, String) {
    let world = World::new();
    let mut program = Command::new(std::env::current_exe().unwrap());
    program.args(["--exact", "confine::tests::attempt", "--nocapture", "--test-threads=1"]);
    program.env(ATTEMPT, format!("{depth:?} {attempt}")).env(DIRECTORY, world.root.path());
    let output = program.output().unwrap();
    // Map death by signal to 128 plus the signal number. SIGSYS can kill the child without running its handler, because
    // the C library blocks all signals while it spawns a process.
    let code = output.status.code().or(output.status.signal().map(|signal| 128 + signal));
    (code, String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns the sandbox configurations that the current user can test.
fn depths() -> Vec<Depth> {
    let jail = nix::unistd::Uid::effective().is_root().then_some(Depth::Jail);
    jail.into_iter().chain([Depth::FilterAndLandlock]).collect()
}

#[test]
fn what_a_vm_process_needs_is_left_to_it() {
    for depth in depths() {
        let (code, said) = run(depth, "own work");
        assert!(code == Some(0) && said.contains(DONE), "{depth:?}: {code:?} {said}");
    }
}

#[test]
fn files_outside_of_its_directory_are_out_of_reach() {
    for depth in depths() {
        for attempt in ["file outside", "folder above", "device"] {
            let (code, said) = run(depth, attempt);
            assert!(code == Some(0) && said.contains(REFUSED), "{depth:?}, {attempt}: {code:?} {said}");
        }
    }
}

#[test]
fn what_the_daemon_put_into_its_directory_stays_as_it_is() {
    // Only root can give the sandbox its own user; otherwise the sandboxed child owns the daemon's files.
    skip::require(skip::Need::Root);
    for attempt in ["daemon's file", "image", "replica folder"] {
        let (code, said) = run(Depth::Jail, attempt);
        assert!(code == Some(0) && said.contains(REFUSED), "{attempt}: {code:?} {said}");
    }
}

#[test]
fn forbidden_calls_end_it_and_the_log_has_their_numbers() {
    let attempts = [
        ("exec", None),
        ("ptrace", Some(libc::SYS_ptrace)),
        ("kill", Some(libc::SYS_kill)),
        ("mount", Some(libc::SYS_mount)),
        ("uid", Some(libc::SYS_setuid)),
        ("executable memory", Some(libc::SYS_mmap)),
        ("netlink", Some(libc::SYS_socket)),
        ("raw", Some(libc::SYS_socket)),
        ("packet", Some(libc::SYS_socket)),
        ("tcp", Some(libc::SYS_socket)),
        ("vsock", Some(libc::SYS_socket)),
    ];
    for depth in depths() {
        for (attempt, call) in attempts {
            let (code, said) = run(depth, attempt);
            assert_eq!(code, Some(EXIT_FORBIDDEN), "{depth:?}, {attempt}: {said}");
            let line = call.map(|call| format!("made system call {call},"));
            assert!(line.is_none_or(|line| said.contains(&line)), "{depth:?}, {attempt}: {said}");
        }
    }
}

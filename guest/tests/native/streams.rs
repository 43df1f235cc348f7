//! Logs, `exec` and `cp`.

use crate::harness::{Disks, IDLE, WAIT_MS, script, shell};
use guest_protocol::{Exec, Frame, Refusal, Request, Response, Settings, TerminalSize};
use types::container::RestartPolicy;

#[test]
fn a_session_runs_once_and_loses_nothing_on_a_lossy_port() {
    let disks = Disks::new("");
    let mut guest = disks.boot(&script(IDLE));
    guest.is_lossy = true;
    let input: Vec<u8> =
        (0..50_000_u32).flat_map(|number| Frame::Agent(number.to_le_bytes().into()).encode()).collect();
    let (code, stdout, stderr) =
        guest.exec(shell("echo run >> /runs; cat > /in; cat /in; cat /runs >&2; exit 9"), &input);
    assert_eq!((code, stderr.as_str()), (9, "run\n"));
    assert!(stdout == input);
}

#[test]
fn a_stalled_session_stops_no_other_and_ends_when_it_is_closed() {
    let disks = Disks::new("");
    let mut guest = disks.boot(&script(IDLE));
    let session = guest.start(shell("echo $$ > /pid; exec yes"));
    let mut write = |offset| {
        let request =
            Request::Write { session: session.clone(), offset, end: false, resize: None, wait_ms: 0 };
        guest.call(request, &[0; 100_000]).0 == Response::Written { next_offset: offset + 100_000 }
    };
    assert!(!write(1));
    assert!((5..9).contains(&(0..20).take_while(|index| write(index * 100_000)).count()));
    guest.sh("until [ -s /pid ]; do sleep 0.02; done");
    let read = Request::Read { session: session.clone(), offset: u64::MAX, wait_ms: 0 };
    assert!(matches!(guest.call(read.clone(), &[]).0, Response::Refused { reason: Refusal::Invalid, .. }));
    guest.call(Request::Close { session }, &[]);
    assert!(matches!(guest.call(read, &[]).0, Response::Refused { reason: Refusal::NoSession, .. }));
    assert_eq!(
        guest.sh("while [ -e /proc/$(cat /pid) ]; do sleep 0.02; done; sleep 1000 & echo done"),
        "done\n"
    );
}

#[test]
fn an_image_without_a_shell_gets_one_with_a_terminal() {
    let disks = Disks::new("rm -r bin");
    let mut guest = disks.boot(&script(IDLE));
    let terminal = Some(TerminalSize { rows: 24, columns: 80 });
    let session = guest.start(Exec { terminal, user: "web".into(), ..Exec::default() });
    let resize = Some(TerminalSize { rows: 50, columns: 132 });
    let write = Request::Write { session: session.clone(), offset: 0, end: false, resize, wait_ms: 0 };
    guest.call(write, b"echo $(stty size) $(tty) $TERM > /dev/stderr; exit 4\n");
    let (code, screen, _) = guest.collect(session);
    let screen = String::from_utf8_lossy(&screen);
    assert!(code == 4 && screen.contains("50 132 /dev/pts/0 xterm\r\n"), "{screen}");
}

#[test]
fn a_follower_gets_all_output_and_a_late_reader_the_last_mebibyte() {
    let disks = Disks::new("mkfifo go");
    let settings = script("echo 0; cat /go; seq 400000; echo > /go; seq 400001 900000");
    let mut guest = disks.boot(&Settings { restart: RestartPolicy::No, ..settings });
    let (mut output, mut log) =
        guest.output(Request::Logs { boot: "previous".into(), offset: 77, wait_ms: WAIT_MS });
    guest.sh(": > /go; cat /go");
    while !output.ended {
        let next =
            guest.output(Request::Logs { boot: output.boot, offset: output.next_offset, wait_ms: WAIT_MS });
        log.extend(next.1);
        output = next.0;
    }
    assert!(log == (0..=900_000).flat_map(|number| format!("{number}\n").into_bytes()).collect::<Vec<_>>());
    let (late, _) = guest.output(Request::Logs { boot: String::new(), offset: 0, wait_ms: 0 });
    assert_eq!(late.skipped_bytes, log.len() as u64 - (1 << 20));
}

#[test]
fn copies_follow_the_rules_of_cp_and_leave_no_partial_file() {
    let disks = Disks::new(
        "mkdir -p site/sub; seq 9000 > site/sub/a; chmod 640 site/sub/a; ln -s sub/a site/b; mkfifo site/c",
    );
    let mut guest = disks.boot(&script(IDLE));
    let from = |path: &str| Exec { copy_from: path.into(), ..Exec::default() };
    let to = |path: &str| Exec { copy_to: path.into(), ..Exec::default() };
    for (source, target, file) in [
        ("/site", "/data", "/data/site/b"),
        ("/site", "/renamed/", "/renamed/b"),
        ("/site/.", "/data", "/data/b"),
        ("/site/.", "/fresh", "/fresh/b"),
        ("site/sub/a", "/etc/", "/etc/a"),
        ("/site/sub/a", "/etc/hosts", "/etc/hosts"),
    ] {
        let (_, archive, _) = guest.exec(from(source), &[]);
        assert_eq!(guest.exec(to(target), &archive), (0, Vec::new(), String::new()), "{target}");
        assert_eq!(guest.sh(&format!("cmp {file} /site/sub/a && stat -Lc %a {file}")), "640\n");
    }
    let (file, escaping) =
        (disks.host("tar -c -C image/site/sub a"), disks.host("cd image; tar -cP ../image/etc/passwd"));
    for (exec, input, cause) in [
        (from("/missing"), &[][..], "No such file"),
        (to("/root/missing/"), &file, "does not exist"),
        (to("/root"), &file[..9000], "incomplete"),
        (to("/root"), &[], "incomplete"),
        (to("/root"), &escaping, "leaves the target"),
    ] {
        let (code, _, stderr) = guest.exec(exec, input);
        assert!(code == 1 && stderr.contains(cause), "{cause}: {stderr}");
    }
    assert_eq!(guest.sh("ls -A /root"), "");
}

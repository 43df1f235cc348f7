//! The time and the names that the host sends.

use crate::harness::{Disks, IDLE, script, shell};
use guest_protocol::{Request, Response, Settings};

#[test]
fn only_the_last_reading_of_the_clock_is_corrected_and_only_once() {
    let disks = Disks::new("");
    let mut guest = disks.boot(&script(IDLE));
    for (offset_ns, kind) in [(-3_000_000, "Slew"), (30_000_000_000, "Step"), (-200_000_000, "Step")] {
        let [old, last] = [(); 2].map(|()| match guest.call(Request::ReadClock, &[]).0 {
            Response::Clock { time_ns } => time_ns,
            other => panic!("{other:?}"),
        });
        let accepted = [old, last, last]
            .map(|time_ns| guest.call(Request::AdjustClock { time_ns, offset_ns }, &[]).0 == Response::Done);
        assert_eq!(accepted, [false, true, false]);
        assert_eq!(guest.sh("cat /dev/correction"), format!("{kind} {{ offset_ns: {offset_ns} }}"));
    }
}

#[test]
fn the_names_of_other_vms_stay_current_across_a_restart() {
    let disks = Disks::new("echo '10.1.0.1 own' > etc/hosts");
    let process = script("until rm /end 2> /dev/null; do sleep 0.02; done");
    let mut guest = disks.boot(&Settings { hosts: "10.1.0.2 db sql\n".into(), ..process });
    let list = "grep ^10 /etc/hosts | sed 's/ #.*//'";
    assert_eq!(guest.sh(list), "10.1.0.1 own\n10.1.0.2 db sql\n");
    guest.sh("echo own > /etc/resolv.conf");
    for lines in ["10.1.0.3 other\n".repeat(13_000), String::new(), "10.1.0.4 cache\n".into()] {
        assert_eq!(guest.call(Request::SetHosts, lines.as_bytes()).0, Response::Done);
    }
    assert_eq!(
        guest.sh("until grep -q cache /etc/hosts; do sleep 0.02; done; cat /etc/resolv.conf"),
        "own\n"
    );
    guest.start(shell("touch /end"));
    guest.until(|status| status.restarts == 1);
    assert_eq!(guest.sh(list), "10.1.0.1 own\n10.1.0.4 cache\n");
}

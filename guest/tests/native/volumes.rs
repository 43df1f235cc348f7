//! Formatting, filling and freezing.

use crate::harness::{Disks, IDLE, script};
use serde_json::json;

const IMAGE: &str = "mkdir -m 700 db; echo image > db/row; chown -R 33:34 db; ln -s /db data";

#[test]
fn a_new_volume_is_filled_once_and_stays_clean() {
    let (disks, mut settings) = (Disks::new(IMAGE), script(IDLE));
    let mut guest = disks.boot(&settings);
    assert_eq!(
        guest.sh("cd /data; stat -c '%n %u:%g %a' . *; echo own >> row"),
        ". 33:34 700\nrow 33:34 644\n"
    );
    let replies = ["freeze", "freeze", "status", "thaw", "thaw", "status"]
        .map(|step| guest.ask(&format!("guest-fsfreeze-{step}"), json!({}))["return"].take());
    assert_eq!(json!(replies), json!([2, 2, "frozen", 2, 2, "thawed"]));
    assert!(guest.stop().0.mounted);
    disks.host("e2fsck -fn data; ! dumpe2fs -h data | grep needs_recovery");
    settings.mounts[0].read_only = true;
    assert_eq!(disks.boot(&settings).sh("cat /data/row; ! touch /data/new 2> /dev/null"), "image\nown\n");
}

#[test]
fn an_interrupted_fill_is_repeated_and_a_foreign_file_system_is_used_whole() {
    let disks = Disks::new(IMAGE);
    for (content, listing) in [("_data.partial/half", "row\n"), ("photos", "lost+found\nphotos\n")] {
        disks.host(&format!("rm -rf old data; mkdir -p old/{content}; mke2fs -q -text4 -d old data 16M"));
        let mut guest = disks.boot(&script(IDLE));
        assert_eq!(guest.sh("ls /data/"), listing);
        guest.stop();
    }
}

#[test]
fn only_a_new_volume_without_a_signature_is_formatted() {
    let (disks, mut settings) = (Disks::new(""), script(IDLE));
    for (is_new, content, cause) in [(false, "", "no file system"), (true, "LUKS", "unknown data")] {
        disks.host(&format!("printf '{content}' > data; truncate -s 16M data; cp data before"));
        settings.mounts[0].is_new = is_new;
        let (status, _) = disks.boot(&settings).finish();
        assert!(!status.mounted && status.problem.contains(cause), "{status:?}");
        disks.host("cmp data before");
    }
}

#[test]
fn a_full_volume_is_reported_unless_it_is_read_only() {
    let (disks, mut settings) = (Disks::new(""), script(IDLE));
    let mut guest = disks.boot(&settings);
    assert!(guest.until(|_| true).used_percent["/data"] < 10);
    guest.sh("! dd if=/dev/zero of=/data/big bs=4k 2> /dev/null");
    assert!(guest.until(|status| status.used_percent["/data"] == 100).used_percent["/"] < 50);
    guest.stop();
    settings.mounts[0].read_only = true;
    assert!(disks.boot(&settings).until(|_| true).used_percent.keys().eq(["/"]));
}

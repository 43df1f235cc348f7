//! Runs the runner on a real test executable.

use skip::{RECORDS_VARIABLE, Skipped};
use std::process::Command;

const SKIPPED: &str = "test lacks_a_program ... skipped, needs no-such-program\n";

#[test]
fn skips_are_reported_and_hide_no_failure() {
    let folder = tempfile::tempdir().unwrap();
    for arguments in
        ["src/lib.rs --crate-type lib --crate-name skip", "tests/runner/sample.rs --test --extern skip"]
    {
        let mut rustc = Command::new("rustc");
        rustc.args(arguments.split(' ')).args(["--edition", "2024", "-L"]).arg(folder.path());
        assert!(rustc.arg("--out-dir").arg(folder.path()).status().unwrap().success());
    }
    let (sample, records) = (folder.path().join("sample"), folder.path().join("records"));
    let run = |arguments: &str| {
        std::fs::write(&records, "").unwrap();
        let mut runner = Command::new(env!("CARGO_BIN_EXE_test-runner"));
        let output =
            runner.arg(&sample).args(arguments.split(' ')).env(RECORDS_VARIABLE, &records).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };

    for option in ["--test-threads=1", "--test-threads=2", "--quiet", "--show-output"] {
        let (passed, text) = run(&format!("passes lacks {option}"));
        assert!(passed && text.contains(SKIPPED) && !text.contains("FAILED"), "{text}");
        assert!(text.contains("ok. 1 passed; 0 failed; ") && text.contains("; 1 skipped"), "{text}");
        let recorded = Skipped::read(&records).unwrap();
        assert!(
            matches!(&recorded[..], [it] if it.test == "lacks_a_program" && !it.is_allowed),
            "{recorded:?}"
        );

        let (passed, text) = run(&format!("passes lacks fails {option}"));
        assert!(!passed && text.contains(SKIPPED) && text.contains("imitated"), "{text}");
        assert!(text.contains("failures:\n    fails\n\ntest result: FAILED. 1 passed; 1 failed; "), "{text}");
    }
    let (passed, text) = run("lacks terminates --test-threads=1");
    assert!(!passed && text.contains(SKIPPED), "{text}");

    let direct = Command::new(&sample).arg("lacks").env_remove(RECORDS_VARIABLE).output().unwrap();
    assert!(
        !direct.status.success() && String::from_utf8_lossy(&direct.stdout).contains("needs no-such-program")
    );
}

//! Decides from the messages of the source's QEMU whether the write logs have every write of the guest.

use serde_json::{Value, json};

/// Prefix of the jobs and block nodes of the write logs. `source.sh` also knows it.
pub const LOG_PREFIX: &str = "poold-log";

fn is_log(id: &Value) -> bool {
    id.as_str().is_some_and(|id| id.starts_with(LOG_PREFIX))
}

/// Counts the write logs in the result of `query-jobs` that have one of these states, and no error.
pub fn count_logs(jobs: &Value, states: &[&str]) -> usize {
    let matches = |job: &&Value| {
        is_log(&job["id"]) && job["error"].is_null() && states.iter().any(|it| job["status"] == *it)
    };
    jobs.as_array().map_or(0, |jobs| jobs.iter().filter(matches).count())
}

/// Parses a line of QMP, or an event as virsh prints it: `event NAME at TIME for domain 'VM': DATA`.
fn parse(line: &str) -> Value {
    let Some(event) = line.strip_prefix("event ") else {
        return serde_json::from_str(line).unwrap_or_default();
    };
    let data =
        event.match_indices(": {").find_map(|(at, _)| serde_json::from_str::<Value>(&event[at + 2..]).ok());
    json!({ "event": event.split(' ').next(), "data": data })
}

/// Returns whether all logs were running when the guest powered itself off for the last time.
pub fn logs_outlived_guest(messages: &str, logs: usize) -> bool {
    let (mut were_ready, mut has_ended, mut is_proved) = (false, false, false);
    for message in messages.lines().map(parse) {
        let data = &message["data"];
        match message["event"].as_str() {
            None => were_ready |= count_logs(&message["return"], &["ready", "standby"]) == logs,
            Some("BLOCK_JOB_ERROR") if is_log(&data["device"]) => return false,
            Some("JOB_STATUS_CHANGE") if is_log(&data["id"]) => {
                has_ended |= data["status"] == "waiting" || data["status"] == "aborting"
            }
            Some("SHUTDOWN") if data["guest"] == true => is_proved = were_ready && !has_ended,
            Some("RESUME") => is_proved = false,
            Some(_) => {}
        }
    }
    is_proved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_power_off_with_running_logs_is_a_proof() {
        let ready = r#"{"return":[{"id":"poold-log0","status":"ready"},{"id":"other","status":"ready"}]}"#;
        let off = r#"event SHUTDOWN at 1.5 for domain 'a: {b': {"guest":true,"reason":"guest-shutdown"}"#;
        let killed = r#"{"event": "SHUTDOWN", "data": {"guest": false}}"#;
        let ended = r#"{"event": "JOB_STATUS_CHANGE", "data": {"id": "poold-log0", "status": "aborting"}}"#;
        let failed = r#"{"event": "BLOCK_JOB_ERROR", "data": {"device": "poold-log0"}}"#;
        let resumed = "event RESUME at 2.5 for domain 'a': <null>";
        assert!(logs_outlived_guest(&[ready, off, killed, ended].join("\n"), 1));
        assert!(!logs_outlived_guest(&[ready, off].join("\n"), 2));
        for lines in [
            &[off][..],
            &[ready],
            &[ready, killed],
            &[ready, ended, off],
            &[ready, off, failed],
            &[ready, off, resumed],
        ] {
            assert!(!logs_outlived_guest(&lines.join("\n"), 1), "{lines:?}");
        }
    }
}

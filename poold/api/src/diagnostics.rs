//! A host's report for support bundles: the tails of its logs, its metrics, versions and configuration.
//!
//! Every part has a size limit. No secrets should be logged, but anything that looks like one is redacted anyway.

use crate::metrics;
use pool_http::proxy::hide_credentials;
use poold_core::clock::unix_ms;
use poold_core::sessions::COOKIE;
use poold_core::{hardware, logs};
use proto::v1::{HostReport, ProcessLog};
use std::{fs, path::Path};

/// Maximum bytes of the daemon's log in a support report, about two thousand lines.
const LOG_BYTES_MAX: u64 = 256 << 10;

/// Maximum bytes of each VM process's log in a report; a running VM logs little.
const PROCESS_LOG_BYTES_MAX: u64 = 8 << 10;

/// Maximum bytes of all VM process logs together in a report.
const PROCESS_LOGS_BYTES_MAX: usize = 128 << 10;

/// Maximum bytes of metrics in a support report. The metrics of a pool with thousands of volumes are truncated.
const METRICS_BYTES_MAX: usize = 512 << 10;

/// Prefixes of the secrets to redact: join tokens, access tokens, authorization headers, session cookies and PEM
/// blocks.
const SECRETS: [&str; 5] = ["pool1-", "pooltoken-", "Bearer ", COOKIE, PEM_BEGIN];

/// Markers of the first and last line of a PEM block.
const PEM_BEGIN: &str = "-----BEGIN";
const PEM_END: &str = "-----END";

/// Builds the support report of this host.
#[derive(Clone)]
pub struct Reporter {
    sources: metrics::Sources,
}

impl Reporter {
    /// Creates a reporter that reads from the same sources as the metrics.
    #[must_use]
    pub fn new(sources: metrics::Sources) -> Self {
        Self { sources }
    }

    /// Builds this host's diagnostic report from its current state. Blocks on file I/O.
    #[must_use]
    pub fn now(&self) -> HostReport {
        let context = &self.sources.context;
        let state = context.consensus.local();
        let mut metrics = self.sources.text();
        metrics.truncate(metrics.floor_char_boundary(METRICS_BYTES_MAX));
        HostReport {
            host: state.host_name(context.host),
            missing: String::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: context.feature_level,
            time_ms: unix_ms(),
            kernel: hardware::kernel(),
            uptime_s: hardware::uptime_s(),
            log: daemon_log(&context.data_dir),
            processes: self.process_logs(),
            metrics,
            config: redact(&hide_credentials(
                &proto::files::read_text(&context.data_dir.join("poold.toml")).unwrap_or_default(),
            )),
        }
    }

    fn process_logs(&self) -> Vec<ProcessLog> {
        let folder = self.sources.context.data_dir.join("vms");
        let mut processes: Vec<_> =
            fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok).collect();
        // Sort the newest logs first, since the size limit may cut off the others.
        processes
            .sort_by_key(|entry| std::cmp::Reverse(entry.metadata().and_then(|data| data.modified()).ok()));
        let mut bytes = 0;
        let logs = processes.into_iter().map(|entry| ProcessLog {
            process: entry.file_name().to_string_lossy().into_owned(),
            log: redact(&String::from_utf8_lossy(&logs::tail(
                &entry.path().join("log"),
                PROCESS_LOG_BYTES_MAX,
            ))),
        });
        logs.take_while(|log| {
            bytes += log.log.len();
            bytes <= PROCESS_LOGS_BYTES_MAX
        })
        .collect()
    }
}

/// Returns the last lines of the daemon's log, redacted. Blocks on file I/O.
pub(crate) fn daemon_log(data_dir: &Path) -> String {
    redact(&logs::last_lines(data_dir, LOG_BYTES_MAX))
}

/// Redacts each line from the first secret prefix on, and PEM blocks entirely. If a PEM block has no end marker, the
/// rest of the text is dropped.
fn redact(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        match SECRETS.iter().filter_map(|start| line.find(start)).min() {
            Some(at) => safe.extend([&line[..at], "(taken out)"]),
            None => safe.push_str(line),
        }
        safe.push('\n');
        let opened = line.rfind(PEM_BEGIN).is_some_and(|begin| !line[begin..].contains(PEM_END));
        if opened {
            lines.by_ref().find(|line| line.contains(PEM_END));
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use crate::diagnostics::*;

    #[test]
    fn what_looks_like_a_secret_is_taken_out_and_the_rest_stays() {
        let text =
            "one\ntoken pool1-00ff of h2\nauthorization: Bearer abc\ncookie: __Host-pool-session=1f.ab\nlast";
        assert_eq!(
            redact(text),
            "one\ntoken (taken out)\nauthorization: (taken out)\ncookie: (taken out)\nlast\n"
        );
    }

    #[test]
    fn pem_is_taken_out_to_its_end() {
        let (begin, end) = ("-----BEGIN PRIVATE KEY-----", "-----END PRIVATE KEY-----");
        let two = format!("one\nkey: {begin}\nMIGH\nAgEA\n{end}\ntwo\n{begin}\nMIGH\n{end}\nlast");
        assert_eq!(redact(&two), "one\nkey: (taken out)\ntwo\n(taken out)\nlast\n");
        let in_one_line = format!("{{\"key\":\"{begin}\\nMIGH\\n{end}\"}}\nlast");
        assert_eq!(redact(&in_one_line), "{\"key\":\"(taken out)\nlast\n");
        assert_eq!(redact(&format!("one\n{begin}\nMIGH\nAgEA")), "one\n(taken out)\n");
    }
}

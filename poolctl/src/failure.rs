//! Command failures and exit codes. A failure names the object, the cause and the command to run next.

use prost::Message as _;
use proto::code_name;
use proto::v1::ErrorDetail;
use tonic::{Code, Status};

/// Exit codes. Scripts rely on them: a code never changes its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Any failure without a more specific exit code.
    Failed = 1,
    /// The command line or a configuration value is invalid. Unreadable, unwritable or damaged files are not usage
    /// errors.
    Usage = 2,
    /// An object that the command names does not exist.
    NotFound = 3,
    /// The pool's current state does not allow the requested operation.
    Blocked = 4,
    /// No host is reachable, or the reachable hosts have no quorum.
    NoQuorum = 5,
    /// The command timed out. A task that has started continues.
    TimedOut = 6,
    /// Authentication failed, or the user's role does not permit the request.
    Denied = 7,
    /// The reader of standard output has gone away. Shells report this code for a process killed by SIGPIPE.
    BrokenPipe = 141,
}

impl Exit {
    /// Maps a gRPC status code to an exit code.
    #[must_use]
    pub fn of_code(code: Code) -> Self {
        match code {
            Code::NotFound => Self::NotFound,
            Code::FailedPrecondition | Code::AlreadyExists | Code::ResourceExhausted | Code::Aborted => {
                Self::Blocked
            }
            Code::InvalidArgument => Self::Usage,
            Code::Unavailable => Self::NoQuorum,
            Code::DeadlineExceeded => Self::TimedOut,
            Code::Unauthenticated | Code::PermissionDenied => Self::Denied,
            Code::Ok
            | Code::Cancelled
            | Code::Unknown
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Internal
            | Code::DataLoss => Self::Failed,
        }
    }
}

/// The error of a failed command, as shown to the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{object}: {cause}")]
pub struct Failure {
    /// Class of the failure, which is also the process's exit code.
    pub exit: Exit,
    /// Stable upper-case code, such as `VM_NOT_FOUND`.
    pub reason: String,
    /// The affected object, such as `vm web1`; empty if the cause already names it.
    pub object: String,
    /// One-line description of why the command failed.
    pub cause: String,
    /// Suggested next step; empty if there is none.
    pub remedy: String,
}

impl Failure {
    /// Creates a command failure with no suggested remedy.
    #[must_use]
    pub fn new(exit: Exit, reason: &str, object: impl Into<String>, cause: impl Into<String>) -> Self {
        let (object, cause) = (object.into(), cause.into());
        Self { exit, reason: reason.to_owned(), object, cause, remedy: String::new() }
    }

    /// Returns the error's headline for terminal output: `cause`, prefixed with `object` unless it already mentions it.
    #[must_use]
    pub fn headline(&self) -> String {
        let Self { object, cause, .. } = self;
        let plain = cause.replace('`', "");
        let is_of_name = |c: char| c.is_alphanumeric() || "-_.@/".contains(c);
        let is_named = plain.match_indices(object.as_str()).any(|(at, _)| {
            !plain[..at].ends_with(is_of_name) && !plain[at + object.len()..].starts_with(is_of_name)
        });
        if object.is_empty() || is_named { cause.clone() } else { format!("{object}: {cause}") }
    }

    /// Sets the suggested next step.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = remedy.into();
        self
    }

    /// Replaces the remedy by the `names` that resemble the unknown name `text`, if there are any.
    #[must_use]
    pub fn suggesting<'a>(mut self, text: &str, names: impl IntoIterator<Item = &'a str>) -> Self {
        self.remedy = proto::units::suggestions::did_you_mean(text, names).unwrap_or(self.remedy);
        self
    }

    /// Returns the usage error for a `set` command without any setting.
    #[must_use]
    pub fn no_change(kind: &str, name: &str) -> Self {
        let remedy = format!("name at least one setting; `poolctl {kind} set --help` lists them");
        Self::new(Exit::Usage, "NO_CHANGE", format!("{kind} {name}"), "nothing to change").with_remedy(remedy)
    }

    /// Returns the failure for an error on the local machine, such as file I/O.
    #[must_use]
    pub fn local(object: impl Into<String>, error: impl std::fmt::Display) -> Self {
        Self::new(Exit::Failed, "LOCAL_ERROR", object, error.to_string())
    }

    /// Returns the error for an expired client-side deadline. `then` is appended to the message, and says what happens
    /// to the unfinished request.
    #[must_use]
    pub fn timed_out(object: impl Into<String>, limit: std::time::Duration, then: &str) -> Self {
        Self::new(Exit::TimedOut, "TIMED_OUT", object, format!("not finished within {limit:?}; {then}"))
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let detail = ErrorDetail::decode(status.details()).unwrap_or_default();
        let exit = Exit::of_code(status.code());
        let reason = if detail.reason.is_empty() { code_name(status.code()) } else { detail.reason };
        let cause = match status.message() {
            "" => status.code().description().to_owned(),
            message => one_line(message),
        };
        let failure =
            Self { exit, reason, object: one_line(&detail.object), cause, remedy: one_line(&detail.remedy) };
        if status.code() == Code::Unimplemented && failure.remedy.is_empty() {
            // Suggest an upgrade: during a rolling upgrade, the responding host may be older than this client.
            return failure.with_remedy(
                "upgrade poold on all hosts; `poolctl upgrade status` shows which ones are behind",
            );
        }
        // Only a status that the local transport created has a source.
        if std::error::Error::source(&status).is_some() {
            let cause = format!("the connection to the host was lost ({})", failure.cause);
            return Self { cause, ..failure }.with_remedy("`poolctl host list` shows whether the host is up");
        }
        failure
    }
}

/// Sanitizes text from a host for the terminal by replacing control characters, including newlines.
fn one_line(text: &str) -> String {
    let visible: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    visible.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headline_names_the_object_once() {
        let headline = |object, cause| Failure::new(Exit::Blocked, "X", object, cause).headline();
        assert_eq!(headline("vm web", "vm web is not stopped"), "vm web is not stopped");
        assert_eq!(
            headline("template tinny", "there is no template `tinny`"),
            "there is no template `tinny`"
        );
        assert_eq!(headline("vm web", "vm web-2 has the address"), "vm web: vm web-2 has the address");
        assert_eq!(headline("vm web", "nothing to change"), "vm web: nothing to change");
        assert_eq!(headline("", "2 of 3 failed"), "2 of 3 failed");
    }

    #[test]
    fn each_code_has_its_exit_code() {
        let table = [
            (Code::NotFound, 3),
            (Code::FailedPrecondition, 4),
            (Code::AlreadyExists, 4),
            (Code::ResourceExhausted, 4),
            (Code::Aborted, 4),
            (Code::InvalidArgument, 2),
            (Code::Unavailable, 5),
            (Code::DeadlineExceeded, 6),
            (Code::Unauthenticated, 7),
            (Code::PermissionDenied, 7),
            (Code::Internal, 1),
            (Code::Unknown, 1),
            (Code::OutOfRange, 1),
        ];
        for (code, exit) in table {
            assert_eq!(Exit::of_code(code) as u8, exit, "{code:?}");
        }
    }

    #[test]
    fn a_status_with_details_becomes_object_cause_and_remedy() {
        let detail = ErrorDetail {
            reason: "VM_NOT_FOUND".to_owned(),
            object: "vm web1".to_owned(),
            remedy: "poolctl vm list".to_owned(),
        };
        let status =
            Status::with_details(Code::NotFound, "there is no\nvm `web1`", detail.encode_to_vec().into());
        let failure = Failure::from(status);
        assert_eq!(failure.exit, Exit::NotFound);
        assert_eq!(failure.reason, "VM_NOT_FOUND");
        assert_eq!(failure.object, "vm web1");
        assert_eq!(failure.cause, "there is no vm `web1`");
        assert_eq!(failure.remedy, "poolctl vm list");
    }

    #[test]
    fn a_host_that_does_not_know_a_command_yet_is_to_be_upgraded() {
        let failure = Failure::from(Status::unimplemented("there is no call /pool.v1.VmService/Suspend"));
        assert!(failure.cause.contains("VmService/Suspend"));
        assert!(failure.remedy.contains("poolctl upgrade status"), "{}", failure.remedy);
    }

    #[test]
    fn a_status_with_garbage_for_details_still_tells_code_and_cause() {
        let status =
            Status::with_details(Code::FailedPrecondition, "the brake is on", vec![0xff, 0xff, 0x01].into());
        let failure = Failure::from(status);
        assert_eq!((failure.exit, failure.reason.as_str()), (Exit::Blocked, "FAILED_PRECONDITION"));
        assert_eq!(failure.cause, "the brake is on");
    }
}

//! gRPC errors with a machine-readable cause (`pool.v1.ErrorDetail`) in their details.

use pool_state::{
    Outcome, Rejection, RejectionClass,
    rejection::{ContainerRejection, PcRejection},
    resolve::Unresolved,
};
use prost::Message as _;
use proto::v1::ErrorDetail;
use tonic::{Code, Status};

/// Builds a gRPC status with a reason code, an object and a remedy.
pub fn detailed(code: Code, reason: &str, object: &str, remedy: &str, message: &str) -> Status {
    let detail =
        ErrorDetail { reason: reason.to_owned(), object: object.to_owned(), remedy: remedy.to_owned() };
    Status::with_details(code, message, detail.encode_to_vec().into())
}

/// Returns the stable reason code of a status; empty if it has none.
#[must_use]
pub fn reason(status: &Status) -> String {
    detail(status).reason
}

/// Returns the reason, object and remedy of a status; they are empty if it has none.
#[must_use]
pub fn detail(status: &Status) -> ErrorDetail {
    ErrorDetail::decode(status.details()).unwrap_or_default()
}

/// Returns the cause and the remedy of a status as one text.
#[must_use]
pub fn sentence(status: &Status) -> String {
    match detail(status).remedy.as_str() {
        "" => status.message().to_owned(),
        remedy => format!("{}; {remedy}", status.message()),
    }
}

/// A reason for refusing a request, convertible to a gRPC status.
pub trait Refusal: std::fmt::Display {
    /// Returns the class of the refusal, which determines the gRPC code.
    fn class(&self) -> RejectionClass;
    /// Returns the refusal's reason code, a stable upper-case identifier.
    fn reason_code(&self) -> &'static str;
    /// Returns the name of the object that the refusal concerns.
    fn object(&self) -> String;
    /// Returns advice that tells the operator how to fix the cause of the rejected request.
    fn remedy(&self) -> String;
}

/// Implements [`Refusal`] for types that have inherent methods of the same names.
macro_rules! refusal {
    ($($kind:ty),*) => {$(
        impl Refusal for $kind {
            fn class(&self) -> RejectionClass {
                self.class()
            }

            fn reason_code(&self) -> &'static str {
                self.reason_code()
            }

            fn object(&self) -> String {
                self.object()
            }

            fn remedy(&self) -> String {
                self.remedy()
            }
        }
    )*};
}
refusal!(Rejection, ContainerRejection, PcRejection, Unresolved);

/// Converts a rejected command or an unresolved reference to a gRPC status.
pub fn rejected(refusal: &impl Refusal) -> Status {
    let code = match refusal.class() {
        RejectionClass::NotFound => Code::NotFound,
        RejectionClass::Precondition | RejectionClass::Conflict => Code::FailedPrecondition,
        RejectionClass::Invalid => Code::InvalidArgument,
        RejectionClass::Denied => Code::PermissionDenied,
    };
    detailed(code, refusal.reason_code(), &refusal.object(), &refusal.remedy(), &refusal.to_string())
}

/// Maps the error of a lookup or check to a gRPC status.
///
/// # Errors
/// The result is a refusal.
pub fn found<T>(result: Result<T, impl Refusal>) -> Result<T, Status> {
    result.map_err(|refusal| rejected(&refusal))
}

/// Returns the status for a reference that fits several objects. Each of the `candidates` is a reference to one of them.
pub fn ambiguous(object: &str, cause: &str, candidates: impl IntoIterator<Item = String>) -> Status {
    use proto::units::suggestions::{NAMES_SHOWN, list};
    let mut candidates = Vec::from_iter(candidates);
    let count = candidates.len();
    candidates.truncate(NAMES_SHOWN);
    let remedy = format!("write {}", list(candidates, count, "or"));
    detailed(Code::InvalidArgument, "AMBIGUOUS_REFERENCE", object, &remedy, cause)
}

/// Returns the status for an outcome that doesn't match the command, because its request ID was used for another
/// command.
pub fn unexpected(outcome: Outcome) -> Status {
    let message = format!("the request ID belongs to another change, whose outcome was {outcome:?}");
    let remedy = "use a new request ID for a new change";
    detailed(Code::FailedPrecondition, "REQUEST_ID_REUSED", "the request", remedy, &message)
}

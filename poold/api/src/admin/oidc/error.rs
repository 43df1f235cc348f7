//! Failures of the login by OpenID Connect.

use poold_core::status::detailed;
use std::error::Error;
use tonic::{Code, Status};

/// Characters of a message that are shown. It may quote the provider, and must fit into a header.
const MESSAGE_CHARS_MAX: usize = 500;

type Cause = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum OidcError {
    #[error("it is disabled")]
    Disabled,
    #[error("{field} {problem}")]
    Invalid { field: &'static str, problem: String },
    #[error("too many attempts within a minute")]
    TooManyAttempts,
    #[error("the provider's discovery document or keys can't be read")]
    Discovery(#[source] Cause),
    #[error("the provider names the endpoint {url}, which does not use https")]
    InsecureEndpoint { url: String },
    #[error("the provider did not answer in time")]
    Timeout,
    #[error("this login has expired, or was started in another browser")]
    UnknownAttempt,
    #[error("the provider refused the login: {cause}")]
    Refused { cause: String },
    #[error("the provider did not exchange the code for an ID token")]
    Exchange(#[source] Cause),
    #[error("the provider's ID token is invalid")]
    Token(#[source] Cause),
    #[error("the ID token has no groups, and the provider's userinfo can't be read")]
    UserInfo(#[source] Cause),
    #[error("the provider did not state that you have just logged in again")]
    NotReauthenticated,
    #[error("you logged in at the provider as another user")]
    OtherUser,
    #[error("none of your groups has a role in this pool; the claim `{claim}` lists {groups:?}")]
    NoRole { claim: String, groups: Vec<String> },
    #[error("the provider sent no claim `{claim}`, so your groups are unknown")]
    NoGroupsClaim { claim: String },
    #[error("the provider left out the claim `{claim}`, since you are in too many groups (a group overage)")]
    GroupOverage { claim: String },
    #[error("your role depends on an email address that the provider has not verified")]
    UnverifiedEmail,
}

impl OidcError {
    pub fn invalid(field: &'static str, problem: impl Into<String>) -> Self {
        Self::Invalid { field, problem: problem.into() }
    }

    /// Returns the status code, the reason and the remedy.
    fn guidance(&self) -> (Code, &'static str, &'static str) {
        let denied = |reason, remedy| (Code::PermissionDenied, reason, remedy);
        let provider = |remedy| (Code::FailedPrecondition, "OIDC_PROVIDER", remedy);
        match self {
            Self::Disabled => {
                (Code::FailedPrecondition, "OIDC_DISABLED", "an admin can enable it with `poolctl oidc set`")
            }
            Self::Invalid { .. } => (Code::InvalidArgument, "OIDC_INVALID", "correct it and try again"),
            Self::TooManyAttempts => denied("TOO_MANY_ATTEMPTS", "wait a minute"),
            Self::Discovery(cause) if format!("{cause:?}").contains("missing field `keys`") => {
                provider("select a signing key in the provider's settings")
            }
            Self::Discovery(_) | Self::Timeout => {
                provider("check the issuer's exact URL and its CA, and that the hosts can reach it")
            }
            Self::InsecureEndpoint { .. } => provider("correct the public URL in the provider's settings"),
            Self::Exchange(_) => provider("log in again; if that fails, check the client ID and secret"),
            Self::UserInfo(_) => provider("make the provider add the groups claim to the ID token"),
            Self::UnknownAttempt => denied("OIDC_STATE", "log in again"),
            Self::Refused { .. } => denied("OIDC_REFUSED", "log in again, or ask the provider's admin"),
            Self::Token(_) => denied("OIDC_TOKEN", "log in again; if that fails, check the hosts' clocks"),
            Self::NotReauthenticated => denied(
                "OIDC_NOT_CONFIRMED",
                "make the provider send the claim `auth_time`, and check its clock",
            ),
            Self::OtherUser => denied("OIDC_NOT_CONFIRMED", "confirm as the user of this session"),
            Self::GroupOverage { .. } => denied(
                "OIDC_NO_ROLE",
                "make the provider send only the groups that are assigned to this application",
            ),
            Self::UnverifiedEmail => denied("OIDC_NO_ROLE", "verify the address at the provider"),
            Self::NoRole { .. } | Self::NoGroupsClaim { .. } => {
                denied("OIDC_NO_ROLE", "ask an admin to check `poolctl oidc show`")
            }
        }
    }
}

impl From<OidcError> for Status {
    fn from(error: OidcError) -> Self {
        let mut message = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string) {
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        let message: String =
            message.replace(char::is_control, " ").chars().take(MESSAGE_CHARS_MAX).collect();
        let (code, reason, remedy) = error.guidance();
        detailed(code, reason, "login by OpenID Connect", remedy, &message)
    }
}

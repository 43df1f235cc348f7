//! Certificate expiry: records the expiry of certificates that are signed or presented, and warns weeks in advance.
//!
//! ```text
//!  signed for or presented by a user ── expires later than all known ones ─▶ state ── weeks before expiry ─▶ leader: one event
//!  certificate of the pool's CA ───────────────────────────────────────────────▲        └─▶ `pool status`
//! ```
//! Hosts renew their own certificates automatically. A user's certificate is renewed only by that user, and the CA's
//! expiry invalidates all certificates.

use pool_state::{
    Command, PoolState,
    alerts::Condition,
    command::{Govern, UserCommand},
    limits::SESSION_IDLE_MS,
    state::{AccessToken, AlertKind},
};
use poold_core::clock::unix_ms;
use poold_core::consensus::{Consensus, ProposeMeta};
use poold_core::context::NodeContext;
use poold_core::identity::{end_of_der, end_of_pem};
use poold_core::polling;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DAY_MS: u64 = 24 * 3_600_000;

/// Warning period before a user's certificate expires: a month, in which most users connect at least once.
const USER_NOTICE_MS: u64 = 30 * DAY_MS;

/// Warning period before the CA expires. Every user needs a new certificate before the CA is replaced.
const CA_NOTICE_MS: u64 = 90 * DAY_MS;

/// Remaining validity of a certificate, in milliseconds, below which its expiry reminder becomes an urgent alert.
const URGENT_MS: u64 = 7 * DAY_MS;

/// Interval between checks for expiring certificates.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A certificate that expires soon or has expired.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ExpiringCertificate {
    /// The user who owns the certificate; `None` for the CA's certificate.
    user: Option<String>,
    ends_ms: u64,
    /// A warning event has already been recorded for this certificate.
    is_warned: bool,
}

fn expiring(state: &PoolState, now_ms: u64) -> Vec<ExpiringCertificate> {
    let settings = &state.settings;
    let ca = end_of_pem(&settings.ca_cert_pem).map(|ends_ms| {
        let is_warned = settings.ca_end_warned_ms == Some(ends_ms);
        ExpiringCertificate { user: None, ends_ms, is_warned }
    });
    let ca = ca.filter(|ca| ca.ends_ms <= now_ms.saturating_add(CA_NOTICE_MS));
    let users = state.present_users().into_iter().filter_map(|user| {
        let ends_ms = user.certificate_ends_ms?;
        let is_warned = user.end_warned_ms == Some(ends_ms);
        Some(ExpiringCertificate { user: Some(user.name), ends_ms, is_warned })
    });
    ca.into_iter().chain(users.filter(|it| it.ends_ms <= now_ms.saturating_add(USER_NOTICE_MS))).collect()
}

/// Returns the warnings about expiring certificates that `pool status` shows.
#[must_use]
pub fn warnings(state: &PoolState) -> Vec<String> {
    let now_ms = unix_ms();
    expiring(state, now_ms).iter().map(|ending| sentence(ending, now_ms)).collect()
}

/// Returns an alert condition for each expiring certificate.
pub fn conditions(state: &PoolState) -> Vec<Condition> {
    let now_ms = unix_ms();
    let alert = |ending: &ExpiringCertificate| {
        let is_urgent = ending.ends_ms <= now_ms.saturating_add(URGENT_MS);
        let kind = if is_urgent { AlertKind::CertificateEnded } else { AlertKind::CertificateEnds };
        let object = match &ending.user {
            Some(user) => format!("user {user}"),
            None => format!("pool {}", state.settings.name),
        };
        Condition::new(kind, &object, object.clone(), sentence(ending, now_ms))
    };
    expiring(state, now_ms).iter().map(alert).collect()
}

fn sentence(ExpiringCertificate { user, ends_ms, .. }: &ExpiringCertificate, now_ms: u64) -> String {
    let when = |ends_ms: u64| match ends_ms.checked_sub(now_ms) {
        None => "has expired".to_owned(),
        Some(left_ms) => format!("expires in {}", pool_state::plural::counted(left_ms / DAY_MS, "day")),
    };
    match user {
        Some(user) => {
            let how = if *ends_ms > now_ms {
                "`poolctl user renew`"
            } else {
                "`poolctl user rotate --keep-access`, or `poold admin` on a host"
            };
            format!("the certificate of user {user} {}: {how}", when(*ends_ms))
        }
        None => format!(
            "the certificate of the pool's certificate authority {}: `poolctl pool ca rotate`",
            when(*ends_ms)
        ),
    }
}

/// Records the expiry of a certificate just signed for a user. If that fails, the expiry is recorded when the
/// certificate is first presented.
pub async fn signed(consensus: &Consensus, name: &str, certificate_pem: &str) {
    if let Some(ends_ms) = end_of_pem(certificate_pem) {
        learn(consensus, name.to_owned(), ends_ms).await;
    }
}

async fn learn(consensus: &Consensus, name: String, ends_ms: u64) {
    let meta = ProposeMeta { request_id: None, principal: consensus.host_id().to_string() };
    let command = Command::User(UserCommand::UserCertificate { name, ends_ms });
    if let Err(error) = consensus.propose(command, meta).await {
        tracing::debug!(%error, "failed to report the expiry of a user certificate");
    }
}

/// Records two things in the pool state: when the certificates that users present expire, and when web sessions were
/// last used.
#[derive(Debug, Clone, Default)]
pub struct CredentialTracker {
    /// Set while a certificate's expiry time is being proposed to Raft; concurrent calls skip their own proposal.
    is_busy: Arc<AtomicBool>,
    /// Set while a web session's last use is being proposed to Raft; concurrent calls skip their own proposal.
    is_using: Arc<AtomicBool>,
}

/// Minimum interval at which the use of a session is recorded in the pool state.
const SESSION_REFRESH_MS: u64 = 10 * 60_000;

impl CredentialTracker {
    /// Records that a session is in use, which extends its idle timeout.
    pub fn use_session(&self, consensus: &Consensus, session: &AccessToken, now_ms: u64) {
        let is_fresh = session.expires_ms.saturating_sub(now_ms) > SESSION_IDLE_MS - SESSION_REFRESH_MS;
        // A session that has reached its maximum lifetime can't be extended.
        let is_last = session.session_ends_ms.is_none_or(|ends_ms| session.expires_ms >= ends_ms);
        if is_fresh || is_last || self.is_using.swap(true, Ordering::AcqRel) {
            return;
        }
        let (consensus, session, is_using) = (consensus.clone(), session.id, self.is_using.clone());
        tokio::spawn(async move {
            let meta = ProposeMeta { request_id: None, principal: consensus.host_id().to_string() };
            let command = Command::User(UserCommand::UseSession { session });
            if let Err(error) = consensus.propose(command, meta).await {
                tracing::debug!(%error, "failed to report session activity");
            }
            is_using.store(false, Ordering::Release);
        });
    }

    /// Records the expiry of a presented certificate (DER) if the user's recorded expiry is unknown or near.
    pub fn note(&self, consensus: &Consensus, state: &PoolState, name: &str, certificate: &[u8]) {
        let known = state.users.get(&name.to_owned()).and_then(|user| user.certificate_ends_ms);
        let is_fine = known.is_some_and(|ends_ms| ends_ms > unix_ms().saturating_add(USER_NOTICE_MS));
        if is_fine {
            return;
        }
        let Some(ends_ms) = end_of_der(certificate).filter(|ends_ms| Some(*ends_ms) > known) else { return };
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let (consensus, name, is_busy) = (consensus.clone(), name.to_owned(), self.is_busy.clone());
        tokio::spawn(async move {
            learn(&consensus, name, ends_ms).await;
            is_busy.store(false, Ordering::Release);
        });
    }
}

/// While this host is leader, records one warning event for each expiring certificate. Runs until the daemon shuts
/// down.
pub async fn watch(context: NodeContext) {
    loop {
        tokio::select! {
            () = polling::next(POLL_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
        let state = context.consensus.local();
        if !context.consensus.is_leader() {
            continue;
        }
        for ExpiringCertificate { user, ends_ms, .. } in
            expiring(&state, unix_ms()).into_iter().filter(|it| !it.is_warned)
        {
            context.report(Command::Govern(Govern::WarnOfExpiry { user, ends_ms })).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::state::{Role, User};
    use poold_core::identity::CertificateAuthority;

    #[test]
    fn certificates_that_end_within_weeks_are_found_once() {
        let ca = CertificateAuthority::create("lab").unwrap();
        let mut state = PoolState::default();
        state.settings.ca_cert_pem = ca.cert_pem().to_owned();
        // Add half a day to each expiry, so that the number of remaining days doesn't change while the test runs.
        let now_ms = unix_ms();
        let ends_ms = |days: u64| now_ms + days * DAY_MS + DAY_MS / 2;
        for (name, days, end_warned_ms) in
            [("ann", 20, None), ("bob", 200, None), ("eve", 10, Some(ends_ms(10)))]
        {
            let user = User {
                name: name.to_owned(),
                role: Some(Role::Viewer),
                key_hash: None,
                created_ms: 1,
                certificate_ends_ms: Some(ends_ms(days)),
                end_warned_ms,
                ssh_keys: [].into(),
                login: None,
                oidc: None,
                scope: [].into(),
            };
            state.users.insert(name.to_owned(), user);
        }
        let found = |now_ms| {
            let found = expiring(&state, now_ms).into_iter();
            found.map(|it| (it.user.unwrap_or_default(), it.is_warned)).collect::<Vec<_>>()
        };
        assert_eq!(found(now_ms), [("ann".to_owned(), false), ("eve".to_owned(), true)]);
        // The CA's certificate is valid for ten years.
        assert_eq!(found(now_ms + 3_600 * DAY_MS)[0], (String::new(), false));
        assert!(
            warnings(&state)[0].contains("user ann expires in 20 days: `poolctl user renew`"),
            "{:?}",
            warnings(&state)
        );
    }
}

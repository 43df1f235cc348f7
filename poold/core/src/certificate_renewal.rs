//! Certificate renewal: keeps this host's certificate signed by the current CA and far from expiry, and its trusted CAs
//! equal to the pool's.
//!
//! ```text
//!  state: settings.ca ──▶ due? ──sign with the CA's key──▶ identity/ on disk ──▶ server, clients ──▶ report HostTrusts
//! ```
//! Every host has the CA key in the replicated state, so it signs its own certificate and needs no other host for that.
//! During a CA rotation, the chain includes the new CA's certificate cross-signed by the old CA, so peers that trust
//! only the old CA still accept the new certificates.

use crate::consensus::{Consensus, ProposeMeta};
use crate::identity::SharedIdentity;
use crate::identity::names::{certificates, first_certificate, has_names, is_signed_by, names_of_host};
use crate::identity::{
    CaError, CertificateAuthority, HostIdentity, IdentityDir, IdentityError, web_identity,
};
use pool_state::state::Settings;
use pool_state::{Command, PoolState, command::Govern};
use proto::HostId;
use rcgen::{KeyPair, PublicKeyData as _};
use rustls_pki_types::CertificateDer;

use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio_util::sync::CancellationToken;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A certificate is renewed when less than this remains: a third of its validity, so that a host that was off for weeks
/// is still accepted.
const RENEW_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);

/// Interval for checking the certificate's expiry, which no state change signals.
const POLL_INTERVAL: Duration = Duration::from_secs(3600);

/// Delay before a failed certificate renewal, or a failed report to the pool, is retried.
const RETRY: Duration = Duration::from_secs(5);

/// Polling interval for a replaced key to appear on disk; short, because the host's lease is running out meanwhile.
const KEY_RETRY: Duration = Duration::from_millis(200);

/// Whether this host has the private key that matches its public key in the pool state.
enum KeyOnDisk {
    Present,
    /// `poold rekey` is in progress or was interrupted.
    Missing,
}

/// Error from renewing the host's identity.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    /// The CA can't be loaded or fails to sign.
    #[error(transparent)]
    Ca(#[from] CaError),
    /// The host's own key is damaged.
    #[error("identity/key.pem is damaged")]
    Key(#[source] rcgen::Error),
    /// The identity files can't be read or written.
    #[error(transparent)]
    Files(#[from] IdentityError),
}

/// Builds the chain that a host presents: its certificate, the signing CA and, during a CA rotation, the cross-signed
/// certificate and the old CA.
///
/// The cross-signed certificate precedes the new CA's own: OpenSSL and BoringSSL follow the first matching issuer, and
/// the self-signed one is a dead end for peers that don't trust it yet. Joining hosts search the whole chain for their
/// CA.
#[must_use]
pub fn presented_chain(settings: &Settings, leaf_pem: &str) -> String {
    let mut chain = vec![leaf_pem];
    if let Some(old) = &settings.old_ca {
        chain.extend([old.cross_pem.as_str(), old.cert_pem.as_str()]);
    }
    chain.push(&settings.ca_cert_pem);
    chain.iter().map(|pem| format!("{}\n", pem.trim())).collect()
}

/// Returns the renewed identity if one is due, or `None` if the current identity is up to date.
///
/// # Errors
/// The CA or the host's key can't be used.
pub fn due(
    settings: &Settings,
    (host, names): (HostId, &[String]),
    present: &HostIdentity,
    now: SystemTime,
) -> Result<Option<HostIdentity>, RenewalError> {
    let leaf = first_certificate(&present.cert_pem).filter(|leaf| is_good(leaf, settings, names, now));
    let leaf_pem = match leaf {
        Some(leaf) => pem::encode(&pem::Pem::new("CERTIFICATE", leaf.to_vec())),
        None => {
            let key = KeyPair::from_pem(&present.key_pem).map_err(RenewalError::Key)?;
            let ca = CertificateAuthority::load(&settings.ca_cert_pem, &settings.ca_key_pem)?;
            ca.sign_host_at(host, &key.subject_public_key_info(), names)?
        }
    };
    let wanted = HostIdentity {
        ca_pem: settings.trusted_pem(),
        cert_pem: presented_chain(settings, &leaf_pem),
        key_pem: present.key_pem.clone(),
    };
    let same = certificates(&wanted.ca_pem) == certificates(&present.ca_pem)
        && certificates(&wanted.cert_pem) == certificates(&present.cert_pem);
    Ok((!same).then_some(wanted))
}

/// Returns whether a certificate is signed by the current CA, lists the host's names, and is not close to expiry.
fn is_good(leaf: &CertificateDer<'_>, settings: &Settings, names: &[String], now: SystemTime) -> bool {
    let Ok((_, leaf)) = X509Certificate::from_der(leaf) else { return false };
    let end = now + RENEW_BEFORE;
    let end_s = end.duration_since(UNIX_EPOCH).map_or(i64::MAX, |since| since.as_secs().cast_signed());
    is_signed_by(&leaf, &settings.ca_cert_pem)
        && has_names(&leaf, names)
        && leaf.validity().not_after.timestamp() > end_s
}

/// Background task that keeps a host's certificates up to date.
pub struct IdentityTask {
    /// Source of the pool state, which holds the trusted CAs.
    pub consensus: Consensus,
    /// Directory that holds this host's key and certificates.
    pub dir: IdentityDir,
    /// The identity that the daemon currently presents.
    pub identity: SharedIdentity,
}

impl IdentityTask {
    /// Renews the identity whenever needed, until the daemon shuts down.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut states = self.consensus.watch();
        loop {
            let state = states.borrow_and_update().clone();
            let pause =
                if state.settings.is_initialised() { self.refresh(&state).await } else { POLL_INTERVAL };
            let settings = state.settings.clone();
            let me = self.consensus.host_id();
            let shows_ca = state.hosts.get(&me).and_then(|host| host.shows_ca);
            let key = state.hosts.get(&me).map(|host| host.public_key.clone());
            let names = state.hosts.get(&me).map(names_of_host);
            // Holding the state for the whole pause would keep everything in memory that the pool deletes meanwhile.
            drop(state);
            let differs = |state: &std::sync::Arc<PoolState>| {
                let host = state.hosts.get(&me);
                let now = host.and_then(|host| host.shows_ca);
                host.map(|host| &host.public_key) != key.as_ref()
                    || host.map(names_of_host) != names
                    || state.settings.ca_cert_pem != settings.ca_cert_pem
                    || state.settings.old_ca != settings.old_ca
                    || now != shows_ca
            };
            tokio::select! {
                changed = states.wait_for(differs) => if changed.is_err() { return },
                () = tokio::time::sleep(pause) => {}
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Renews certificates that are due, and reports the CA in use to the pool. Returns the delay until the next check.
    async fn refresh(&self, state: &PoolState) -> Duration {
        let host = self.consensus.host_id();
        if let Some(names) = state.hosts.get(&host).map(names_of_host) {
            match web_identity(&self.dir, &names, crate::faults::clock::now()) {
                Ok(identity) => self.identity.replace_web(identity),
                Err(error) => {
                    tracing::error!(%error, "failed to read or create the web console certificate")
                }
            }
        }
        match self.adopt_key(state) {
            Ok(KeyOnDisk::Present) => {}
            Ok(KeyOnDisk::Missing) => return KEY_RETRY,
            Err(error) => {
                tracing::error!(%error, "the host's key was replaced, but the new key can't be read");
                return RETRY;
            }
        }
        match self.renew(state) {
            Ok(()) => {}
            Err(error) => {
                tracing::error!(%error, "failed to renew the host certificate; retrying");
                return RETRY;
            }
        }
        let ca = state.settings.ca_hash();
        let known = state.hosts.get(&host).map(|host| host.shows_ca);
        if known.is_none_or(|known| known == Some(ca)) {
            return POLL_INTERVAL;
        }
        let meta = ProposeMeta { request_id: None, principal: host.to_string() };
        match self.consensus.propose(Command::Govern(Govern::HostTrusts { host, ca }), meta).await {
            Ok(_) => POLL_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "failed to report the host certificate; retrying");
                RETRY
            }
        }
    }

    /// Switches to the host key that the pool state lists, if it is on disk yet. `poold rekey` writes a new key to disk
    /// right after the pool accepts it.
    fn adopt_key(&self, state: &PoolState) -> Result<KeyOnDisk, RenewalError> {
        let Some(known) = state.hosts.get(&self.consensus.host_id()).map(|host| &host.public_key) else {
            return Ok(KeyOnDisk::Present);
        };
        let is_known = |key_pem: &str| -> Result<bool, RenewalError> {
            Ok(KeyPair::from_pem(key_pem).map_err(RenewalError::Key)?.subject_public_key_info() == *known)
        };
        if is_known(&self.identity.current().key_pem)? {
            return Ok(KeyOnDisk::Present);
        }
        let next = self.dir.load()?;
        if !is_known(&next.key_pem)? {
            return Ok(KeyOnDisk::Missing);
        }
        self.identity.replace(next);
        tracing::info!("switched to the new host key");
        Ok(KeyOnDisk::Present)
    }

    fn renew(&self, state: &PoolState) -> Result<(), RenewalError> {
        let present = self.identity.current();
        let host = self.consensus.host_id();
        // Don't renew until this host appears in the pool state: a new host first replays old log entries, which may
        // name a CA that is no longer trusted.
        let Some(names) = state.hosts.get(&host).map(names_of_host) else { return Ok(()) };
        if let Some(next) = due(&state.settings, (host, &names), &present, crate::faults::clock::now())? {
            // Save the new certificate before presenting it, so that it survives a crash.
            self.dir.save_certificates(&next.ca_pem, &next.cert_pem)?;
            self.identity.replace(next);
            tracing::info!("switched to the new host certificate");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{CertificateName, generate_key, is_of_ca, name_of};
    use pool_state::state::OldCa;

    fn settings(ca: &CertificateAuthority) -> Settings {
        let (ca_cert_pem, ca_key_pem) = (ca.cert_pem().to_owned(), ca.key_pem().to_owned());
        Settings { pool_id: "p".to_owned(), ca_cert_pem, ca_key_pem, ..Settings::default() }
    }

    fn identity(settings: &Settings) -> HostIdentity {
        let (key_pem, _) = generate_key().unwrap();
        let none = HostIdentity { ca_pem: String::new(), cert_pem: String::new(), key_pem };
        due(settings, (HostId(3), &[]), &none, SystemTime::now()).unwrap().unwrap()
    }

    #[test]
    fn a_certificate_is_renewed_before_its_end_and_not_earlier() {
        let settings = settings(&CertificateAuthority::create("p").unwrap());
        let identity = identity(&settings);
        let at = |days: u64| SystemTime::now() + Duration::from_secs(days * 24 * 3600);
        for days in [0, 30, 59] {
            assert!(due(&settings, (HostId(3), &[]), &identity, at(days)).unwrap().is_none(), "day {days}");
        }
        for days in [61, 89, 1000] {
            let renewed = due(&settings, (HostId(3), &[]), &identity, at(days)).unwrap().unwrap();
            assert_eq!(renewed.key_pem, identity.key_pem);
            assert_ne!(renewed.cert_pem, identity.cert_pem, "day {days}");
        }
    }

    #[test]
    fn a_certificate_is_renewed_when_the_host_gets_another_name_or_address() {
        let settings = settings(&CertificateAuthority::create("p").unwrap());
        let before = identity(&settings);
        let names = ["192.0.2.7".to_owned(), "2001:db8::7".to_owned(), "h3".to_owned()];
        let next = due(&settings, (HostId(3), &names), &before, SystemTime::now()).unwrap().unwrap();
        assert!(due(&settings, (HostId(3), &names), &next, SystemTime::now()).unwrap().is_none());
        let leaf = first_certificate(&next.cert_pem).unwrap();
        assert_eq!(name_of(&leaf), Ok(CertificateName::Host(HostId(3))));
        let moved = ["192.0.2.8".to_owned()];
        assert!(due(&settings, (HostId(3), &moved), &next, SystemTime::now()).unwrap().is_some());
    }

    #[test]
    fn another_authority_changes_what_is_shown_and_later_what_is_trusted() {
        let old = CertificateAuthority::create("p").unwrap();
        let mut settings = settings(&old);
        let before = identity(&settings);
        let (new, cross_pem) = old.succeed("p").unwrap();
        settings.ca_cert_pem = new.cert_pem().to_owned();
        settings.ca_key_pem = new.key_pem().to_owned();
        settings.old_ca = Some(OldCa { cert_pem: old.cert_pem().to_owned(), cross_pem });
        let during = due(&settings, (HostId(3), &[]), &before, SystemTime::now()).unwrap().unwrap();
        assert_eq!(certificates(&during.ca_pem).len(), 2, "both are trusted");
        assert_eq!(
            certificates(&during.cert_pem).len(),
            4,
            "its own, the proof of the new CA, the old CA, the new CA"
        );
        let leaf = first_certificate(&during.cert_pem).unwrap();
        assert!(is_of_ca(&leaf, new.cert_pem()) && !is_of_ca(&leaf, old.cert_pem()));
        assert!(due(&settings, (HostId(3), &[]), &during, SystemTime::now()).unwrap().is_none());
        settings.old_ca = None;
        let after = due(&settings, (HostId(3), &[]), &during, SystemTime::now()).unwrap().unwrap();
        assert_eq!((certificates(&after.ca_pem).len(), certificates(&after.cert_pem).len()), (1, 2));
        assert_eq!(first_certificate(&after.cert_pem), Some(leaf), "the certificate itself stays");
    }
}

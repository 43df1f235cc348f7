//! Caches the identity in each open connection's client certificate.
//!
//! Several layers look up the caller of each request, including every Raft message. Parsing a certificate costs more
//! than most requests, so it is done once per connection. Permissions are not cached; they are checked on every
//! request.

use super::names::{CertificateName, NameError, holder_of};
use rustls_pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The certificate chain that a peer presented, leaf first. All requests on the connection share it.
type Chain = Vec<CertificateDer<'static>>;

/// A certificate's name and key hash, as returned by [`holder_of`].
type Holder = Result<(CertificateName, [u8; 32]), NameError>;

/// Cache of the name and key hash in each connection's client certificate. The key is the memory address of the
/// certificate chain, and a weak reference to the chain keeps that address from being reused.
#[derive(Debug, Default)]
pub struct HolderCache(Mutex<BTreeMap<usize, (Weak<Chain>, Holder)>>);

impl HolderCache {
    /// Creates an empty cache.
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the holder of the leaf certificate in a connection's chain, or `None` if the chain is empty.
    pub fn of(&self, chain: &Arc<Chain>) -> Option<Holder> {
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let address = Arc::as_ptr(chain).addr();
        if let Some((_, holder)) = known().get(&address) {
            return Some(holder.clone());
        }
        let holder = holder_of(chain.first()?);
        let mut known = known();
        known.retain(|_, (chain, _)| chain.strong_count() > 0);
        known.insert(address, (Arc::downgrade(chain), holder.clone()));
        Some(holder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain_of(user: &str) -> Arc<Chain> {
        let made = rcgen::generate_simple_self_signed([format!("user-{user}.pool")]).unwrap();
        Arc::new(vec![made.cert.der().clone()])
    }

    #[test]
    fn each_connection_has_its_own_holder_and_is_forgotten_when_it_has_ended() {
        let (holders, lasting) = (HolderCache::new(), chain_of("lasting"));
        let name = |chain| holders.of(&chain).unwrap().unwrap().0.to_string();
        for number in 0..20 {
            assert_eq!(name(chain_of(&format!("u{number}"))), format!("user-u{number}"));
            assert_eq!(name(lasting.clone()), "user-lasting");
        }
        assert_eq!(holders.0.lock().unwrap().len(), 2, "the lasting one, and the last");
        assert_eq!(holders.of(&Arc::default()), None);
        assert!(holders.of(&Arc::new(vec![vec![1, 2, 3].into()])).unwrap().is_err());
    }
}

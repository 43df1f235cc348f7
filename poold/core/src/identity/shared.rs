//! The daemon-wide TLS identity, which can be replaced at run time.

use super::{HostIdentity, WebIdentity};
use std::sync::Arc;
use tokio::sync::watch;

/// Handle to the daemon's TLS identities. Clones share them.
#[derive(Clone)]
pub struct SharedIdentity {
    present: Arc<watch::Sender<Arc<HostIdentity>>>,
    web: Arc<watch::Sender<Option<Arc<WebIdentity>>>>,
}

impl SharedIdentity {
    /// Creates a handle with an initial host identity.
    #[must_use]
    pub fn new(identity: HostIdentity) -> Self {
        Self {
            present: Arc::new(watch::Sender::new(Arc::new(identity))),
            web: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Returns the current host identity. The pointer stays the same until the identity is replaced.
    #[must_use]
    pub fn current(&self) -> Arc<HostIdentity> {
        self.present.borrow().clone()
    }

    /// Subscribes to changes of the host identity.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<HostIdentity>> {
        self.present.subscribe()
    }

    /// Replaces the host identity for new connections.
    pub fn replace(&self, identity: HostIdentity) {
        self.present.send_replace(Arc::new(identity));
    }

    /// Subscribes to the TLS identity that is presented to browsers. The value is `None` until the host knows its own
    /// names; until then browsers get the host identity.
    #[must_use]
    pub fn watch_web(&self) -> watch::Receiver<Option<Arc<WebIdentity>>> {
        self.web.subscribe()
    }

    /// Replaces the TLS certificate and key that this host presents to browsers.
    pub fn replace_web(&self, identity: WebIdentity) {
        self.web.send_if_modified(|present| {
            let differs = present.as_deref() != Some(&identity);
            if differs {
                *present = Some(Arc::new(identity));
            }
            differs
        });
    }
}

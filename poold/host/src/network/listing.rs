//! The listing of the host's links, which all network tasks share. Each network adds links, so a listing for each is quadratic.

use super::{
    changes::Changes,
    kernel::{Kernel, KernelError},
    link::Link,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// Age at which a listing is repeated without a notification, because some sysctls of a link send none.
const AGE_MAX: Duration = Duration::from_secs(30);

pub struct Listing {
    changes: Changes,
    /// The last listing, and the time at which it began.
    last: Mutex<Option<(Instant, Arc<[Link]>)>>,
}

impl Listing {
    pub fn new() -> Self {
        Self { changes: Changes::listen(), last: Mutex::default() }
    }

    /// Returns the links as they are at some time during the call. While nothing changes, it is the same `Arc`.
    pub async fn links(&self) -> Result<Arc<[Link]>, KernelError> {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        // While links are being created, each waiting caller would otherwise see a notification and list them again.
        if let Some((_, links)) = last.as_ref().filter(|(began, _)| *began > asked) {
            return Ok(links.clone());
        }
        // The notifications are consumed first, so that the next call notices a change during the listing.
        let has_changed = self.changes.any();
        let listed = match last.take().filter(|(began, _)| !has_changed && began.elapsed() < AGE_MAX) {
            Some(current) => current,
            None => (Instant::now(), Kernel::connect()?.links().await?.into()),
        };
        Ok(last.insert(listed).1.clone())
    }

    /// Makes the next call list the links, after a change that may have sent no notification.
    pub async fn forget(&self) {
        *self.last.lock().await = None;
    }
}

//! The listing of the host's links that its routers share. Each router adds links, so a listing for each is quadratic.

use crate::network::{kernel::Kernel, link::Link};
use std::{io, sync::Arc};
use tokio::{sync::Mutex, time::Instant};

/// The last listing, and the time at which it began.
#[derive(Default)]
pub struct Links(Mutex<Option<(Instant, Arc<[Link]>)>>);

impl Links {
    /// Returns a listing that began after `time`.
    pub async fn listed_after(&self, time: Instant) -> io::Result<Arc<[Link]>> {
        let mut last = self.0.lock().await;
        if let Some((_, links)) = last.as_ref().filter(|(began, _)| *began > time) {
            return Ok(links.clone());
        }
        let began = Instant::now();
        let links = async { Kernel::connect()?.links().await }.await.map_err(io::Error::other)?;
        Ok(last.insert((began, links.into())).1.clone())
    }
}

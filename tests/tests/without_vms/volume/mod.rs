//! End-to-end tests of volumes without a VM.

mod damage;
mod exports;
mod image_files;
mod moves;
mod nbd;
mod resync_order;
mod resyncs;
mod scrub;
mod segments;
mod slow_open;
mod snapshots;
mod thin;
mod transfers;
mod unreadable;

//! Sandboxed downloads. The download process has only one directory and a socket to the daemon, which opens its
//! connections and verifies signatures.
//!
//! ```text
//!  daemon: outside                                   process: inside
//!    Resolver, gpgv  ◀── ask: connect, prove, … ───  Fetcher, readers of disk images
//!                    ─── answer, open connection ──▶
//!                    ◀══ the disk, from its beginning to its end (a pipe)
//! ```
//! Only the sandboxed process parses server responses, so a bug in its parsers exposes neither the host's files nor its
//! networks. Uploaded images are parsed in the same way: the file is already in the directory, and the process gets no
//! connection at all.

mod inside;
mod outside;
mod wire;

pub use inside::{Inside, Order};
pub use outside::{Event, Work, serve};
pub use wire::{Piece, PieceError, PullOrder, UnpackOrder, read_piece, write_piece};

//! Transfers of volume data: imports, exports, full clones, downloads and uploads.

mod appliances;
mod boot_check;
mod clones;
mod damage;
mod downloads;
mod exports;
mod imports;
mod machine_choice;
mod uploads;

pub use appliances::{ImportedVm, ImportedVms};
pub use downloads::{Download, DownloadEvent, Downloads};
pub use exports::{PartStream, VolumeTransfers};
pub use imports::{Imported, new_template};
pub use uploads::{CompleteUpload, PIECE_BYTES_MAX, UploadError, Uploads};

pub(crate) use exports::{CHUNK_QUEUE_LEN, forward_and_write};

//! Transfers of volume data: imports, exports, full clones, downloads and uploads.

mod appliances;
mod boot_check;
mod clones;
mod containers;
mod damage;
mod downloads;
mod exports;
mod growth;
mod imports;
mod machine_choice;
mod passes;
mod retries;
mod secure_boot;
mod uploads;
mod work_folders;
mod writer;

pub use appliances::{ImportedVm, ImportedVms};
pub use containers::{ContainerImages, Unpacked};
pub use downloads::{Download, DownloadEvent, Downloads};
pub use exports::{PartStream, VolumeTransfers};
pub use imports::{Imported, new_template};
pub use passes::PassResponses;
pub use uploads::{CompleteUpload, UploadError, Uploads};
pub use work_folders::WorkFolder;

pub(crate) use exports::{CHUNK_QUEUE_LEN, forward_and_write};

//! Reads single files from the disks of a backup.

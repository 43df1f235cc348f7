//! Backups in the format of restic.

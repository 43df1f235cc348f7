//! Container images from the recipes in `tests/systems`. Each is built on first use, which can fail.

use crate::debian::systems;
use anyhow::Result;
use std::path::PathBuf;

/// An image with the tag `NAME:test`. All but [`Image::Busybox`] need downloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Image {
    /// Runs `sh`. Its root archive has BusyBox's init.
    Busybox,
    /// Runs nginx on port 80.
    Nginx,
    /// Runs PostgreSQL with a volume, and trusts every client.
    Postgres,
    /// A whole Debian that runs nginx. Its root archive has systemd and Podman.
    Systemd,
    /// dnsmasq, keepalived, Redis, memcached and psql.
    Services,
}

impl Image {
    /// Returns the name of the image and of its recipe.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Busybox => "busybox",
            Self::Nginx => "nginx",
            Self::Services => "services",
            Self::Postgres => "postgres",
            Self::Systemd => "systemd",
        }
    }

    /// Returns the image in the format of `docker save`.
    pub fn docker_archive(self) -> Result<PathBuf> {
        Ok(systems::build(self.name())?.join("image.tar"))
    }

    /// Returns the image as an OCI layout with the tag `test`.
    pub fn oci_layout(self) -> Result<PathBuf> {
        Ok(systems::build(self.name())?.join("oci"))
    }

    /// Returns the root archive, which only [`Image::Busybox`] and [`Image::Systemd`] have.
    pub fn root_archive(self) -> Result<PathBuf> {
        Ok(systems::build(self.name())?.join("root.tar.gz"))
    }
}

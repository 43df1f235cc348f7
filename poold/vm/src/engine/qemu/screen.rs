//! Connects viewers to QEMU's screen. The daemon has authorised them.

use super::QemuEngine;
use super::error::QemuError;
use super::os::{lock, socket_pair};
use proto::pc::DisplayProtocol;
use qemu::qmp::commands::{AddClient, SetPassword};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

const FD_NAME: &str = "viewer";

impl QemuEngine {
    pub(super) fn connect_viewer(
        &self,
        protocol: DisplayProtocol,
        password: &str,
    ) -> Result<UnixStream, QemuError> {
        let (ours, theirs) = socket_pair()?;
        let _changing = lock(&self.changing);
        // A SPICE viewer encrypts its password for the server, so only QEMU can check it.
        let is_spice = protocol == DisplayProtocol::Spice;
        if is_spice {
            self.qmp.execute(&SetPassword { protocol: protocol.as_str(), password: password.to_owned() })?;
        }
        self.qmp.send_fd(FD_NAME, theirs.as_fd())?;
        self.qmp.execute(&AddClient {
            protocol: protocol.as_str(),
            fdname: FD_NAME.to_owned(),
            skipauth: !is_spice,
        })?;
        self.end_viewer_wait(|_| true)?;
        Ok(ours)
    }
}

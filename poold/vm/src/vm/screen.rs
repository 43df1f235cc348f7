//! Connects viewers to the engine's screen.

use super::Process;
use crate::engine;
use crate::frame::Run as _;
use crate::request::{Answer, Refusal};
use proto::{ProcessPhase, pc::DisplayProtocol, v1};
use std::os::unix::net::UnixStream;

impl Process {
    /// Answers with a socket to the engine's VNC or SPICE server. A migration's target has no screen until it runs the
    /// guest.
    pub(super) fn open_screen(&self, request: v1::MachineScreenRequest, answer: Answer<UnixStream>) {
        let live = self.vm.as_ref().filter(|_| self.frame.phase() == ProcessPhase::Live);
        let engine = live.and_then(|vm| vm.engine.clone()).ok_or_else(|| self.wrong_state("Screen"));
        let open = async move {
            let engine = engine?;
            let protocol = request.protocol.parse::<DisplayProtocol>();
            let protocol = protocol
                .map_err(|error| Refusal::Invalid { field: "protocol", problem: error.to_string() })?;
            let opened = engine::blocking("opening the screen", move || {
                engine.open_screen(protocol, &request.password)
            });
            opened.await.map_err(|error| Refusal::Failed { action: "Screen", cause: error.to_string() })
        };
        tokio::spawn(async move { drop(answer.send(open.await)) });
    }
}

//! Screen sessions: the VNC and SPICE connections that `ConsoleService` carries.
//!
//! ```text
//!  viewer ◀── Screen ──────  any host ◀──▶ agent of the VM's host ◀──▶ poold-vm ◀── socket pair ──▶ QEMU
//!         ─── ScreenInput ─▶
//! ```
//! The VM's process knows a session by its caller and its ID together, so no other caller can send input to it. The
//! caller learns the ID, and gets output, only after the viewer is in the audit log.

use crate::agent::ScreenStream;
use futures::{StreamExt as _, stream};
use pool_state::{Command, command::VmCommand, state::Vm};
use poold_core::{auth::Principal, context::NodeContext, status::detailed};
use proto::pc::DisplayProtocol;
use proto::v1::{ScreenOutput, ScreenRequest};
use proto::{HostId, VmId};
use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{OnceCell, oneshot};
use tonic::{Code, Status};

/// Maximum length of a viewer's ID, enough for a UUID in any notation.
const VIEWER_BYTES_MAX: usize = 64;

/// Length of a SPICE password. The maximum is the protocol's.
const PASSWORD_BYTES: RangeInclusive<usize> = 8..=60;

/// How long a disconnected viewer may take to reconnect without a new audit record. It covers a reboot.
const RECONNECT_WINDOW: Duration = Duration::from_secs(60);

/// Checks that the request is valid and that the VM has a screen with its protocol.
pub fn check(request: &ScreenRequest, vm: &Vm) -> Result<(), Status> {
    let protocol = request.protocol.parse::<DisplayProtocol>();
    let is_spice =
        protocol.map_err(|error| Status::invalid_argument(error.to_string()))? == DisplayProtocol::Spice;
    if !(1..=VIEWER_BYTES_MAX).contains(&request.viewer.len()) {
        return Err(Status::invalid_argument(format!(
            "the viewer ID must have 1 to {VIEWER_BYTES_MAX} bytes"
        )));
    }
    let password = request.password.as_bytes();
    let is_password = PASSWORD_BYTES.contains(&password.len()) && password.iter().all(u8::is_ascii_graphic);
    if if is_spice { !is_password } else { !password.is_empty() } {
        let (min, max) = PASSWORD_BYTES.into_inner();
        return Err(Status::invalid_argument(format!(
            "SPICE needs a password of {min} to {max} printable ASCII characters, and VNC takes none"
        )));
    }
    let name = &vm.name;
    let (cause, remedy) = match &vm.running_spec().pc {
        None => (
            "runs on the built-in machine, which has no screen",
            format!(
                "use `poolctl console serial {name}`, or stop it and run `poolctl vm set {name} --machine q35`"
            ),
        ),
        Some(pc) if is_spice && pc.display != DisplayProtocol::Spice => (
            "has no SPICE display",
            format!(
                "use `poolctl console vnc {name}`, or run `poolctl vm set {name} --display spice` and reboot it"
            ),
        ),
        Some(_) => return Ok(()),
    };
    Err(detailed(
        Code::FailedPrecondition,
        "NO_SCREEN",
        &format!("vm {name}"),
        &remedy,
        &format!("vm {name} {cause}"),
    ))
}

/// Qualifies a session or viewer ID with its caller.
pub fn scoped(principal: &Principal, id: &str) -> String {
    format!("{principal} {id}")
}

/// Proof that a viewer is in the audit log. The viewer is remembered as long as one of these exists.
pub struct Audited {
    _record: Arc<OnceCell<()>>,
}

/// A VM and the scoped ID of one of its viewers.
type ViewerKey = (VmId, String);

/// The viewers that are connected through this host, or were so within [`RECONNECT_WINDOW`].
#[derive(Default)]
pub struct Viewers(Mutex<HashMap<ViewerKey, Weak<OnceCell<()>>>>);

impl Viewers {
    /// Writes the viewer's audit record, unless one of its earlier connections has done so.
    pub async fn audit(
        &self,
        context: &NodeContext,
        principal: &Principal,
        vm: VmId,
        viewer: &str,
    ) -> Result<Audited, Status> {
        let record = {
            let mut viewers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            viewers.retain(|_, record| record.strong_count() > 0);
            let known = viewers.entry((vm, scoped(principal, viewer))).or_default();
            let record = known.upgrade().unwrap_or_default();
            *known = Arc::downgrade(&record);
            record
        };
        let command = Command::Vm(VmCommand::OpenVmScreen { vm });
        record.get_or_try_init(|| async { context.change(principal, None, command).await.map(drop) }).await?;
        Ok(Audited { _record: record })
    }
}

/// Returns the stream for the client: the session's ID, then the output until the VM leaves `host` or this daemon exits.
pub fn relay(
    context: &NodeContext,
    (vm, host): (VmId, HostId),
    session: String,
    output: ScreenStream,
    audited: Audited,
) -> ScreenStream {
    let (open, closed) = oneshot::channel::<()>();
    tokio::spawn(async move {
        let _ = closed.await;
        tokio::time::sleep(RECONNECT_WINDOW).await;
        drop(audited);
    });
    let (mut states, shutdown) = (context.consensus.watch(), context.shutdown.clone());
    let ended = async move {
        let _open = open;
        let left = states.wait_for(|state| state.vm(vm).ok().and_then(|vm| vm.placement) != Some(host));
        shutdown.run_until_cancelled(left).await;
    };
    // A broken connection to the VM's process ends the session like the process's exit: the client connects again.
    let output = output.take_while(|piece| std::future::ready(piece.is_ok())).take_until(ended);
    stream::iter([Ok(ScreenOutput { session, data: Vec::new() })]).chain(output).boxed()
}

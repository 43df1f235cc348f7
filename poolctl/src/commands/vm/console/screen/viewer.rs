//! A loopback port for a VNC or SPICE viewer, and the `remote-viewer` process that connects to it.
//!
//! Other users of this machine can reach the port, so every connection must present the password. `poolctl` checks a VNC
//! password itself, and QEMU a SPICE password. Neither protocol can continue with another server, so after a migration or
//! reboot the viewer is started again.

use super::{
    rfb,
    tunnel::{Screen, show},
};
use crate::{
    failure::{Exit, Failure},
    loopback,
    output::{Object, hint, warning},
    session::Session,
};
use clap::Args;
use futures::{StreamExt as _, future::OptionFuture, stream::FuturesUnordered};
use proto::pc::DisplayProtocol;
use serde::Serialize;
use std::io::{self, Write as _};
use std::{process::Stdio, time::Duration};
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

const PROGRAM: &str = "remote-viewer";

/// Maximum number of local connections, as many as a screen accepts.
const CONNECTIONS_MAX: usize = 32;

/// Time for a viewer's handshake, during which its user may have to type the password.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(120);

/// Maximum size of a SPICE link message, which holds a public key and a few capability words.
const LINK_BYTES_MAX: u32 = 4096;

/// Options of the viewer's port.
#[derive(Debug, Default, Args)]
pub struct ViewerOptions {
    /// Local port, for example to forward it with `ssh -L` [default: any free one]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Print the address and the password instead of starting remote-viewer
    #[arg(long)]
    no_viewer: bool,
}

/// The details with which a viewer connects.
#[derive(Serialize)]
struct Endpoint {
    vm: String,
    protocol: &'static str,
    port: u16,
    password: String,
}

impl Object for Endpoint {
    const KIND: &'static str = "ScreenEndpoint";
    const COLUMNS: &'static [&'static str] = &["ADDRESS", "PASSWORD"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        format!("{}://127.0.0.1:{}", self.protocol, self.port)
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.password.clone()]
    }
}

/// The side that ended a connection.
#[derive(PartialEq, Eq)]
enum ClosedBy {
    /// The viewer has disconnected, or has failed to authenticate.
    Viewer,
    Pool,
}

/// Serves a VM's screen until the viewer's window is closed or the VM stops.
pub async fn run(
    vm: &str,
    protocol: DisplayProtocol,
    options: &ViewerOptions,
    session: &mut Session,
) -> Result<(), Failure> {
    let Session { client, output, .. } = session;
    let vm = show(client, vm).await?;
    let (listener, port) = loopback::listen(options.port).await?;
    let password = new_password();
    let mut screen = Screen::new(client, &vm.name, protocol);
    let is_spice = protocol == DisplayProtocol::Spice;
    if is_spice {
        screen.require_password(&password);
    }
    // A successful probe would end the wait of `vm start --console`, so probe only if a refusal is expected.
    if vm.host.is_empty() || vm.pc.is_none_or(|pc| is_spice && pc.display() != protocol.as_str()) {
        screen.probe().await?;
    }
    let endpoint = Endpoint { vm: vm.name, protocol: protocol.as_str(), port, password };
    let mut viewer = if options.no_viewer { None } else { Viewer::start(&endpoint)? };
    if viewer.is_none() {
        output.stream(&endpoint)?;
        hint(&format!(
            "Connect a viewer, such as {PROGRAM} of the package virt-viewer. Ctrl-C closes the port."
        ));
    }
    let connect = async |socket| match protocol {
        DisplayProtocol::Vnc => relay_vnc(socket, &screen, &endpoint.password).await,
        DisplayProtocol::Spice => screen.converse(async |stream| Ok(relay_spice(socket, stream).await)).await,
    };
    while serve(&listener, viewer.as_mut(), connect).await? == ClosedBy::Pool {
        let had_viewer = viewer.take().is_some();
        if !screen.wait_until_running().await? {
            hint(&format!("{} is no longer running.", endpoint.vm));
            break;
        }
        if had_viewer {
            viewer = Viewer::start(&endpoint)?;
        } else {
            hint("The screen was disconnected. Connect again with the same address and password.");
        }
    }
    Ok(())
}

/// Relays connections until the pool closes one or the viewer's process exits.
async fn serve(
    listener: &TcpListener,
    mut viewer: Option<&mut Viewer>,
    connect: impl AsyncFn(TcpStream) -> Result<ClosedBy, Failure>,
) -> Result<ClosedBy, Failure> {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(closed) = connections.next() => {
                if closed? == ClosedBy::Pool {
                    return Ok(ClosedBy::Pool);
                }
            }
            Some(exit) = OptionFuture::from(viewer.as_mut().map(|viewer| viewer.process.wait())) => {
                let status = exit.map_err(|error| Failure::local(PROGRAM, error))?;
                let failure = Failure::new(Exit::Failed, "VIEWER_FAILED", PROGRAM, status.to_string())
                    .with_remedy("pass --no-viewer and connect another viewer");
                return if status.success() { Ok(ClosedBy::Viewer) } else { Err(failure) };
            }
            socket = loopback::accept(listener), if connections.len() < CONNECTIONS_MAX => {
                connections.push(connect(socket));
            }
        }
    }
}

async fn relay_vnc(mut socket: TcpStream, screen: &Screen<'_>, password: &str) -> Result<ClosedBy, Failure> {
    match tokio::time::timeout(HANDSHAKE_LIMIT, rfb::authenticate(&mut socket, password)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            warning("warning: refused a viewer with a wrong password");
            return Ok(ClosedBy::Viewer);
        }
        Ok(Err(_)) | Err(_) => return Ok(ClosedBy::Viewer),
    }
    let talk = async |mut stream: DuplexStream| {
        rfb::handshake(&mut stream).await?;
        let ((mut from_viewer, mut to_viewer), (mut from_pool, mut to_pool)) =
            (socket.split(), tokio::io::split(stream));
        Ok(first_to_close(
            tokio::io::copy(&mut from_viewer, &mut to_pool),
            tokio::io::copy(&mut from_pool, &mut to_viewer),
        )
        .await)
    };
    screen.converse(talk).await
}

/// Relays a SPICE channel. QEMU also closes a channel with a wrong password, which must not restart the viewer.
async fn relay_spice(mut socket: TcpStream, stream: DuplexStream) -> ClosedBy {
    let ((mut from_viewer, mut to_viewer), (mut from_pool, mut to_pool)) =
        (socket.split(), tokio::io::split(stream));
    let output = async {
        // The server sends a header that ends with the size of its link reply, the reply, and the result of the
        // authentication.
        let link = async {
            let mut header = [0; 16];
            from_pool.read_exact(&mut header).await?;
            to_viewer.write_all(&header).await?;
            let [.., a, b, c, d] = header;
            let size = u32::from_le_bytes([a, b, c, d]).min(LINK_BYTES_MAX);
            tokio::io::copy(&mut (&mut from_pool).take(size.into()), &mut to_viewer).await?;
            let result = from_pool.read_u32_le().await?;
            to_viewer.write_u32_le(result).await.map(|()| result)
        };
        if tokio::time::timeout(HANDSHAKE_LIMIT, link).await?? != 0 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        tokio::io::copy(&mut from_pool, &mut to_viewer).await
    };
    first_to_close(tokio::io::copy(&mut from_viewer, &mut to_pool), output).await
}

/// Runs both directions of a connection. Output ends without an error only when the pool has closed it.
async fn first_to_close(
    input: impl Future<Output = io::Result<u64>>,
    output: impl Future<Output = io::Result<u64>>,
) -> ClosedBy {
    // Input fails with a broken pipe if the pool has closed the connection while output is still being delivered.
    let has_viewer_left =
        async { !input.await.is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe) };
    tokio::select! {
        biased;
        true = has_viewer_left => ClosedBy::Viewer,
        copied = output => if copied.is_ok() { ClosedBy::Pool } else { ClosedBy::Viewer },
    }
}

/// Returns 48 random bits as 8 characters, the most that VNC uses.
fn new_password() -> String {
    use base64::Engine as _;
    // The first six bytes of a version 4 UUID are all random.
    base64::engine::general_purpose::STANDARD.encode(&uuid::Uuid::new_v4().as_bytes()[..6])
}

/// A running `remote-viewer`, which is killed when this is dropped.
struct Viewer {
    process: Child,
    /// The connection file, which keeps the password off the command line. Only its owner can read it.
    _file: NamedTempFile,
}

impl Viewer {
    /// Starts the viewer. Returns `None` if it is not installed or there is no desktop.
    fn start(endpoint: &Endpoint) -> Result<Option<Self>, Failure> {
        if ["DISPLAY", "WAYLAND_DISPLAY"]
            .iter()
            .all(|name| std::env::var_os(name).is_none_or(|it| it.is_empty()))
        {
            return Ok(None);
        }
        let Endpoint { vm, protocol, port, password } = endpoint;
        let local = |error| Failure::local(PROGRAM, error);
        let mut file = NamedTempFile::with_suffix(".vv").map_err(local)?;
        writeln!(
            file,
            "[virt-viewer]\ntype={protocol}\nhost=127.0.0.1\nport={port}\npassword={password}\ntitle={vm}"
        )
        .map_err(local)?;
        match Command::new(PROGRAM)
            .arg(file.path())
            .stdin(Stdio::null())
            .stdout(io::stderr())
            .kill_on_drop(true)
            .spawn()
        {
            Ok(process) => Ok(Some(Self { process, _file: file })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(local(error)),
        }
    }
}

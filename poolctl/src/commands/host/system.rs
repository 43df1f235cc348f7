//! The `poolctl host show` and `host log` commands, which include data from the host's operating system.

use crate::{
    cells::{keep_last, printable},
    client::call,
    failure::Failure,
    freshness,
    output::{Object, table},
    session::Session,
};
use proto::v1::{
    Host, HostInterface, HostRef, HostSystem, host_service_client::HostServiceClient,
    host_system_service_client::HostSystemServiceClient,
};
use serde::Serialize;
use std::time::Duration;
use tonic::Response;

/// Timeout for the system information. It is short, because `host show` is also used on hosts that have just failed.
const SYSTEM_LIMIT: Duration = Duration::from_secs(1);

/// The output of `host show`.
#[derive(Serialize)]
struct Details {
    #[serde(flatten)]
    host: Host,
    /// `None` if the host does not answer.
    system: Option<HostSystem>,
}

/// Shows a host.
pub async fn show(session: &mut Session, name: String) -> Result<(), Failure> {
    let host = call!(session.client, HostServiceClient, show, HostRef { r#ref: name }).await?;
    let details = Details { system: system(session, &host).await, host };
    let fields = table::fields(&details.host).chain(details.system.iter().flat_map(fields));
    session.output.explain(&details, &table::vertical(fields))
}

async fn system(session: &Session, host: &Host) -> Option<HostSystem> {
    if host.state == "lost" || freshness::since_ms().is_some() {
        return None;
    }
    // Hide an error from the client, which would retry on the other hosts.
    let once = session.client.call(|channel| async move {
        let answer = HostSystemServiceClient::new(channel).show(HostRef { r#ref: host.name.clone() }).await;
        Ok(Response::new(answer.ok().map(Response::into_inner)))
    });
    tokio::time::timeout(SYSTEM_LIMIT, once).await.ok()?.ok()?
}

fn fields(system: &HostSystem) -> impl Iterator<Item = (&'static str, String)> {
    let minutes = system.uptime_s / 60;
    let uptime = format!("{}d {}h {}m", minutes / (24 * 60), minutes / 60 % 24, minutes % 60);
    let general = [
        ("CPU MODEL", &system.cpu_model),
        ("OS", &system.os),
        ("KERNEL", &system.kernel),
        ("UPTIME", &uptime),
    ];
    let interfaces = system.interfaces.iter().map(|it| ("INTERFACE", printable(&interface(it))));
    general.map(|(heading, text)| (heading, printable(text))).into_iter().chain(interfaces)
}

/// Formats an interface as `eth0: ethernet, link, MTU 1500, …`.
fn interface(interface: &HostInterface) -> String {
    let HostInterface { name, link_type, up, mac, mtu, mbit_per_s, master, addresses } = interface;
    // Avoid the word "up", which scripts search for as the host's state.
    let mut parts = vec![format!("{name}: {link_type}, {}, MTU {mtu}", if *up { "link" } else { "no link" })];
    parts.extend((*mbit_per_s > 0).then(|| format!("{mbit_per_s} Mbit/s")));
    parts.extend((!master.is_empty()).then(|| format!("port of {master}")));
    parts.extend([mac].into_iter().chain(addresses).filter(|text| !text.is_empty()).cloned());
    parts.join(", ")
}

impl Object for Details {
    const KIND: &'static str = Host::KIND;
    const COLUMNS: &'static [&'static str] = Host::COLUMNS;
    const WIDE: &'static [&'static str] = Host::WIDE;

    fn name(&self) -> String {
        self.host.name()
    }

    fn cells(&self) -> Vec<String> {
        self.host.cells()
    }
}

/// The output of `host log`.
#[derive(Serialize)]
struct Log {
    host: String,
    lines: Vec<String>,
}

/// Prints the end of a daemon's log.
pub async fn log(session: &mut Session, host: String, last: Option<u32>) -> Result<(), Failure> {
    let log = call!(session.client, HostSystemServiceClient, log, HostRef { r#ref: host.clone() }).await?;
    let mut lines: Vec<String> = log.text.lines().map(str::to_owned).collect();
    keep_last(&mut lines, last);
    let text: String = lines.iter().map(|line| line.replace(char::is_control, " ") + "\n").collect();
    session.output.explain(&Log { host, lines }, &text)
}

impl Object for Log {
    const KIND: &'static str = "HostLog";
    const COLUMNS: &'static [&'static str] = &["HOST"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.host.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name()]
    }
}

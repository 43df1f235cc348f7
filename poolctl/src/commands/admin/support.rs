//! The `poolctl support bundle` command: collects diagnostics of the pool and its hosts in one file. The bundle
//! contains no keys, tokens or console output. Its size is that of the pool's object lists plus less than 1 MiB per
//! host.

use crate::{
    client::call,
    failure::Failure,
    output::{Object, hint, warning},
    session::Session,
    sink::Sink,
};
use clap::{Subcommand, ValueHint};
use proto::v1::{
    self, AuditRequest, Event, HostReport, ListClustersRequest, ListDisksRequest, ListGroupsRequest,
    ListHostsRequest, ListImagesRequest, ListMigrationsRequest, ListTasksRequest, ListUsersRequest,
    ListVmsRequest, ListVolumesRequest, PoolShowRequest, ReportsRequest, WatchEventsRequest,
    alert_service_client::AlertServiceClient, backup_plan_service_client::BackupPlanServiceClient,
    backup_target_service_client::BackupTargetServiceClient, cluster_service_client::ClusterServiceClient,
    disk_service_client::DiskServiceClient, event_service_client::EventServiceClient,
    firewall_service_client::FirewallServiceClient, group_service_client::GroupServiceClient,
    host_service_client::HostServiceClient, image_service_client::ImageServiceClient,
    migration_service_client::MigrationServiceClient, network_service_client::NetworkServiceClient,
    pool_service_client::PoolServiceClient, support_service_client::SupportServiceClient,
    task_service_client::TaskServiceClient, user_service_client::UserServiceClient,
    vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient,
};
use serde_json::{Map, Value, json};
use std::{io::Write as _, ops::ControlFlow, path::PathBuf};

/// Number of recent revisions whose events are included in the bundle.
const EVENT_REVISIONS: u64 = 2_000;

/// `poolctl support …`
#[derive(Debug, Subcommand)]
pub enum SupportCommand {
    /// Write diagnostics of the pool and its hosts to a JSON file, without secrets
    Bundle {
        /// File to create, or `-` for standard output; the file must not exist
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
}

/// Runs a `poolctl support` subcommand.
///
/// # Errors
/// Fails if the file can't be written. Failed API calls are recorded in the bundle instead.
pub async fn run(command: SupportCommand, session: &mut Session) -> Result<(), Failure> {
    let SupportCommand::Bundle { file } = command;
    let object = file.display().to_string();
    // Create the file first, so that a bad path is reported immediately.
    let mut out = Sink::create(&file)?;
    let mut bundle = Map::new();
    bundle.insert("poolctl".into(), json!(env!("CARGO_PKG_VERSION")));
    collect(session, &mut bundle).await;
    let missing = reports(session, &mut bundle).await;
    let text = serde_json::to_string_pretty(&bundle).map_err(|error| Failure::local(&object, error))?;
    let written = out.write_all(text.as_bytes()).and_then(|()| out.finish());
    written.map_err(|error| Failure::local(&object, error))?;
    hint(&format!("{object} written; it contains names and addresses, but no keys"));
    for (host, why) in missing {
        warning(&format!("warning: {object} has no report from host {host}: {why}"));
    }
    Ok(())
}

/// Adds a list of objects to the bundle, or the error from fetching it.
fn put<T: Object>(bundle: &mut Map<String, Value>, name: &str, answer: Result<Vec<T>, Failure>) {
    let value = match answer {
        Ok(items) => {
            serde_json::to_value(items).unwrap_or_else(|error| json!({ "error": error.to_string() }))
        }
        Err(failure) => json!({ "error": failure.to_string() }),
    };
    bundle.insert(name.to_owned(), value);
}

/// Removes a container's commands, environment and file digests, which often reveal passwords.
fn without_passwords(mut vm: proto::v1::Vm) -> proto::v1::Vm {
    if let Some(container) = vm.spec.as_mut().and_then(|spec| spec.container.as_mut()) {
        container.process = None;
        container.image.iter_mut().for_each(|image| image.defaults = None);
        container.files.iter_mut().for_each(|file| file.sha256.clear());
        container.mounts.iter_mut().for_each(|mount| mount.folder_digest.clear());
    }
    // The problem quotes the output of a health check or of a command that could not start.
    vm.container.iter_mut().for_each(|status| status.problem.clear());
    vm
}

async fn collect(session: &Session, bundle: &mut Map<String, Value>) {
    let client = &session.client;
    let pool = call!(client, PoolServiceClient, show, PoolShowRequest {}).await;
    let revision = pool.as_ref().map_or(0, |pool| pool.revision);
    put(bundle, "pool", pool.map(|pool| vec![pool]));
    let hosts = call!(client, HostServiceClient, list, ListHostsRequest::default()).await;
    put(bundle, "hosts", hosts.map(|list| list.hosts));
    let vms = call!(client, VmServiceClient, list, ListVmsRequest::default()).await;
    put(bundle, "vms", vms.map(|list| list.vms.into_iter().map(without_passwords).collect()));
    let volumes = call!(client, VolumeServiceClient, list, ListVolumesRequest::default()).await;
    put(bundle, "volumes", volumes.map(|list| list.volumes));
    let images = call!(client, ImageServiceClient, list, ListImagesRequest::default()).await;
    put(bundle, "images", images.map(|list| list.images));
    let groups = call!(client, GroupServiceClient, list, ListGroupsRequest::default()).await;
    put(bundle, "groups", groups.map(|list| list.groups));
    let clusters = call!(client, ClusterServiceClient, list, ListClustersRequest::default()).await;
    put(bundle, "clusters", clusters.map(|list| list.clusters));
    let disks = call!(client, DiskServiceClient, list, ListDisksRequest::default()).await;
    put(bundle, "disks", disks.map(|list| list.disks));
    let users = call!(client, UserServiceClient, list, ListUsersRequest::default()).await;
    put(bundle, "users", users.map(|list| list.users));
    let tasks = call!(client, TaskServiceClient, list, ListTasksRequest::default()).await;
    put(bundle, "tasks", tasks.map(|list| list.tasks));
    let migrations = call!(client, MigrationServiceClient, list, ListMigrationsRequest::default()).await;
    put(bundle, "migrations", migrations.map(|list| list.migrations));
    let audit = call!(client, EventServiceClient, audit, AuditRequest::default()).await;
    // The arguments of `container exec` are as sensitive as a container's own command.
    let without_command = |record| v1::AuditRecord { detail: String::new(), ..record };
    put(bundle, "audit", audit.map(|list| list.records.into_iter().map(without_command).collect()));
    let networks = call!(client, NetworkServiceClient, list, v1::ListNetworksRequest::default()).await;
    put(bundle, "networks", networks.map(|list| list.networks));
    let firewalls = call!(client, FirewallServiceClient, list, v1::ListFirewallsRequest::default()).await;
    put(bundle, "firewalls", firewalls.map(|list| list.firewalls));
    let targets =
        call!(client, BackupTargetServiceClient, list, v1::ListBackupTargetsRequest::default()).await;
    put(bundle, "backup_targets", targets.map(|list| list.targets));
    let plans = call!(client, BackupPlanServiceClient, list, v1::ListBackupPlansRequest::default()).await;
    put(bundle, "backup_plans", plans.map(|list| list.plans));
    let alerts = call!(client, AlertServiceClient, list, v1::ListAlertsRequest::default()).await;
    put(bundle, "alerts", alerts.map(|list| list.alerts));
    put(bundle, "events", events(session, revision).await);
}

/// Adds each host's diagnostic report to the bundle. Returns the hosts without a report, with the reason.
async fn reports(session: &Session, bundle: &mut Map<String, Value>) -> Vec<(String, String)> {
    let client = &session.client;
    let (mut reports, mut missing) = (Map::new(), Vec::new());
    let opened = call!(client, SupportServiceClient, reports, ReportsRequest {}).await;
    let read = match opened {
        Ok(mut stream) => {
            let add = |report: HostReport| {
                if !report.missing.is_empty() {
                    missing.push((report.host.clone(), report.missing.clone()));
                }
                reports.insert(report.host.clone(), report_value(report));
                Ok(ControlFlow::Continue(()))
            };
            client.read(&mut stream, add).await.map(drop)
        }
        Err(failure) => Err(failure),
    };
    if let Err(failure) = read {
        bundle.insert("reports_error".into(), json!(failure.to_string()));
    }
    bundle.insert("reports".into(), Value::Object(reports));
    missing
}

fn report_value(report: HostReport) -> Value {
    let HostReport {
        missing,
        version,
        feature_level,
        time_ms,
        kernel,
        uptime_s,
        log,
        processes,
        metrics,
        config,
        ..
    } = report;
    if !missing.is_empty() {
        return json!({ "missing": missing });
    }
    let processes: Map<String, Value> =
        processes.into_iter().map(|process| (process.process, json!(process.log))).collect();
    json!({
        "version": version, "feature_level": feature_level, "time_ms": time_ms, "kernel": kernel,
        "uptime_s": uptime_s, "log": log, "processes": processes, "metrics": metrics, "config": config,
    })
}

/// Fetches the recent events up to `revision`, as far as the pool has retained them.
async fn events(session: &Session, revision: u64) -> Result<Vec<Event>, Failure> {
    let client = &session.client;
    let mut events: Vec<Event> = Vec::new();
    // A busy pool may have discarded its older events. If the request fails, halve the range of revisions and retry.
    let mut span = EVENT_REVISIONS;
    loop {
        let request = WatchEventsRequest { from_revision: revision.saturating_sub(span) };
        let opened = call!(client, EventServiceClient, watch, request).await;
        let mut stream = opened?;
        let read = client.read(&mut stream, |event: Event| {
            let last = event.revision >= revision;
            events.push(event);
            Ok(if last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        // Stop reading after one second: if the latest revisions have no events, the event that ends the stream never
        // arrives.
        match tokio::time::timeout(std::time::Duration::from_secs(1), read).await {
            Ok(Err(failure)) if span > 0 && events.is_empty() => {
                span /= 2;
                if span == 0 {
                    return Err(failure);
                }
            }
            Ok(Err(failure)) => return Err(failure),
            Ok(Ok(_)) | Err(_) => return Ok(events),
        }
    }
}

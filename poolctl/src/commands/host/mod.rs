//! The `poolctl host` commands: list, label, cordon, drain, exit maintenance, confirm dead and host removal.

mod check;
pub(crate) mod disk;
mod link;
mod maintain;
mod stop;
mod system;
mod token;

use crate::{
    batch, broken_pipe,
    cells::{bytes, timestamp, words},
    client::{call, new_meta},
    commands::{labels::LabelFilter, monitoring::task::end_of_pool_task},
    failure::Failure,
    names::COMPARE_LIMIT,
    output::{Object, warning},
    reference::{self, Label},
    session::Session,
};
use clap::Subcommand;
use proto::{
    HostId,
    units::name,
    v1::{
        self, Host, HostChangeRequest, HostRef, LeaveRequest, ListHostsRequest, ListHostsResponse,
        ListVmsRequest, RetireHostRequest, SetHostLabelsRequest, Task,
        host_service_client::HostServiceClient, vm_service_client::VmServiceClient,
    },
};
use std::{ops::ControlFlow, time::Duration};
use token::TokenCommand;

/// Key of the label that names a host's zone (failure domain).
const ZONE: &str = "zone";

const STATES: [&str; 7] = ["joining", "up", "cordoned", "draining", "maintenance", "lost", "removed"];

/// `poolctl host …`
#[derive(Debug, Subcommand)]
pub enum HostCommand {
    /// Create a token for a new host, and print the command that joins it
    Add(token::Lifetime),
    /// Manage join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage redundant links between the hosts
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// List hosts
    List {
        #[command(flatten)]
        labels: LabelFilter,
        /// List only hosts in this state; may be repeated or a comma-separated list
        #[arg(long, value_parser = STATES, value_delimiter = ',')]
        state: Vec<String>,
    },
    /// Show hosts, with their CPU model, kernel, uptime and network interfaces
    Show {
        /// Name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
    /// Show the end of the log of a host's daemon
    Log {
        /// Name or ID of the host
        #[arg(value_parser = reference::name)]
        host: String,
        /// Show only this many of the newest lines
        #[arg(long, value_name = "NUMBER", value_parser = reference::whole(1, u32::MAX))]
        last: Option<u32>,
    },
    /// Test a host: boot Linux, migrate it, and measure network, disks and clock
    ///
    /// A temporary VM boots the host's own kernel, and migrates to each other host and back with full memory verification. The command
    /// also tests the speed of KVM, path MTU, UDP buffers, disk sync time, the clock and firewall rules. Each finding names its remedy.
    /// The report contains no secrets, so it can be attached to a bug report. The exit code is 1 if a test failed.
    Check(check::CheckArgs),
    /// Set or remove labels of a host
    ///
    /// The label `zone` names the host's failure domain, such as a rack. The pool moves replicas and Raft votes until
    /// they are spread across the zones.
    Label {
        /// Name or ID of the host
        #[arg(value_parser = reference::name)]
        host: String,
        /// KEY=VALUE to set a label, KEY- to remove it
        #[arg(required = true, value_parser = reference::label)]
        labels: Vec<reference::Label>,
    },
    /// Stop placing new VMs on a host; its VMs continue to run
    Cordon {
        /// Name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
    /// Allow new VMs on a host again
    Uncordon {
        /// Name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
    /// Put a host into maintenance: migrate all its VMs away and wait until it is empty
    ///
    /// If any VM can't be migrated, nothing is migrated, and the command names the VM and the reason.
    #[command(aliases = ["maintenance", "enter-maintenance"])]
    Drain {
        /// Full name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
        /// Migrate as many VMs as possible, even if others must stay
        #[arg(long)]
        partial: bool,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Run a command on the hosts in turn, such as an upgrade with a reboot
    ///
    /// For each host, this checks that it may stop, drains it and runs the command. It then waits until the host has booted
    /// and its replicas are in sync, and migrates its VMs back. It stops at the first problem. Repeat it to resume, from
    /// any machine: the host label `rolling-maintenance` records the progress.
    Maintain(maintain::MaintainArgs),
    /// Check whether hosts may be switched off together
    ///
    /// Exits with code 4 if the pool would lose its quorum, or a volume would stop accepting writes. The hosts' own VMs
    /// don't count: drain the hosts first.
    OkToStop {
        /// Name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
    /// Exit maintenance: return a host to service and migrate its VMs back
    #[command(visible_alias = "exit-maintenance")]
    Restore {
        /// Name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Confirm that a host that is down is powered off, so that its VMs can be started elsewhere
    ///
    /// VMs without automatic restart (`--ha none`) need this confirmation, followed by `vm start`. Make sure that the
    /// host is powered off; otherwise such a VM could run twice. If the host failed while HA was disarmed, all of its
    /// VMs need it. The pool refuses it while another guest shows that the host is alive.
    ConfirmDead {
        /// Full name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
    /// Create a token to replace a host's key
    ///
    /// If the key was lost or stolen, run `poold rekey` with this token on the host.
    Rekey {
        /// Full name or ID of the host
        #[arg(value_parser = reference::name)]
        host: String,
        /// Time until the token expires
        #[arg(long, value_name = "DURATION", default_value = "3h", value_parser = reference::duration_s)]
        ttl: Duration,
    },
    /// Permanently remove a host that is down; the pool rebuilds its replicas on other hosts
    Forget {
        /// Full name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
    /// Move all VMs and replicas off a host, then remove it from the pool
    Remove {
        /// Full name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
        /// Continue even if some volumes will have fewer replicas than configured
        #[arg(long, conflicts_with = "force")]
        fewer_copies: bool,
        /// Print the task and return without waiting
        #[arg(long = "async", conflicts_with = "force")]
        detach: bool,
        /// Remove a host that is down without moving anything, like `host forget`
        #[arg(long)]
        force: bool,
    },
    /// List hosts now and after every change, until interrupted
    Watch,
}

/// Runs a `poolctl host` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or the awaited task fails.
pub async fn run(command: HostCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        HostCommand::Link(command) => link::run(command, session).await,
        HostCommand::Maintain(arguments) => maintain::run(arguments, session).await,
        HostCommand::Add(lifetime) => token::run(TokenCommand::Create(lifetime), session).await,
        HostCommand::Token(command) => token::run(command, session).await,
        HostCommand::List { labels, state } => {
            let mut hosts =
                call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?;
            hosts.hosts.retain(|host| state.is_empty() || state.contains(&host.state));
            hosts.hosts.retain(|host| labels.matches(&host.labels.clone().into_iter().collect()));
            session.output.list(hosts.revision, &hosts.hosts)
        }
        HostCommand::Show { hosts } => batch::each(session, hosts, system::show).await,
        HostCommand::Log { host, last } => system::log(session, host, last).await,
        HostCommand::Check(arguments) => check::run(arguments, session).await,
        HostCommand::Label { host, labels } => label(host, labels, session).await,
        HostCommand::Cordon { hosts } => {
            let cordon = async |session: &mut Session, host: String| {
                let host = call!(session.client, HostServiceClient, cordon, change(host)).await?;
                tell(session, host)
            };
            batch::each(session, hosts, cordon).await
        }
        HostCommand::Uncordon { hosts } => {
            let uncordon = async |session: &mut Session, host: String| {
                let host = call!(session.client, HostServiceClient, uncordon, change(host)).await?;
                tell(session, host)
            };
            batch::each(session, hosts, uncordon).await
        }
        HostCommand::ConfirmDead { hosts } => {
            let confirm = async |session: &mut Session, host: String| {
                let stranded = stranded_vms(session, &host).await;
                let host = call!(session.client, HostServiceClient, confirm_dead, change(host)).await?;
                session.output.changed(&host, &format!("host {} is confirmed to be off", host.name))?;
                warn_stranded(&stranded);
                Ok(())
            };
            batch::each(session, hosts, confirm).await
        }
        HostCommand::Rekey { host, ttl } => token::rekey(host, ttl, session).await,
        HostCommand::Drain { hosts, partial, detach } => {
            let begin = async |session: &mut Session, host: String| {
                let request = HostChangeRequest { partial, ..change(host.clone()) };
                Ok((call!(session.client, HostServiceClient, drain, request).await?, host))
            };
            let end = async |session: &mut Session, (task, host): (Task, String)| {
                end_of_pool_task(session, task, &format!("host {host}"), "draining", detach).await?;
                if !detach {
                    warn_unavailable(session, host).await;
                }
                Ok(())
            };
            batch::together(session, hosts.clone(), begin, end).await?;
            stop::warn(hosts, session).await;
            Ok(())
        }
        HostCommand::OkToStop { hosts } => stop::check(hosts, session).await,
        HostCommand::Restore { hosts, detach } => {
            let begin = async |session: &mut Session, host: String| {
                Ok((call!(session.client, HostServiceClient, restore, change(host.clone())).await?, host))
            };
            let end = async |session: &mut Session, (task, host): (Task, String)| {
                end_of_pool_task(session, task, &format!("host {host}"), "restoring", detach).await?;
                // Warn if the host still accepts no VMs. It has already left maintenance, so a failed lookup must not
                // fail the command.
                let shown = call!(session.client, HostServiceClient, show, HostRef { r#ref: host }).await;
                shown.ok().as_ref().and_then(takes_no_vms).inspect(|text| warning(text));
                Ok(())
            };
            batch::together(session, hosts, begin, end).await
        }
        HostCommand::Forget { hosts } | HostCommand::Remove { hosts, force: true, .. } => {
            batch::each(session, hosts, forget).await
        }
        HostCommand::Remove { hosts, fewer_copies, detach, .. } => {
            let begin = async |session: &mut Session, host: String| {
                let request = RetireHostRequest { meta: new_meta(), host: host.clone(), fewer_copies };
                Ok((call!(session.client, HostServiceClient, retire, request).await?, host))
            };
            let end = async |session: &mut Session, (task, host): (Task, String)| {
                end_of_pool_task(session, task, &format!("host {host}"), "removing", detach).await
            };
            batch::together(session, hosts, begin, end).await
        }
        HostCommand::Watch => {
            let Session { client, output, .. } = session;
            let open =
                |channel| async { HostServiceClient::new(channel).watch(ListHostsRequest::default()).await };
            let print = |hosts: ListHostsResponse| {
                output.stream_list(hosts.revision, &hosts.hosts)?;
                Ok(ControlFlow::Continue(()))
            };
            broken_pipe::while_read(client.follow(open, print)).await
        }
    }
}

fn change(host: String) -> HostChangeRequest {
    HostChangeRequest { meta: new_meta(), host, partial: false }
}

fn tell(session: &mut Session, host: Host) -> Result<(), Failure> {
    let sentence = format!("host {} is {}", host.name, host.duty);
    session.output.changed(&host, &sentence)?;
    takes_no_vms(&host).inspect(|text| warning(text));
    Ok(())
}

/// Returns a warning if a host is in service but can't accept VMs.
fn takes_no_vms(host: &Host) -> Option<String> {
    let cause = if host.state == "lost" { "it is down" } else { &host.problem };
    (host.duty == "active" && !cause.is_empty())
        .then(|| format!("warning: host {} takes no VMs: {cause}", host.name))
}

/// Returns the VMs on a down host that the pool will not restart. Returns an empty list if the lookup fails, because
/// the following request reports the error.
async fn stranded_vms(session: &Session, host: &str) -> Vec<String> {
    let lookup = async {
        let host = call!(session.client, HostServiceClient, show, HostRef { r#ref: host.to_owned() }).await?;
        let list = call!(session.client, VmServiceClient, list, ListVmsRequest::default()).await?;
        let stranded = list.vms.into_iter().filter(|vm| vm.host == host.name && vm.state == "failed");
        Ok::<_, Failure>(stranded.map(|vm| vm.name).collect())
    };
    lookup.await.unwrap_or_default()
}

fn warn_stranded(vms: &[String]) {
    if !vms.is_empty() {
        warning(&format!(
            "warning: VMs without automatic restart stay down until you run `poolctl vm start {}`",
            vms.join(" ")
        ));
    }
}

/// Warns about volumes that still depend on a drained host, because a drain migrates VMs but no replicas.
async fn warn_unavailable(session: &Session, host: String) {
    let plan = call!(session.client, HostServiceClient, plan_drain, HostRef { r#ref: host }).await;
    // Ignore errors: the drain itself has succeeded, and hosts on the oldest releases don't implement `plan_drain`.
    if let Ok(plan) = plan
        && !plan.volumes_unavailable.is_empty()
    {
        warning(&format!(
            "warning: host {} has the only complete replica of these volumes, which are unavailable while it is off: {}",
            plan.host,
            plan.volumes_unavailable.join(", ")
        ));
    }
}

async fn label(host: String, labels: Vec<Label>, session: &mut Session) -> Result<(), Failure> {
    let mut request = SetHostLabelsRequest { meta: new_meta(), host, ..SetHostLabelsRequest::default() };
    for label in labels {
        match label {
            Label::Set(key, value) => drop(request.set.insert(key, value)),
            Label::Remove(key) => request.remove.push(key),
        }
    }
    let sets_zone = request.set.contains_key(ZONE);
    let removed = request.remove.clone();
    let host = call!(session.client, HostServiceClient, set_labels, request).await?;
    let sentence = format!("labels of host {} changed", host.name);
    session.output.changed(&host, &sentence)?;
    for text in removed.iter().filter_map(|key| kept_label(&host, key)) {
        warning(&text);
    }
    if sets_zone {
        let list =
            async { call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await };
        if let Ok(Ok(hosts)) = tokio::time::timeout(COMPARE_LIMIT, list).await
            && let Some(text) = lookalike_zone_warning(&host, &hosts.hosts)
        {
            warning(&text);
        }
    }
    Ok(())
}

/// Returns a warning if the host still has a label whose key resembles `removed`. For example, removing `Zone` leaves
/// `zone` in place.
fn kept_label(host: &Host, removed: &str) -> Option<String> {
    let kept = host
        .labels
        .keys()
        .find(|key| *key != removed && name::normalised(key) == name::normalised(removed))?;
    let host = &host.name;
    Some(format!(
        "warning: host {host} still has the label `{kept}`; to remove it, run `poolctl host label {host} {kept}-`"
    ))
}

/// Returns a warning if another host's zone name looks like a misspelling of this host's. The pool treats them as
/// different zones, so two replicas of a volume could end up in the same rack.
fn lookalike_zone_warning(host: &Host, hosts: &[Host]) -> Option<String> {
    let own = host.labels.get(ZONE)?;
    let (other, zone) = hosts
        .iter()
        .filter_map(|other| Some((other, other.labels.get(ZONE)?)))
        .find(|(_, zone)| *zone != own && name::normalised(zone) == name::normalised(own))?;
    // Of the two similar zone names, assume that the one without quotes or non-ASCII letters is the intended one.
    let (wrong, right) = if name::check(own).is_ok() { (other, own) } else { (host, zone) };
    Some(format!(
        "warning: zone `{own}` of host {} looks like zone `{zone}` of host {}, but is a different zone, so the pool may place replicas \
         of a volume in both; if they are the same zone, run `poolctl host label {} {ZONE}={right}`",
        host.name, other.name, wrong.name
    ))
}

/// Removes a down host from the pool without evacuating it.
async fn forget(session: &mut Session, host: String) -> Result<(), Failure> {
    let stranded = stranded_vms(session, &host).await;
    let request = LeaveRequest { meta: new_meta(), host, force: true };
    let host = call!(session.client, HostServiceClient, leave, request).await?;
    let sentence = format!("host {} removed from the pool", host.name);
    session.output.changed(&host, &sentence)?;
    warn_stranded(&stranded);
    Ok(())
}

fn describe_qemu(qemu: &v1::HostQemu) -> String {
    if !qemu.problem.is_empty() {
        return qemu.problem.clone();
    }
    let tpm = match qemu.libtpms.as_deref() {
        None => "no TPM (needs swtpm 0.7 or later)".to_owned(),
        Some("") => "TPM".to_owned(),
        Some(version) => format!("TPM (libtpms {version})"),
    };
    format!("{}, {}, {tpm}", qemu.version, if qemu.spice { "SPICE" } else { "no SPICE" })
}

impl Object for v1::Host {
    const KIND: &'static str = "Host";
    const COLUMNS: &'static [&'static str] = &["NAME", "STATE", "ROLE", "ADDRESS", "VMS", "PROBLEM"];
    const WIDE: &'static [&'static str] = &[
        "ID",
        "VM MEMORY",
        "RESERVED",
        "FREE",
        "CPUS",
        "VCPUS",
        "LABELS",
        "LEASE AGE",
        "VERSION",
        "STORE",
        "CLUSTER",
        "HUGE PAGES",
        "DISKS",
        "STORAGE ADDRESS",
        "MIGRATION ADDRESS",
        "MIGRATION PORTS",
        "WEB CONSOLE",
        "WEB FINGERPRINT",
        "JOINED",
        "CERTIFICATE ENDS",
        "QEMU",
    ];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let mut labels: Vec<String> =
            self.labels.iter().map(|(label, value)| format!("{label}={value}")).collect();
        labels.sort();
        vec![
            self.name.clone(),
            match (self.state.as_str(), self.duty.as_str()) {
                _ if self.unmanaged => "unmanaged".to_owned(),
                ("lost", "maintenance") => "off (maintenance)".to_owned(),
                (state, _) => state.to_owned(),
            },
            if self.witness { format!("{} (witness)", self.role) } else { self.role.clone() },
            self.address.clone(),
            words(&self.vms),
            self.problem.clone(),
            HostId(self.id).to_string(),
            bytes(self.vm_memory_bytes),
            bytes(self.vm_memory_reserved_bytes),
            bytes(self.vm_memory_bytes.saturating_sub(self.vm_memory_reserved_bytes)),
            self.cpus.to_string(),
            self.vcpus_reserved.to_string(),
            words(&labels),
            // Leave the lease age blank if it is 0: only the leader knows it, and other hosts report 0.
            if self.lease_age_ms == 0 { String::new() } else { format!("{} ms", self.lease_age_ms) },
            self.version.clone(),
            format!("{}/{}", bytes(self.store_used_bytes), bytes(self.store_capacity_bytes)),
            self.cluster.clone(),
            format!("{}/{}", bytes(self.huge_memory_reserved_bytes), bytes(self.huge_memory_bytes)),
            words(&self.disks),
            self.storage_address.clone(),
            self.migration_address.clone(),
            if self.migration_ports.is_empty() { "any" } else { &self.migration_ports }.to_owned(),
            self.web_url.clone(),
            self.web_fingerprint.clone(),
            timestamp(self.joined_ms),
            timestamp(self.certificate_ends_ms),
            self.qemu.as_ref().map(describe_qemu).unwrap_or_default(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, zone: &str) -> Host {
        Host { name: name.into(), labels: [(ZONE.into(), zone.into())].into(), ..Host::default() }
    }

    #[test]
    fn a_lost_host_is_shown_with_its_duty() {
        let lost = |duty: &str| Host { state: "lost".into(), duty: duty.into(), ..host("h2", "a") };
        assert_eq!(lost("maintenance").cells()[1], "off (maintenance)");
        assert_eq!(lost("active").cells()[1], "lost");
        assert_eq!(takes_no_vms(&lost("active")).unwrap(), "warning: host h2 takes no VMs: it is down");
        assert_eq!(takes_no_vms(&Host { state: "up".into(), ..lost("active") }), None);
    }

    #[test]
    fn a_label_that_stays_since_it_was_typed_in_another_case_is_told() {
        let told = |removed: &str| kept_label(&host("h1", "a"), removed);
        assert!(told("Zone").unwrap().ends_with("`poolctl host label h1 zone-`"));
        assert_eq!([told("rack"), told("zone2")], [None, None]);
    }

    #[test]
    fn a_zone_that_only_looks_like_another_one_is_told_with_the_command_that_joins_them() {
        let told = |own: &str, other: &str| {
            lookalike_zone_warning(&host("h2", own), &[host("h1", other), host("h2", own)])
        };
        for (own, other, remedy) in [
            ("\u{430}", "a", "`poolctl host label h2 zone=a`"),
            ("\"a\"", "a", "`poolctl host label h2 zone=a`"),
            ("a", "“a”", "`poolctl host label h1 zone=a`"),
        ] {
            assert!(told(own, other).unwrap().ends_with(remedy), "{own} {other}");
        }
        assert_eq!([told("a", "a"), told("a", "b"), told("rack-1", "rack1")], [None, None, None]);
    }
}

//! The command line of the daemon.

use crate::args::{absolute, name};
use crate::commands::admin::AdminArgs;
use crate::commands::bridge::BridgeCommand;
use crate::commands::evacuate::EvacuateArgs;
use crate::commands::readdress::ReaddressArgs;
use crate::commands::recover::RecoverArgs;
use clap::{Parser, Subcommand};
use pool_state::features;
use poold_core::config::MemoryProof;
use poold_core::config::TimingName;
use poold_core::config::values::{VmMemory, listen_address, metrics_address};
use std::net::SocketAddr;
use std::path::PathBuf;

/// The daemon that runs on each host of a pool of virtual machines.
#[derive(Debug, Parser)]
#[command(name = "poold", version, about)]
pub struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: CliCommand,
}

/// The subcommands of `poold`.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Create a new pool with this host as its first member.
    Init {
        /// Identity and address of this host.
        #[command(flatten)]
        host: HostArgs,
        /// Name of the new pool.
        #[arg(long, value_parser = name())]
        name: String,
        /// Timing profile of the new pool.
        #[arg(long, value_enum, default_value = "default")]
        timing: TimingName,
    },
    /// Add this host to a pool. You can repeat this command safely.
    Join {
        /// Identity and address of this host.
        #[command(flatten)]
        host: HostArgs,
        /// Only vote: this host gets no VMs and no data, and needs neither KVM nor much space. With a witness, two hosts survive the
        /// loss of either.
        #[arg(long, conflicts_with = "vm_memory")]
        witness: bool,
        /// Token from `poolctl host token create`, or a file that contains it, or `-` to read it from standard input. A token
        /// on the command line is visible in `ps` and in the shell history.
        #[arg(required = true)]
        token: Vec<String>,
    },
    /// Replace the key of this host, for example if it was stolen. You can repeat this command safely.
    Rekey {
        /// Data directory of this host.
        #[arg(long, value_parser = absolute)]
        data: PathBuf,
        /// Token from `poolctl host rekey`, or a file that contains it, or `-` to read it from standard input.
        #[arg(required = true)]
        token: Vec<String>,
    },
    /// Recover the pool after permanent loss of quorum.
    Recover(RecoverArgs),
    /// Create an administrator of the pool, without the credentials of another user.
    ///
    /// Run it as root when the certificates of all administrators have expired or are lost. The pool must be running.
    Admin(AdminArgs),
    /// Tell a stopped host the new addresses of the hosts, when all of them move to another subnet.
    ///
    /// Run the same command on every host while all are stopped. A single host that moves only needs its new `listen` address in poold.toml.
    Readdress(ReaddressArgs),
    /// Evacuate this host before its machine shuts down: migrate its VMs away, and shut down the others.
    ///
    /// The systemd unit runs this when the machine shuts down or reboots. When `poold` starts again, the host exits
    /// maintenance and its VMs return.
    Evacuate(EvacuateArgs),
    /// Check the configuration, or print an example.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create a bridge that connects VMs to the LAN of this host.
    #[command(subcommand)]
    Bridge(BridgeCommand),
    /// Print a systemd unit for this daemon.
    Unit {
        /// Data directory of this host.
        #[arg(long, value_parser = absolute, default_value = "/var/lib/poold")]
        data: PathBuf,
    },
    /// Write the manual pages of all commands to a directory.
    Man {
        /// Directory for the pages.
        #[arg(long, value_parser = absolute)]
        dir: PathBuf,
    },
    /// Run the daemon.
    Serve {
        /// Data directory of this host.
        #[arg(long, value_parser = absolute)]
        data: PathBuf,
        /// Address for Prometheus metrics and /healthz [default: `metrics` in poold.toml].
        #[arg(long, value_name = "IP:PORT", value_parser = metrics_address)]
        metrics: Option<SocketAddr>,
        /// How to verify the memory of VMs that migrate away from this host [default: `prove_memory` in poold.toml, or
        /// sampled].
        #[arg(long, value_enum)]
        prove_memory: Option<MemoryProof>,
        /// Log in JSON, one object per line [default: `log_format` in poold.toml, or text].
        #[arg(long)]
        log_json: bool,
        /// Unix socket that accepts faults to inject. For tests only: they can destroy data.
        #[arg(long, value_name = "PATH", hide = true, value_parser = absolute)]
        fault_socket: Option<PathBuf>,
    },
}

/// The subcommands of `poold config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check poold.toml and print the effective configuration, the timings and the limits of this version.
    Check {
        /// Data directory of this host.
        #[arg(long, value_parser = absolute)]
        data: PathBuf,
    },
    /// Print a configuration file with every key and its purpose.
    Example,
    /// Print rules for Prometheus that match the alerts of the pool.
    Alerts,
}

/// Identity and address of a new host.
#[derive(Debug, clap::Args)]
pub struct HostArgs {
    /// Data directory of this host.
    #[arg(long, value_parser = absolute)]
    pub data: PathBuf,
    /// Name of this host in the pool.
    #[arg(long, value_parser = name())]
    pub host_name: String,
    /// Address at which the other hosts reach this one: TCP for gRPC, UDP for the block store. The default port is 7443.
    #[arg(long, value_name = "IP:PORT", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// Highest feature level to support, so that you can return to an older version [default: the newest]
    #[arg(long, value_name = "LEVEL", value_parser = level())]
    pub feature_level: Option<u32>,
    /// Memory for VMs, such as 64GiB or 50% [default: 80% of the host's memory].
    #[arg(long, alias = "memory", value_name = "SIZE")]
    pub vm_memory: Option<VmMemory>,
}

fn level() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(i64::from(features::OLDEST)..=i64::from(features::NEWEST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_of_the_manual_is_accepted() {
        for example in ::tests::examples::of(&["poold"]).unwrap() {
            let parsed = Cli::try_parse_from(&example.words);
            assert!(parsed.is_ok(), "{}: {}", example.place, parsed.unwrap_err());
        }
    }

    #[test]
    fn the_shipped_unit_starts_this_program_and_leaves_vms_alone() {
        let unit = include_str!("../../dist/poold.service");
        let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let start = value("ExecStart").unwrap();
        let cli = Cli::try_parse_from(start.split_whitespace()).unwrap();
        let CliCommand::Serve { data, .. } = cli.command else { panic!("{start}") };
        assert_eq!(
            value("ConditionPathExists"),
            data.join("poold.toml").to_str(),
            "only a member is started"
        );
        assert_eq!(value("KillMode"), Some("process"), "VM processes outlive the daemon");
        let stop = value("ExecStop").unwrap();
        let cli = Cli::try_parse_from(stop.split_whitespace()).unwrap();
        let CliCommand::Evacuate(stops) = cli.command else { panic!("{stop}") };
        assert!(stops.if_shutting_down && stops.data == data, "{stop}");
        assert_eq!(value("NotifyAccess"), Some("exec"), "the stop command asks for more time");
        // systemd must not restart the daemon after exit status 2 (usage error) or 4 (start blocked), since that can't
        // help.
        assert_eq!(value("RestartPreventExitStatus"), Some("2 4"));
        assert_eq!(value("Restart"), Some("always"));
    }

    #[test]
    fn the_line_end_of_a_windows_script_is_no_part_of_a_name_or_a_new_folder() {
        let folder = tempfile::tempdir().unwrap();
        let data = format!("{}/h1\r", folder.path().display());
        let parse = || {
            let words =
                ["poold", "join", "--listen", "192.0.2.1", "--host-name", "h1\r", "--data", &data, "x"];
            let CliCommand::Join { host, .. } = Cli::try_parse_from(words).unwrap().command else { panic!() };
            (host.host_name, host.data)
        };
        assert_eq!(parse(), ("h1".to_owned(), folder.path().join("h1")));
        std::fs::create_dir(&data).unwrap();
        assert_eq!(parse().1, PathBuf::from(&data), "a host that has such a folder is still found");
    }

    #[test]
    fn a_recovery_takes_a_relative_folder_and_a_list_of_survivors() {
        let words = ["poold", "recover", "--data", "new", "--survivor", "h2,h3", "--survivor", "h4"];
        let CliCommand::Recover(recover) = Cli::try_parse_from(words).unwrap().command else { panic!() };
        assert_eq!(recover.data, std::env::current_dir().unwrap().join("new"));
        assert_eq!(recover.survivors, ["h2", "h3", "h4"]);
    }

    /// Runs `systemd-analyze verify`, which reports every line that it doesn't understand.
    #[test]
    fn systemd_understands_the_shipped_unit() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("poold.service");
        // `systemd-analyze` checks that the unit's program exists, so replace poold's path with that of the test
        // binary.
        let here = std::env::current_exe().unwrap();
        let unit = include_str!("../../dist/poold.service").replace("/usr/bin/poold", here.to_str().unwrap());
        std::fs::write(&path, unit).unwrap();
        let verified =
            skip::command("systemd-analyze").args(["verify", "--man=no"]).arg(&path).output().unwrap();
        let told = String::from_utf8_lossy(&verified.stderr).into_owned();
        assert!(verified.status.success() && told.is_empty(), "{told}");
    }
}

//! The tests of a host check that use a temporary VM, which is created, started and migrated by the same commands as
//! any other VM.
//!
//! If no Linux kernel is available or it does not boot, the small built-in guest is used instead, so that live
//! migration is still tested.

use super::inspection::InspectionSummary;
use super::run::{REPORT_IT, Run};
use super::watch::{self, GuestFailure};
use crate::agent::spread_status;
use pool_state::command::{CreateVm, ImageCommand, MigrationCommand, VmCommand};
use pool_state::state::{
    HaPolicy, Host, HostMaintenance, Migration, MigrationOptions, MigrationOutcome, MigrationPolicy,
    StopMode, VmSpec,
};
use pool_state::{Command, Outcome};
use poold_core::convert::spec::with_changes;
use poold_core::status::unexpected;
use poold_host::check::{Grade, Topic, guest};
use poold_host::images;
use prost::Message as _;
use proto::pc::Firmware;
use proto::v1::{self, CheckFinding, ErrorDetail, KernelFile, PcSpec, ReadKernelRequest};
use proto::{ByteCount, ImageId, MigrationId, VmId};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

/// Memory sizes of the Linux and built-in guests. A distribution kernel decompresses to about 100 MiB.
const LINUX_MEMORY: ByteCount = ByteCount(256 << 20);
const SMALL_MEMORY: ByteCount = ByteCount(64 << 20);

/// Number of vCPUs of the Linux test guest. Using two exercises SMP startup and inter-processor interrupts.
const LINUX_VCPUS: u32 = 2;

/// Time limits of the two test boots and of one migration, as fractions of the host check's time budget. No migration
/// starts once less than `RESERVE_SHARE` of the budget is left.
const BOOT_SHARE: f64 = 0.4;
const SMALL_BOOT_SHARE: f64 = 0.2;
const MIGRATION_SHARE: f64 = 0.3;
const RESERVE_SHARE: f64 = 0.1;

/// Name of the findings about the migrations of the q35 VM.
const Q35_MIGRATION: &str = "q35-migration";

const MORE_TIME: &str = "give the check more time with --within";

/// The kernel that the test VM boots.
pub enum Kernel {
    /// The kernel that the checked host itself runs.
    OfHost,
    Image {
        id: ImageId,
        name: String,
    },
    File(Vec<u8>),
}

/// Runs the host check's VM boot and live migration tests, and reports their findings.
pub async fn run(run: &Run, kernel: Kernel, summary: &InspectionSummary) {
    if let Some((cause, remedy)) = obstacle(run, summary) {
        for check in ["boot", "migration"] {
            run.report(Topic::new(check).finding(Grade::Skipped, &cause, &remedy));
        }
        return;
    }
    let vm = match boot_linux(run, kernel, summary).await {
        Some(vm) => Some(vm),
        None => boot_small(run).await,
    };
    migrate_to_peers(run, vm, "migration", summary).await;
    if let Some(vm) = vm {
        stop(run, vm).await;
    }
    if let Some(vm) = boot_q35(run).await {
        migrate_to_peers(run, Some(vm), Q35_MIGRATION, summary).await;
    }
}

/// Boots the small guest in QEMU, with a TPM if the host has swtpm. Returns the VM if the guest runs.
async fn boot_q35(run: &Run) -> Option<VmId> {
    let qemu = &run.host.qemu;
    if qemu.version.is_empty() {
        // QEMU is optional. A host on which it is turned off gets no finding.
        if !qemu.problem.is_empty() {
            run.report(Topic::new("q35-boot").of_sentence(Grade::Warning, &qemu.problem, "reinstall QEMU"));
        }
        return None;
    }
    let spec = async {
        let kernel = import_kernel(run, "q35-kernel", guest::small_kernel()).await?;
        let pc = PcSpec {
            firmware: Some(Firmware::Bios.to_string()),
            tpm: Some(qemu.libtpms.is_some()),
            ..PcSpec::default()
        };
        let named = v1::VmSpec { machine: Some("q35".to_owned()), pc: Some(pc), ..v1::VmSpec::default() };
        let spec = with_changes(&run.context.consensus.local(), spec(run, kernel), named)?;
        images::firmware::ensure(&run.context, &run.principal, &spec).await?;
        Ok(spec)
    };
    let topic = Topic::of("q35-boot", format!("QEMU {}", qemu.version));
    boot(run, &topic, ("q35-vm", SMALL_BOOT_SHARE), spec, REPORT_IT).await
}

/// Migrates a test VM to each other host and back, and reports the findings under the name `check`.
async fn migrate_to_peers(run: &Run, vm: Option<VmId>, check: &'static str, summary: &InspectionSummary) {
    let skip =
        |cause: &str, remedy: &str| run.report(Topic::new(check).finding(Grade::Skipped, cause, remedy));
    let peers: Vec<&Host> = run.peers.iter().filter(|peer| !peer.is_witness()).collect();
    let Some(vm) = vm else { return skip("no guest is running", "see the boot findings") };
    if peers.is_empty() {
        return skip(
            "the pool has no other host for VMs",
            "run the check again after another host has joined",
        );
    }
    for peer in peers {
        let topic = Topic::of(check, format!("{} to {}", run.host.name, peer.name));
        let is_home =
            run.context.consensus.local().vms.get(&vm).is_some_and(|vm| vm.placement == Some(run.host.id));
        if !is_home {
            run.report(topic.finding(
                Grade::Skipped,
                "the VM no longer runs on this host",
                "see the findings above",
            ));
        } else if summary.unreachable.contains(&peer.id) {
            run.report(topic.finding(
                Grade::Skipped,
                "a path between these hosts is broken",
                "repair it first",
            ));
        } else if migrate(run, vm, check, (&run.host, peer)).await {
            migrate(run, vm, check, (peer, &run.host)).await;
        }
    }
}

/// Returns the cause and remedy if the host can't run a test VM.
fn obstacle(run: &Run, summary: &InspectionSummary) -> Option<(String, String)> {
    let Host { name, duty, .. } = &run.host;
    if run.host.is_witness() {
        Some(("a witness runs no VMs".to_owned(), String::new()))
    } else if summary.is_isolated || !run.host.is_up() || run.host.problem().is_some() {
        Some(("the host or its network has a problem".to_owned(), "fix the failures above".to_owned()))
    } else if *duty != HostMaintenance::Active {
        let verb = if *duty == HostMaintenance::Cordoned { "uncordon" } else { "restore" };
        let remedy = format!("run `poolctl host {verb} {name}`, then run the check again");
        Some((format!("the host takes no VMs in the state {}", duty.as_str()), remedy))
    } else {
        None
    }
}

/// Boots the Linux test guest. Returns the VM if the guest runs.
async fn boot_linux(run: &Run, kernel: Kernel, summary: &InspectionSummary) -> Option<VmId> {
    let skip = |cause: &str, remedy: &str| {
        run.report(Topic::of("boot", "Linux").finding(Grade::Skipped, cause, remedy));
        None
    };
    let (subject, image, data) = match kernel {
        Kernel::Image { id, name } => (format!("image {name}"), Some(id), Vec::new()),
        Kernel::File(data) => ("given kernel".to_owned(), None, data),
        Kernel::OfHost if summary.kvm_is_slow => {
            return skip("KVM is too slow for it", "see the KVM finding");
        }
        Kernel::OfHost => match own_kernel(run).await {
            Ok(file) => (file.path, None, file.data),
            Err(status) => {
                let cause = status.message();
                return skip(
                    &format!("the host's own kernel is not available: {cause}"),
                    "name one with --kernel",
                );
            }
        },
    };
    let spec = async {
        let kernel = match image {
            Some(image) => image,
            None => import_kernel(run, "kernel", data).await?,
        };
        let initrd = import(run, "initrd", &guest::initrd(&run.name.to_string())).await?;
        let (vcpus, cmdline) = (run.host.cpus.clamp(1, LINUX_VCPUS), guest::CMDLINE.to_owned());
        Ok(VmSpec { vcpus, memory: LINUX_MEMORY, initrd: Some(initrd), cmdline, ..spec(run, kernel) })
    };
    let remedy = match summary.kvm_is_slow {
        true => "see the KVM finding".to_owned(),
        false => format!("if the kernel is an x86-64 Linux with a built-in serial console, {REPORT_IT}"),
    };
    boot(run, &Topic::of("boot", subject), ("vm", BOOT_SHARE), spec, &remedy).await
}

/// Fetches the kernel image of the host under test. The file is large, so the timeout scales with the host check's time
/// budget.
async fn own_kernel(run: &Run) -> Result<KernelFile, Status> {
    let (mut agent, limit) = (run.agent(run.host.id)?, run.within.mul_f64(SMALL_BOOT_SHARE));
    match timeout(limit, agent.read_kernel(ReadKernelRequest {})).await {
        Ok(file) => file.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("it did not arrive within {limit:.0?}"))),
    }
}

async fn boot_small(run: &Run) -> Option<VmId> {
    let spec = async { Ok(spec(run, import_kernel(run, "small-kernel", guest::small_kernel()).await?)) };
    boot(run, &Topic::of("boot", "built-in guest"), ("small-vm", SMALL_BOOT_SHARE), spec, REPORT_IT).await
}

/// Returns the spec of the small built-in guest; unspecified settings are the defaults for a new VM.
fn spec(run: &Run, kernel: ImageId) -> VmSpec {
    let new = run.context.consensus.local().new_vm_spec();
    VmSpec {
        vcpus: 1,
        memory: SMALL_MEMORY,
        kernel: Some(kernel),
        ha: HaPolicy::None,
        cluster: run.host.cluster,
        ..new
    }
}

/// Imports a kernel with the host check's name appended, which boot loaders ignore. Images are content-addressed, so
/// without the suffix one check could delete the kernel that another has just imported.
async fn import_kernel(run: &Run, word: &str, mut data: Vec<u8>) -> Result<ImageId, Status> {
    data.extend(run.name.to_string().bytes());
    import(run, word, &data).await
}

async fn import(run: &Run, word: &str, data: &[u8]) -> Result<ImageId, Status> {
    let size = ByteCount(data.len() as u64);
    let stored = images::store_and_push(&run.context, &run.images, data).await;
    let (blake3, holders) = stored.map_err(|error| spread_status(&error))?;
    match change(
        run,
        Command::Image(ImageCommand::CreateImage { name: run.name.object(word), blake3, size, holders }),
    )
    .await?
    {
        Outcome::Image(image) => Ok(image),
        outcome => Err(unexpected(outcome)),
    }
}

async fn change(run: &Run, command: Command) -> Result<Outcome, Status> {
    Ok(run.context.change(&run.principal, None, command).await?.0)
}

/// Builds the finding for a command that the pool did not accept. A rejection, such as for lack of memory, is no fault
/// of the host and counts as skipped.
fn refused(topic: &Topic, status: &Status) -> CheckFinding {
    let grade = if status.code() == Code::FailedPrecondition { Grade::Skipped } else { Grade::Failed };
    let remedy = ErrorDetail::decode(status.details()).map(|detail| detail.remedy).unwrap_or_default();
    topic.finding(
        grade,
        status.message(),
        if remedy.is_empty() { "see `poolctl alert list`" } else { &remedy },
    )
}

fn silent(topic: &Topic, context: &str, silence: GuestFailure, remedy: &str) -> CheckFinding {
    CheckFinding {
        console: silence.console,
        ..topic.finding(Grade::Failed, format!("{context}: {}", silence.cause), remedy)
    }
}

/// Creates and starts a test VM on the host being checked. Returns the VM's ID if its guest runs.
async fn boot(
    run: &Run,
    topic: &Topic,
    (word, share): (&str, f64),
    spec: impl Future<Output = Result<VmSpec, Status>>,
    remedy: &str,
) -> Option<VmId> {
    let limit = run.within.mul_f64(share);
    if run.time_left() < limit {
        run.report(topic.finding(Grade::Skipped, "the check timed out", MORE_TIME));
        return None;
    }
    let start = async {
        let create = CreateVm { name: run.name.object(word), spec: spec.await? };
        let outcome = change(run, Command::Vm(VmCommand::CreateVm(Box::new(create)))).await?;
        let Outcome::Vm(vm) = outcome else { return Err(unexpected(outcome)) };
        change(run, Command::Vm(VmCommand::start(vm, Some(run.host.id)))).await?;
        Ok(vm)
    };
    let late = |_| Err(Status::deadline_exceeded("the pool did not create the VM in time"));
    let started = timeout(run.time_left(), start).await.unwrap_or_else(late);
    let vm = started.map_err(|status| run.report(refused(topic, &status))).ok()?;
    let began = Instant::now();
    match watch::alive(run, vm, run.host.id, limit).await {
        Ok(()) => {
            run.report(topic.passed(format!("the guest runs after {:.1?}", began.elapsed())));
            Some(vm)
        }
        Err(silence) => {
            run.report(silent(topic, "the guest did not boot", silence, remedy));
            stop(run, vm).await;
            None
        }
    }
}

/// Stops a VM that is no longer needed, so that it takes no CPU time from later tests. The cleanup retries if this fails.
async fn stop(run: &Run, vm: VmId) {
    let stop = run.context.report(Command::Vm(VmCommand::stop(vm, StopMode::Force)));
    let _ = timeout(run.time_left(), stop).await;
}

/// Migrates the test VM. Returns whether its guest runs on the target.
async fn migrate(run: &Run, vm: VmId, check: &'static str, (from, to): (&Host, &Host)) -> bool {
    let topic = Topic::of(check, format!("{} to {}", from.name, to.name));
    let finding = match try_migration(run, vm, to, &topic).await {
        Ok(migration) => match watch::alive(run, vm, to.id, run.within.mul_f64(RESERVE_SHARE)).await {
            // QEMU has no memory verification, but the guest checks its own pages.
            Ok(()) if check == Q35_MIGRATION => {
                topic.passed("the guest resumed, and found its memory intact")
            }
            Ok(()) => migrated(&topic, &migration),
            Err(silence) => {
                stop(run, vm).await;
                silent(&topic, "the guest did not resume after the migration", silence, REPORT_IT)
            }
        },
        Err(finding) => {
            run.report(*finding);
            return false;
        }
    };
    let has_failed = Grade::Failed.is_of(&finding);
    run.report(finding);
    !has_failed
}

/// Starts a migration and waits for it. Returns the completed migration, or a finding that explains why it did not
/// complete.
async fn try_migration(
    run: &Run,
    vm: VmId,
    to: &Host,
    topic: &Topic,
) -> Result<Migration, Box<CheckFinding>> {
    let share = run.within.mul_f64(MIGRATION_SHARE);
    let limit = share.min(run.time_left());
    let too_late = || topic.finding(Grade::Skipped, "the check timed out", MORE_TIME);
    if limit < run.within.mul_f64(RESERVE_SHARE) {
        return Err(too_late().into());
    }
    let deadline = Instant::now() + limit;
    // Use `must-finish`, since the host check tests correctness, not speed. With the default policy, a slow host would
    // abort the migration to keep the downtime short.
    let options = MigrationOptions { policy: MigrationPolicy::MustFinish, ..MigrationOptions::default() };
    let start = MigrationCommand::StartMigration { vm, target: Some(to.id), options };
    let started = timeout(limit, change(run, Command::Migration(start))).await;
    let id = match started
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("the pool did not accept the migration in time")))
    {
        Ok(Outcome::Migration { migration, .. }) => migration,
        Ok(outcome) => return Err(refused(topic, &unexpected(outcome)).into()),
        Err(status) => return Err(refused(topic, &status).into()),
    };
    let remedy = format!("see `poolctl migration show {id}`; {REPORT_IT}");
    let Some(migration) = ended(run, id, deadline).await else {
        return Err(topic
            .finding(Grade::Failed, "the pool has no record of the migration", REPORT_IT)
            .into());
    };
    let finding = match migration.outcome {
        MigrationOutcome::Done => return Ok(migration),
        MigrationOutcome::Failed => topic.finding(Grade::Failed, migration.error.unwrap_or_default(), remedy),
        MigrationOutcome::Cancelled => {
            topic.finding(Grade::Skipped, "it was cancelled", "run the check again")
        }
        MigrationOutcome::Running => {
            let cancel =
                run.context.report(Command::Migration(MigrationCommand::CancelMigration { migration: id }));
            let _ = timeout(run.within.mul_f64(RESERVE_SHARE), cancel).await;
            if migration.is_queued() {
                topic.finding(
                    Grade::Skipped,
                    "it is queued behind other migrations",
                    "run the check again later",
                )
            } else if limit < share {
                too_late()
            } else {
                topic.finding(
                    Grade::Failed,
                    format!("it is still in phase {} after {limit:.0?}", migration.phase),
                    remedy,
                )
            }
        }
    };
    Err(finding.into())
}

/// Waits until a migration ends or the deadline passes, and returns its record.
async fn ended(run: &Run, id: MigrationId, deadline: Instant) -> Option<Migration> {
    let mut states = run.context.consensus.watch();
    let end = states.wait_for(|state| !state.migrations.get(&id).is_some_and(Migration::is_running));
    drop(tokio::time::timeout_at(deadline, end).await);
    run.context.consensus.local().migrations.get(&id).cloned()
}

fn migrated(topic: &Topic, migration: &Migration) -> CheckFinding {
    let Some(record) = migration.record.as_ref().filter(|record| record.memory_proved) else {
        return topic.finding(Grade::Failed, "the guest resumed, but its memory was not verified", REPORT_IT);
    };
    let (total_ms, downtime_ms) = (record.total_ms, record.blackout_ms);
    topic.passed(format!(
        "{total_ms:.0} ms, downtime {downtime_ms:.0} ms, all memory verified, the guest resumed"
    ))
}

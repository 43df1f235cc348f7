//! Scalability test with the largest pool: the cost of a boot storm, of rolling host restarts, and of VM recovery while
//! leaders fail too. `cargo test -p pool-state --test simulation storm -- --nocapture` prints the measurements.
#![expect(clippy::print_stdout, reason = "measured numbers are for whoever reads the output")]

use nix::time::{ClockId, clock_gettime};
use pool_state::{
    Command, Entry, EntryForm, Outcome, PoolState, Seed, Timing,
    command::{
        CreateVm, HostCommand, HostFacts, ImageCommand, InitPool, IsrChange, JoinHost, PoolCommand,
        UpdateHost, VmCommand, VolumeCommand,
    },
    features::NEWEST,
    form, invariants,
    planner::{LeaderView, plan},
    reconcile::reconcile,
    spec::VmSpec,
    state::{CertificateFingerprint, ContentHash, Desired, Volume},
};
use sim_core::random::Random;
use std::time::Duration;
use types::{ByteCount, HostId, Incarnation, StoreId, VmId, VolumeId};

const HOSTS: usize = 64;
const VMS: usize = 2_000;

/// Size ratio between the large pool and the smaller one that it is compared with.
const PART: usize = 4;

/// Limit on Raft snapshot bytes per VM, including a three-replica volume, its start task and its events. It keeps a
/// pool of 10,000 VMs far below the 128 MiB cap.
const SNAPSHOT_BYTES_PER_VM_MAX: usize = 2_048;

/// Factor by which applying a log entry or running a reconciler pass may slow down in a pool four times the size:
/// linear growth, doubled to allow for a busy machine.
const GROWTH_MAX: f64 = 2.0 * PART as f64;

/// The costs measured in one run of the scalability test.
struct Measurements {
    vms: usize,
    /// Number of Raft log entries needed to start all VMs, and the time taken to apply those entries.
    boot: (usize, Duration),
    /// Number of Raft entries caused by the injected faults, and the time to plan and apply them.
    faults: (usize, Duration),
    snapshot_bytes: usize,
    snapshot: Duration,
    restore: Duration,
    /// Duration of one reconciler pass on one host.
    look: Duration,
    /// Duration of one planner pass.
    plan: Duration,
    /// Average size of a log entry in bytes.
    entry_bytes: usize,
}

/// Number of rounds in which the passes of both pools are timed in turn, because the machine's speed changes within
/// seconds. The fastest round counts.
const ROUNDS: usize = 9;
const SAMPLING_TIME_MIN: Duration = Duration::from_millis(50);

/// Returns this thread's CPU time, which excludes other work on the machine.
fn processor_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux has this clock").into()
}

/// Returns the median time of an operation, and its result. The fastest run would not do: in a VM, the kernel deducts
/// stolen time from a thread's clock in lumps, so that a short run can appear to take no time.
fn median_time<T>(mut look: impl FnMut() -> T) -> (Duration, T) {
    let (mut times, began) = (Vec::new(), processor_time());
    loop {
        let start = processor_time();
        let seen = look();
        let end = processor_time();
        times.push(end - start);
        if end - began >= SAMPLING_TIME_MIN {
            times.sort_unstable();
            return (times[times.len() / 2], seen);
        }
    }
}

impl Measurements {
    fn per_entry_us(&self) -> f64 {
        self.boot.1.as_secs_f64() * 1e6 / self.boot.0 as f64
    }

    fn print(&self, hosts: usize) {
        let rate = |(entries, took): (usize, Duration)| entries as f64 / took.as_secs_f64();
        println!(
            "{hosts} hosts, {} VMs: {} entries of the boot storm at {:.0}/s ({:.0} µs each), {} of faults at {:.0}/s; snapshot {} KiB, {} bytes a VM, written in {:.1} ms, read in {:.1} ms; a look of a host {:.2} ms, of the leader {:.2} ms; an entry has {} bytes",
            self.vms,
            self.boot.0,
            rate(self.boot),
            self.per_entry_us(),
            self.faults.0,
            rate(self.faults),
            self.snapshot_bytes >> 10,
            self.snapshot_bytes / self.vms,
            self.snapshot.as_secs_f64() * 1e3,
            self.restore.as_secs_f64() * 1e3,
            self.look.as_secs_f64() * 1e3,
            self.plan.as_secs_f64() * 1e3,
            self.entry_bytes,
        );
    }
}

struct Storm {
    state: PoolState,
    entries: usize,
    entry_bytes: usize,
    now_ms: u64,
    rng: Random,
}

impl Storm {
    /// Applies a command and returns its outcome, or `None` if it is rejected.
    fn offer(&mut self, command: Command) -> Option<Outcome> {
        let index = self.state.revision + 1;
        let principal = "user-storm".to_owned();
        let request_id = Some(format!("request-{index}"));
        let entry = Entry {
            form: EntryForm::Names,
            request_id,
            principal,
            time_ms: self.now_ms,
            seed: Seed([1; 32]),
            command,
        };
        self.entries += 1;
        self.entry_bytes += postcard::to_vec(&entry).expect("it is plain data").len();
        self.state.apply(index, &entry).ok()
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let shown = format!("{command:?}");
        self.offer(command).unwrap_or_else(|| panic!("{shown} is refused"))
    }

    fn new(hosts: usize) -> Self {
        let mut storm =
            Self { state: PoolState::default(), entries: 0, entry_bytes: 0, now_ms: 1, rng: Random::new(7) };
        let facts = |number: usize| HostFacts {
            name: format!("h{number}"),
            address: format!("10.0.{number}.1:1"),
            public_key: vec![1; 44],
            cpu_vendor: "v".to_owned(),
            vm_memory: ByteCount(64 << 30),
            feature_level: NEWEST,
        };
        storm.apply(Command::Pool(PoolCommand::InitPool(Box::new(InitPool {
            pool_id: "storm".to_owned(),
            name: "storm".to_owned(),
            timing: Timing::default(),
            ca_cert_pem: "c".to_owned(),
            ca_key_pem: "k".to_owned(),
            feature_level: NEWEST,
            first_host: facts(1),
        }))));
        for number in 2..=hosts {
            let secret_hash = [number as u8; 32];
            storm.apply(Command::Pool(PoolCommand::CreateToken { secret_hash, ttl_ms: 1_000_000 }));
            storm.apply(Command::Host(HostCommand::JoinHost(JoinHost { secret_hash, facts: facts(number) })));
        }
        let ids: Vec<HostId> = storm.state.hosts.keys().copied().collect();
        ids.iter().for_each(|host| storm.serve(*host, 0));
        let (blake3, size) = (ContentHash([1; 32]), ByteCount(1));
        storm.apply(Command::Image(ImageCommand::CreateImage {
            name: "linux".to_owned(),
            blake3,
            size,
            holders: ids,
        }));
        storm
    }

    /// Reports that a host is up, with a store incarnation derived from the boot number `boot`.
    fn serve(&mut self, host: HostId, boot: u32) {
        let address = self.state.host(host).expect("it joined").address.clone();
        self.apply(Command::Host(HostCommand::UpdateHost(UpdateHost {
            host,
            incarnation: Incarnation(format!("{host}/{boot}")),
            replica_fingerprint: CertificateFingerprint([1; 32]),
            boot_id: boot.to_string(),
            address,
            vm_memory: ByteCount(64 << 30),
        })));
    }

    fn create_and_start(&mut self, number: usize) -> VmId {
        let name = format!("d{number}");
        let created = self.apply(Command::Volume(VolumeCommand::CreateVolume {
            name,
            size: ByteCount(1 << 30),
            replicas: Some(3),
        }));
        let Outcome::Volume(disk) = created else { panic!("a volume") };
        let kernel = self.state.images.keys().next().copied();
        let created = self.apply(Command::Vm(VmCommand::CreateVm(Box::new(CreateVm {
            name: format!("vm{number}"),
            spec: VmSpec {
                vcpus: 2,
                memory: ByteCount(1 << 30),
                disks: vec![disk.into()],
                kernel,
                cmdline: "console=ttyS0".to_owned(),
                ..VmSpec::default()
            },
        }))));
        let Outcome::Vm(vm) = created else { panic!("a VM") };
        self.apply(Command::Vm(VmCommand::start(vm, None)));
        self.runs(vm);
        vm
    }

    fn runs(&mut self, vm: VmId) {
        let epoch = self.state.vm(vm).expect("it was created").epoch;
        self.apply(Command::Vm(VmCommand::VmRunning { vm, epoch }));
    }

    /// Runs the planner until recovery is complete, and returns the number of leaders that this took. A leader may die
    /// at random partway through its plan; its successor plans again from the pool state alone.
    fn recover(&mut self) -> usize {
        let mut leaders = 1;
        loop {
            let commands = plan(&self.state, &LeaderView::at(self.now_ms));
            if commands.is_empty() {
                return leaders;
            }
            let dies = self.rng.percent(30);
            let kept = if dies { self.rng.below(commands.len() as u64) as usize } else { commands.len() };
            leaders += usize::from(dies);
            for command in commands.into_iter().take(kept) {
                self.apply(command);
            }
            invariants::check(&self.state).expect("half a plan breaks nothing");
        }
    }

    /// Resyncs the replicas of a host that has returned with a new incarnation.
    fn resync(&mut self, host: HostId) {
        let incarnation = self.state.host(host).expect("it joined").incarnation.clone().expect("it serves");
        let of_host =
            self.state.volumes.values().filter(|volume| volume.replicas.contains(&StoreId::from(host)));
        let volumes: Vec<VolumeId> = of_host.map(|volume| volume.id).collect();
        for id in volumes {
            let change = |volume: &Volume, incarnation: Incarnation| IsrChange {
                volume: id,
                epoch: volume.epoch,
                isr_version: volume.isr_version,
                store: host.into(),
                incarnation,
            };
            let volume = self.state.volume(id).expect("it is there");
            if let Some(member) = volume.isr_member(host.into()) {
                let leave = change(volume, member.incarnation.clone());
                self.apply(Command::Volume(VolumeCommand::RemoveFromIsr(leave)));
            }
            let volume = self.state.volume(id).expect("it is there");
            let enter = change(volume, incarnation.clone());
            self.apply(Command::Volume(VolumeCommand::AddToIsr(enter)));
        }
    }

    /// Takes hosts down one at a time. Each host's VMs are restarted elsewhere before that host comes back.
    fn rolling_restarts(&mut self, hosts: usize) {
        let ids: Vec<HostId> = self.state.hosts.keys().copied().collect();
        for host in ids.into_iter().rev().take(hosts) {
            let stranded: Vec<VmId> = self.state.vms_on(host).map(|vm| vm.id).collect();
            self.apply(Command::Host(HostCommand::HostLost { host }));
            self.recover();
            assert_eq!(self.state.vms_on(host).count(), 0, "all of its VMs have found a place");
            stranded.into_iter().for_each(|vm| self.runs(vm));
            self.serve(host, 1);
            self.apply(Command::Host(HostCommand::HostReturned { host }));
            self.resync(host);
            self.now_ms += 60_000;
        }
    }
}

fn play(hosts: usize, vms: usize) -> (Storm, Measurements) {
    let mut storm = Storm::new(hosts);
    let (before, start) = (storm.entries, processor_time());
    for number in 0..vms {
        storm.create_and_start(number);
    }
    let boot = (storm.entries - before, processor_time() - start);
    assert_eq!(boot.0, 4 * vms, "volume, VM, start, report");
    invariants::check(&storm.state).expect("a storm breaks nothing");
    let counts: Vec<usize> = storm.state.hosts.keys().map(|host| storm.state.vms_on(*host).count()).collect();
    let (least, most) = (counts.iter().min().copied(), counts.iter().max().copied());
    assert!(most <= least.map(|least| least + 16), "VMs are spread evenly: {counts:?}");

    let (before, start) = (storm.entries, processor_time());
    storm.rolling_restarts(hosts / 8);
    let faults = (storm.entries - before, processor_time() - start);
    let state = &storm.state;
    invariants::check(state).expect("restarts break nothing");
    let runs = |vm: &&pool_state::state::Vm| vm.desired == Desired::Running && vm.is_reported_running();
    assert_eq!(state.vms.values().filter(runs).count(), vms, "every VM runs in the end");
    let entry_bytes = storm.entry_bytes / storm.entries;
    let [snapshot, restore, look, plan] = [Duration::MAX; 4];
    (storm, Measurements { vms, boot, faults, snapshot_bytes: 0, snapshot, restore, look, plan, entry_bytes })
}

fn time_passes(storm: &Storm, best: &mut Measurements) {
    let state = &storm.state;
    let (snapshot, bytes) = median_time(|| form::write(state, NEWEST, "test").expect("it is plain data"));
    let (restore, again) =
        median_time(|| form::read::<PoolState>(&bytes, NEWEST).expect("it was just written"));
    assert!(again == *state, "a snapshot is the state");
    let host = *state.hosts.keys().next().expect("there are hosts");
    let (look, actions) = median_time(|| reconcile(state, host, storm.now_ms, &[]));
    assert!(!actions.is_empty(), "nothing runs there as far as it can see");
    let (plan, rest) = median_time(|| plan(state, &LeaderView::at(storm.now_ms)));
    assert_eq!(rest, [], "nothing is left to do");
    best.snapshot_bytes = bytes.len();
    (best.snapshot, best.restore) = (best.snapshot.min(snapshot), best.restore.min(restore));
    (best.look, best.plan) = (best.look.min(look), best.plan.min(plan));
}

#[test]
fn a_boot_storm_dying_leaders_and_rolling_restarts_cost_no_more_than_their_share() {
    let (small_pool, mut part) = play(HOSTS / PART, VMS / PART);
    let (large_pool, mut whole) = play(HOSTS, VMS);
    for _ in 0..ROUNDS {
        time_passes(&small_pool, &mut part);
        time_passes(&large_pool, &mut whole);
    }
    part.print(HOSTS / PART);
    whole.print(HOSTS);
    // Check the Raft snapshot's size per VM only in the large pool. In the small one, the event, request and audit logs
    // make up most of the snapshot.
    let per_vm = whole.snapshot_bytes / whole.vms;
    assert!(per_vm <= SNAPSHOT_BYTES_PER_VM_MAX, "{per_vm} bytes for each VM");
    let entries = |figures: &Measurements| figures.faults.0 as f64 / figures.vms as f64;
    assert!(entries(&whole) < 1.5 * entries(&part), "entries grow faster than VMs");
    let (small, large) = (part.per_entry_us(), whole.per_entry_us());
    assert!(large < GROWTH_MAX * small, "an entry costs {large:.0} µs instead of {small:.0}");
    let looks = [
        ("a host", part.look, whole.look),
        ("the leader", part.plan, whole.plan),
        ("a snapshot's writer", part.snapshot, whole.snapshot),
        ("a snapshot's reader", part.restore, whole.restore),
    ];
    for (who, small, large) in looks {
        let growth = large.as_secs_f64() / small.as_secs_f64();
        println!("{who}: {growth:.1} times as long for {PART} times the hosts and VMs");
        assert!(growth < GROWTH_MAX, "{who} takes {large:?} instead of {small:?}");
    }
}

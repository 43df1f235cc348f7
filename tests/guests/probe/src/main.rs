//! The probe guest: verifies from inside a VM that memory and disk stay correct across migrations and crashes.
//!
//! It is a freestanding x86-64 PVH ELF. In each turn it walks a working set, checking and rewriting a stamp in every
//! page, writes and flushes stamped blocks on its first disk, and reports on the serial port:
//!
//! ```text
//! PROBE boot disk_counter=41 verified=41 errors=0 id=7  the state of the disk at boot; `id` differs for each boot
//! PROBE disk acked=49                                   everything up to this counter was flushed
//! PROBE size blocks=8192 errors=0                       the disk was resized, and its last block works
//! PROBE beat=1 pass=0 acked=49 errors=0                 a heartbeat, after every turn
//! PROBE typed …                                         an echo of the serial port's input
//! PROBE ERROR memory page=7 …                           an inconsistency; also counted in `errors`
//! ```
//! Parameters on the kernel command line:
//!
//! Memory: `wss=64M` (working set size), `light=1` (one word per page instead of two stamps), `alike=1` (the same word
//! in every page, so that the pages are duplicates), `scatter=1` (visit pages in scattered order), `initrd=1` (place
//! the working set in the initrd), `sweep=1` (write one word per page once, then read all pages in each turn),
//! `rate=20M` (bytes per second, assuming a 2 GHz TSC; 0 is unlimited).
//!
//! Control: `busy=1` (busy-wait, so that CPU time shows whether the guest runs), `spin=10` (the same for that
//! percentage of each wait), `turns=N` (power off after N turns; 0 is never), `crash=1` (crash instead of powering off).
//!
//! Devices: `disk=1` (0 leaves the disk alone), `net=1` (use the NIC), `peer=10.7.0.2` (send datagrams to this
//! address), `agent=1` (act as a guest agent, or a faulty one; see `agent.rs`), `tpm=1` (count in the TPM).
//!
//! Benchmark: `load=1` replaces all of the above with random disk reads (`load=2`: writes), 32 in flight, and prints
//! `PROBE io done=1000 errors=0`.
//!
//! Devices are polled. Between polls, and while rate-limited, the CPU halts until its timer fires (`sleep.rs`).

#![no_std]
#![no_main]

mod agent;
mod disk;
mod load;
mod memory;
mod net;
mod params;
mod registers;
mod runtime;
mod serial;
mod sleep;
mod start;
mod tcg;
mod tcp;
mod tpm;
mod virtio;

use core::arch::global_asm;
use core::panic::PanicInfo;
use params::Params;
use serial::say;

global_asm!(include_str!("entry.s"), options(att_syntax));

/// Maximum number of pages walked per main loop iteration, to keep it well under a second even on an emulated CPU.
const PAGES_PER_TURN: u64 = 4096;

#[unsafe(no_mangle)]
extern "C" fn guest_main(start_info: u64) -> ! {
    let params = Params::parse(start::cmdline(start_info));
    if !params.busy {
        sleep::prepare(params.spin_percent);
    }
    match params.load {
        0 => {}
        1 => load::run(virtio::Kind::Read),
        _ => load::run(virtio::Kind::Write),
    }
    let step = match (params.noise, params.alike, params.light) {
        _ if params.sweep => memory::Step::Sweep,
        (true, _, _) => memory::Step::Noise,
        (false, true, _) => memory::Step::Alike,
        (false, false, true) => memory::Step::Word,
        (false, false, false) => memory::Step::Stamps,
    };
    let order = if params.scattered { memory::Order::Scattered } else { memory::Order::Ascending };
    let place = match start::initrd(start_info).filter(|_| params.in_initrd) {
        Some(place) => memory::Place::in_initrd(place),
        None => memory::Place::free(start::low_memory_end(start_info), start::high_memory(start_info)),
    };
    let mut walker = memory::Walker::new(step, order, &place, params.working_set);
    let mut errors = 0;
    let mut disk = if params.disk { virtio::Device::open() } else { None };
    let mut journal = disk.as_mut().and_then(|device| match disk::Journal::recover(device, &mut errors) {
        Ok(journal) => Some(journal),
        Err(status) => {
            errors += 1;
            say!("PROBE ERROR disk recover status=", u64::from(status));
            None
        }
    });
    let (counter, verified) =
        journal.as_ref().map_or((0, 0), |journal| (journal.counter(), journal.verified()));
    say!(
        "PROBE boot disk_counter=",
        counter,
        " verified=",
        verified,
        " errors=",
        errors,
        " id=",
        sleep::ticks()
    );
    let mut net = if params.net { net::Net::open(params.peer) } else { None };
    let mut agent = match params.agent {
        0 => None,
        1 => agent::Agent::open(agent::Manners::Honest),
        2 => agent::Agent::open(agent::Manners::Hangs),
        _ => agent::Agent::open(agent::Manners::Babbles),
    };
    let (mut beat, mut tpm_counter) = (0_u64, 0);
    loop {
        walker.turn(PAGES_PER_TURN, params.rate, &mut errors);
        let is_frozen = agent.as_ref().is_some_and(agent::Agent::is_frozen);
        if let (Some(device), Some(journal), false) = (disk.as_mut(), journal.as_mut(), is_frozen) {
            match journal.turn(device, &mut errors) {
                Ok(acked) => {
                    say!("PROBE disk acked=", acked);
                }
                Err(status) => {
                    errors += 1;
                    say!("PROBE ERROR disk status=", u64::from(status));
                }
            }
        }
        if let Some(device) = disk.as_mut()
            && device.look_at_size()
        {
            if let Err(status) = disk::check_edge(device, &mut errors) {
                errors += 1;
                say!("PROBE ERROR disk edge status=", u64::from(status));
            }
            say!("PROBE size blocks=", device.blocks(), " errors=", errors);
        }
        if let Some(net) = net.as_mut() {
            net.turn(&mut errors);
        }
        if let Some(agent) = agent.as_mut() {
            agent.turn();
        }
        if params.tpm {
            tpm::turn(&mut tpm_counter, &mut errors);
        }
        beat += 1;
        let acked = journal.as_ref().map_or(0, disk::Journal::counter);
        let pass = walker.pass();
        say!("PROBE beat=", beat, " pass=", pass, " acked=", acked, " errors=", errors);
        serial::echo();
        if params.turns != 0 && beat >= params.turns {
            registers::exit(u8::from(errors > 0 || params.crash));
        }
    }
}

#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    let line = info.location().map_or(0, |location| u64::from(location.line()));
    say!("PROBE ERROR panic line=", line);
    registers::exit(2);
    loop {
        core::hint::spin_loop();
    }
}

//! Per-vCPU activity statistics, used to find out which vCPU dirties memory.
//!
//! The kernel counts each vCPU's page faults (`KVM_GET_STATS_FD`, Documentation/virt/kvm/api.rst 4.133). While dirty
//! logging write-protects pages, the first write to each page is such a fault. With hardware logging (Intel PML), or
//! when KVM emulates the guest, writes cause no faults and only CPU time is informative. Both values are reported, and
//! the caller decides which to use.

use nix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::FileExt;
use std::os::unix::thread::RawPthread;
use std::time::Duration;
use vmm_sys_util::ioctl::ioctl;
use vmm_sys_util::ioctl_io_nr;

const KVMIO: u32 = 0xAE;

ioctl_io_nr!(KVM_GET_STATS_FD, KVMIO, 0xce);

/// KVM counters of faults that mapped a writable page, with and without taking the MMU lock.
const FAULT_COUNTERS: [&str; 2] = ["pf_fixed", "pf_fast"];

/// Size of `struct kvm_stats_header`. Of its six words, the name size, descriptor count, descriptor offset and data
/// offset are used.
const HEADER_BYTES: usize = 24;

/// Size of `struct kvm_stats_desc` without its name.
const DESCRIPTOR_BYTES: usize = 16;

/// Sanity limits on the number of KVM statistics counters and the length of their names, far above any real kernel's.
const DESCRIPTORS_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 4096;

/// Cumulative activity of a vCPU since its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VcpuActivity {
    /// Number of page faults that KVM resolved. Stays 0 if the kernel has no statistics.
    pub faults: u64,
    /// CPU time of the vCPU thread, including time in guest mode.
    pub cpu: Duration,
}

/// KVM's binary statistics file of one vCPU.
pub struct Counters {
    file: File,
    /// File offsets of the page fault counters.
    faults_at: Vec<u64>,
}

impl Counters {
    /// Opens the statistics file of a vCPU and locates its fault counters.
    ///
    /// # Errors
    /// The kernel has no binary statistics (before 5.14), or uses an unexpected layout.
    pub fn open(vcpu: &impl AsRawFd) -> io::Result<Self> {
        // SAFETY: a valid descriptor; the request takes no argument.
        let fd = unsafe { ioctl(vcpu, KVM_GET_STATS_FD()) };
        let fd = nix::errno::Errno::result(fd)?;
        // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
        let file = unsafe { File::from_raw_fd(fd) };
        let mut head = [0; HEADER_BYTES];
        file.read_exact_at(&mut head, 0)?;
        let word = |bytes: &[u8], at: usize| {
            u32::from_ne_bytes(bytes[at..at + 4].try_into().expect("cut to this length"))
        };
        let (name_bytes, count) = (word(&head, 4) as usize, word(&head, 8) as usize);
        let (descriptors_at, data_at) = (u64::from(word(&head, 16)), u64::from(word(&head, 20)));
        if count > DESCRIPTORS_MAX || name_bytes > NAME_BYTES_MAX {
            return Err(io::Error::other("the KVM statistics descriptors have an unexpected format"));
        }
        let mut all = vec![0; count * (DESCRIPTOR_BYTES + name_bytes)];
        file.read_exact_at(&mut all, descriptors_at)?;
        let mut faults_at = Vec::new();
        for descriptor in all.chunks_exact(DESCRIPTOR_BYTES + name_bytes) {
            let name = descriptor[DESCRIPTOR_BYTES..].split(|byte| *byte == 0).next().unwrap_or_default();
            if FAULT_COUNTERS.iter().any(|wanted| wanted.as_bytes() == name) {
                faults_at.push(data_at + u64::from(word(descriptor, 8)));
            }
        }
        Ok(Self { file, faults_at })
    }

    /// Returns the sum of the page fault counters.
    ///
    /// # Errors
    /// The statistics file can't be read.
    pub fn faults(&self) -> io::Result<u64> {
        self.faults_at.iter().try_fold(0_u64, |sum, at| {
            let mut value = [0; 8];
            self.file.read_exact_at(&mut value, *at)?;
            Ok(sum.wrapping_add(u64::from_ne_bytes(value)))
        })
    }
}

/// Returns the CPU time of a thread, which must not have been joined yet.
pub fn cpu_time(thread: RawPthread) -> Duration {
    let mut clock = 0;
    // SAFETY: the thread ID stays valid until the thread is joined, and `clock` is a writable `clockid_t`.
    let result = unsafe { libc::pthread_getcpuclockid(thread, &raw mut clock) };
    if result != 0 {
        return Duration::ZERO;
    }
    clock_gettime(ClockId::from_raw(clock)).map_or(Duration::ZERO, Duration::from)
}

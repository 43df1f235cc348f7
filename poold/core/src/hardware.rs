//! Reads this machine's facts: CPU, memory, operating system, uptime and boot ID.

use std::fs;

/// Default percentage of the machine's memory that VMs may use; the rest is left for the host.
const VM_MEMORY_PERCENT: u64 = 80;

/// The hardware facts that a host reports to the pool.
#[derive(Debug, Clone)]
pub struct HardwareFacts {
    /// Vendor of the CPU.
    pub cpu_vendor: String,
    /// Memory that VMs may use by default, in bytes.
    pub vm_memory_bytes: u64,
    /// Total memory of the machine in bytes.
    pub memory_total_bytes: u64,
}

/// Reads the hardware facts from `/proc`.
#[must_use]
pub fn local_facts() -> HardwareFacts {
    let memory_total_bytes = memory_total_bytes();
    HardwareFacts {
        cpu_vendor: cpu_info("vendor_id"),
        vm_memory_bytes: memory_total_bytes / 100 * VM_MEMORY_PERCENT,
        memory_total_bytes,
    }
}

/// Returns the boot ID of the running kernel.
///
/// # Errors
/// `/proc` is not mounted.
pub fn boot_id() -> std::io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Returns the CPU's model name.
#[must_use]
pub fn cpu_model() -> String {
    cpu_info("model name")
}

/// Returns the distribution's name and version, as os-release(5) defines them.
#[must_use]
pub fn os_name() -> String {
    let release =
        fs::read_to_string("/etc/os-release").or_else(|_| fs::read_to_string("/usr/lib/os-release"));
    let release = release.unwrap_or_default();
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.unwrap_or("Linux").trim().trim_matches(['"', '\'']).to_owned()
}

/// Returns the kernel's name and release.
#[must_use]
pub fn kernel() -> String {
    let name = nix::sys::utsname::uname();
    name.map(|name| format!("{} {}", name.sysname().display(), name.release().display())).unwrap_or_default()
}

/// Returns the seconds since this machine booted.
#[must_use]
pub fn uptime_s() -> u64 {
    let uptime = fs::read_to_string("/proc/uptime").unwrap_or_default();
    uptime.split(['.', ' ']).next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0)
}

fn memory_total_bytes() -> u64 {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|rest| rest.trim().trim_end_matches(" kB").trim().parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}

fn cpu_info(key: &str) -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = cpuinfo.lines().find(|line| line.starts_with(key));
    line.and_then(|line| line.split(':').nth(1)).unwrap_or("unknown").trim().to_owned()
}

//! System information for bug reports, and the host's kernel image. All functions block.

use proto::{ByteCount, limits::CHECK_KERNEL_BYTES_MAX, v1::KernelFile};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

/// The vendor-specific KVM kernel modules.
const KVM_MODULES: [&str; 3] = ["kvm_intel", "kvm_amd", "kvm_pvm"];

/// KVM module parameters that affect how guests run.
const KVM_PARAMETERS: [&str; 7] =
    ["ept", "npt", "unrestricted_guest", "enable_apicv", "avic", "pml", "nested"];

/// Returns system information by API key. Values that the system does not provide are omitted.
#[must_use]
pub fn describe() -> HashMap<String, String> {
    let cpuinfo = read("/proc/cpuinfo");
    let cpu = |key: &str| value(&cpuinfo, key, ':');
    let is_guest = cpu("flags").split(' ').any(|flag| flag == "hypervisor");
    let signature = format!(
        "{} family {} model {} stepping {}",
        cpu("vendor_id"),
        cpu("cpu family"),
        cpu("model"),
        cpu("stepping")
    );
    let facts = [
        ("poold", env!("CARGO_PKG_VERSION").to_owned()),
        ("os", value(&read("/etc/os-release"), "PRETTY_NAME", '=').trim_matches('"').to_owned()),
        ("kernel", format!("{} {}", release(), read("/proc/sys/kernel/version"))),
        ("cpu", cpu("model name")),
        ("cpu_signature", signature),
        ("microcode", cpu("microcode")),
        ("cpus", cpuinfo.lines().filter(|line| line.starts_with("processor")).count().to_string()),
        ("memory", ByteCount(poold_core::hardware::local_facts().memory_total_bytes).to_string()),
        ("platform", if is_guest { "virtual machine" } else { "bare metal" }.to_owned()),
        ("kvm_module", kvm_module()),
        ("clocksource", read("/sys/devices/system/clocksource/clocksource0/current_clocksource")),
    ];
    facts.into_iter().filter(|(_, fact)| !fact.is_empty()).map(|(key, fact)| (key.to_owned(), fact)).collect()
}

/// Reads the image file of the running kernel.
///
/// # Errors
/// Fails if the file is not in a usual location, is unreadable or is too large. The message names the file.
pub fn kernel() -> io::Result<KernelFile> {
    let release = release();
    let usual = format!("/boot/vmlinuz-{release}");
    // Also look in the modules directory, where Arch and Fedora keep the kernel image.
    let places = [usual.clone(), format!("/usr/lib/modules/{release}/vmlinuz")];
    let path = places.into_iter().find(|path| Path::new(path).is_file());
    let path = path.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("{usual} does not exist")))?;
    let mut data = Vec::new();
    File::open(&path)
        .and_then(|file| file.take(CHECK_KERNEL_BYTES_MAX as u64 + 1).read_to_end(&mut data))
        .map_err(|error| io::Error::new(error.kind(), format!("{path} can't be read ({error})")))?;
    if data.len() > CHECK_KERNEL_BYTES_MAX {
        return Err(io::Error::other(format!(
            "{path} is larger than {}",
            ByteCount(CHECK_KERNEL_BYTES_MAX as u64)
        )));
    }
    Ok(KernelFile { path, data })
}

fn release() -> String {
    read("/proc/sys/kernel/osrelease")
}

fn kvm_module() -> String {
    let loaded = KVM_MODULES.into_iter().find(|module| Path::new("/sys/module").join(module).exists());
    let Some(module) = loaded else { return "unknown".to_owned() };
    let parameters = KVM_PARAMETERS.into_iter().filter_map(|name| {
        let value = read(&format!("/sys/module/{module}/parameters/{name}"));
        (!value.is_empty()).then(|| format!(" {name}={value}"))
    });
    std::iter::once(module.to_owned()).chain(parameters).collect()
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the value from the first line of `text` that has the form `key` `separator` value, or an empty string.
fn value(text: &str, key: &str, separator: char) -> String {
    let mut pairs = text.lines().filter_map(|line| line.split_once(separator));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().to_owned()).unwrap_or_default()
}

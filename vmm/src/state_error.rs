//! The error type for saving and restoring machine state.

/// Maximum number of characters of a peer's text that an error message quotes.
const CAUSE_CHARS_MAX: usize = 200;

/// An error in saving, restoring, encoding or decoding machine state.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A KVM ioctl failed to get or set a part of the machine state.
    #[error("KVM failed to {action} {part}: {source}")]
    Kvm {
        action: &'static str,
        part: &'static str,
        #[source]
        source: kvm_ioctls::Error,
    },
    /// KVM rejected an MSR of the saved state.
    #[error("this host's KVM does not accept MSR {msr:#x}: the hosts' CPUs or kernels differ")]
    Msr { msr: u32 },
    /// The data is not a machine state, or is corrupt.
    #[error("the saved state can't be read: {cause}")]
    Decode { cause: String },
    /// The saved machine state has a format version that this release can't read.
    #[error(
        "the saved state is of version {version}, and this release reads {oldest} to {newest}: install the newer release on this host"
    )]
    Version { version: u8, oldest: u8, newest: u8 },
    /// The saved machine state contains a field or device that only a newer release knows.
    #[error(
        "the VM uses a feature that this release does not support ({cause}): install the newer release on this host, or \
         choose another host"
    )]
    Unknown { cause: String },
    /// The saved state is from a VM with a different configuration.
    #[error("the saved state has {there} {what}, but this VM has {here}")]
    Mismatch { what: &'static str, here: usize, there: usize },
    /// The guest booted with a different machine version.
    #[error("the guest has booted on machine version {there}, but this VM has machine version {here}")]
    OtherVersion { here: types::MachineVersion, there: types::MachineVersion },
    /// A device rejected its saved state.
    #[error("device {device}: {cause}")]
    Device { device: String, cause: String },
}

impl StateError {
    /// Builds a decoding error. The cause may quote data from a peer, so it is truncated.
    pub(super) fn decode(cause: impl ToString) -> Self {
        Self::Decode { cause: short(&cause) }
    }

    /// Builds an error for an unknown field or device, with a truncated cause.
    pub(super) fn unknown(cause: impl ToString) -> Self {
        Self::Unknown { cause: short(&cause) }
    }
}

fn short(cause: &impl ToString) -> String {
    let cause = cause.to_string();
    match cause.char_indices().nth(CAUSE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &cause[..end]),
        None => cause,
    }
}

pub(crate) fn save<T>(part: &'static str, result: Result<T, kvm_ioctls::Error>) -> Result<T, StateError> {
    result.map_err(|source| StateError::Kvm { action: "return", part, source })
}

pub(crate) fn put<T>(part: &'static str, result: Result<T, kvm_ioctls::Error>) -> Result<T, StateError> {
    result.map_err(|source| StateError::Kvm { action: "set", part, source })
}

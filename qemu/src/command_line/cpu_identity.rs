//! The family, model and name of a processor. Kernels choose mitigations by them, and libraries such as OpenBLAS their code.

use serde::{Deserialize, Serialize};
use std::arch::x86_64::__cpuid;

const LEAF_SIGNATURE: u32 = 1;
const LEAVES_NAME: [u32; 3] = [0x8000_0002, 0x8000_0003, 0x8000_0004];
const NAME_BYTES_MAX: usize = 47;

/// The identity that a guest has booted with. Its serialised form is part of a VM's saved state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuIdentity {
    pub vendor: String,
    /// Family, model and stepping, as in EAX of CPUID leaf 1.
    pub signature: u32,
    pub name: String,
}

fn text(words: &[u32]) -> String {
    words.iter().flat_map(|word| word.to_le_bytes()).take_while(|byte| *byte != 0).map(char::from).collect()
}

impl CpuIdentity {
    #[must_use]
    pub fn of_this_host() -> Self {
        let (first, name) = (__cpuid(0), LEAVES_NAME.map(__cpuid).map(|it| [it.eax, it.ebx, it.ecx, it.edx]));
        Self {
            vendor: text(&[first.ebx, first.edx, first.ecx]),
            signature: __cpuid(LEAF_SIGNATURE).eax,
            name: text(name.as_flattened()).trim().to_owned(),
        }
    }

    /// Returns the properties for `-cpu`, which has no way to escape a comma.
    pub(super) fn properties(&self) -> String {
        let field = |shift: u32, bits: u32| (self.signature >> shift) & ((1 << bits) - 1);
        let (family, model, stepping) =
            (field(8, 4) + field(20, 8), field(16, 4) << 4 | field(4, 4), field(0, 4));
        let [vendor, name] = [&self.vendor, &self.name].map(|text| {
            text.chars()
                .filter(|it| matches!(it, ' '..='~') && *it != ',')
                .take(NAME_BYTES_MAX)
                .collect::<String>()
        });
        format!("vendor={vendor},family={family},model={model},stepping={stepping},model-id={name}")
    }
}

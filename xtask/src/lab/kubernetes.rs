//! `cargo xtask lab kubernetes`. The pool and the control plane run natively, and only the node is emulated.

use crate::build::{self, Profile, cargo, prebuilt};
use crate::install::install;
use crate::{machine, package};
use anyhow::Result;

pub const NAME: &str = "kubernetes";
pub const ABOUT: &str = "kubelet mounts volumes of the pool, and its node is migrated";

/// Filter for the test in `csi/tests/driver`.
pub const TEST: &str = "kubernetes::";

pub fn run() -> Result<()> {
    install(&[
        machine::NETWORK_TOOLS,
        skip::tools::Q35,
        tests::debian::systems::tools_of(NAME),
        "kube-apiserver openssl curl qemu-img mkfs.ext4",
    ])?;
    let image = package::csi::pack(Profile::Dev)?;
    let mut test =
        cargo(&["test", "--workspace", "--test", "driver", "--", "--ignored", "--nocapture", TEST]);
    build::run(prebuilt(test.env("POOL_CSI_IMAGE", image)))
}

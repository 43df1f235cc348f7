//! The CSI driver, which gives Kubernetes the pool's volumes.

fn main() {}

//! Links the agent statically, because its initramfs has no libraries.
//!
//! Cargo can't set `crt-static` for one package of a workspace, and a separate build would compile all dependencies again.
//! Linker scripts therefore replace the shared libraries that the standard library asks for.

use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let scripts = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    for library in ["c", "m", "gcc_s", "dl", "pthread", "rt", "util"] {
        fs::write(scripts.join(format!("lib{library}.so")), "GROUP(-l:libc.a -l:libm.a -lgcc_eh -lgcc)")?;
    }
    println!("cargo::rustc-link-arg-bins=-L{}", scripts.display());
    println!("cargo::rustc-link-arg-bins=-static-pie");
    println!("cargo::rerun-if-changed=build.rs");
    Ok(())
}

//! Sets linker flags that keep the daemon small, since it is always resident on every host.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=RUSTC_LINKER");
    if std::env::var("TARGET").is_ok_and(|target| target == "x86_64-unknown-linux-gnu") {
        // Store relative relocations, which are read at every start, as a bitmap (`DT_RELR`) instead of a list. Needs
        // glibc 2.36, as in Debian 12 and later.
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
        // Fold identical functions, such as the decoders of stored objects. Rust's bundled linker supports this; a
        // custom linker may not. It would add seconds to each development build.
        let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
        if is_release && std::env::var_os("RUSTC_LINKER").is_none() {
            println!("cargo:rustc-link-arg-bins=-Wl,--icf=all");
        }
    }
}

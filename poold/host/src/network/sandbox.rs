//! Network namespaces for tests. They have no name and no route out, and end with their threads.

use super::programs::run;
use nix::sched::{CloneFlags, unshare};

/// Runs a test on a thread in a new network namespace. Without root there is none, and the test is skipped.
pub fn in_namespace(test: impl FnOnce() + Send) {
    if !nix::unistd::Uid::effective().is_root() {
        return;
    }
    std::thread::scope(|scope| {
        scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            test();
        });
    });
}

/// Runs shell commands in the thread's namespace, and returns their output.
pub fn sh(commands: &str) -> String {
    run("sh", &["-ec", commands], "").unwrap_or_else(|error| panic!("{commands}: {error}"))
}

/// Loads nftables rules in the thread's namespace.
pub fn nft(script: &str) {
    run("nft", &["-f", "-"], script).unwrap_or_else(|error| panic!("{script}: {error}"));
}

//! Named network namespaces. They outlive the daemon, and `ip netns exec` enters them.

use super::{link::LinkOwner, programs::run};
use nix::sched::{CloneFlags, setns};
use std::{fs::File, io, path::PathBuf};

#[derive(Debug, Clone)]
pub struct Namespace {
    pub name: String,
}

impl Namespace {
    pub fn new(owner: &LinkOwner, purpose: &str) -> Self {
        Self { name: format!("poold-{:.8}-{purpose}", blake3::hash(owner.alias().as_bytes()).to_hex()) }
    }

    fn path(&self) -> PathBuf {
        ["/run/netns", &self.name].iter().collect()
    }

    /// Runs `work` on a thread inside the namespace, which the programs that it starts inherit.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let file = File::open(self.path())?;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || {
                setns(&file, CloneFlags::CLONE_NEWNET)?;
                work()
            });
            thread?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub fn exists(&self) -> bool {
        self.path().exists()
    }

    pub fn has_link(&self, name: &str) -> bool {
        self.enter(|| link_index(name)).is_ok()
    }

    /// Replaces the namespace with an empty one, and sets values below its `/proc/sys/net`.
    pub fn recreate(&self, settings: &[(&str, u8)]) -> io::Result<()> {
        self.delete()?;
        run("ip", &["netns", "add", &self.name], "")?;
        self.enter(|| set_sysctls(settings))
    }

    pub fn delete(&self) -> io::Result<()> {
        if self.exists() { run("ip", &["netns", "delete", &self.name], "").map(drop) } else { Ok(()) }
    }
}

/// Sets values below `/proc/sys/net`. A kernel without IPv6 lacks some.
pub fn set_sysctls(settings: &[(&str, u8)]) -> io::Result<()> {
    settings.iter().try_for_each(|(key, value)| {
        match std::fs::write(format!("/proc/sys/net/{key}"), value.to_string()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            written => written,
        }
    })
}

pub fn link_index(name: &str) -> io::Result<u32> {
    nix::net::if_::if_nametoindex(name)
        .map_err(|error| io::Error::other(format!("interface {name}: {}", error.desc())))
}

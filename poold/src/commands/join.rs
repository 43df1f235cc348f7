//! `poold join` and `poold rekey`: add this host to a pool, or replace its key.

use super::{Failure, chain, quoted};
use crate::commands::cli::HostArgs;
use crate::join::{JoinError, JoinOptions, Joined, join, name_problem, namesakes};
use poold_core::hardware::local_facts;
use poold_core::identity::token::TEXT_BYTES_MAX;
use poold_host::replica::memory_behind;
use poold_host::supervisor::Ability;
use proto::units::text;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use tonic::Code;

/// Runs `poold join`.
pub async fn run(args: HostArgs, witness: bool, token: &[String]) -> Result<(), Failure> {
    if let Some(problem) = name_problem("host name", &args.host_name) {
        return Err(Failure::usage(problem));
    }
    let token = read_token(token)?;
    let (data, data_dir) = (quoted(&args.data), args.data.clone());
    let total_bytes = local_facts().memory_total_bytes;
    let options = JoinOptions {
        data_dir: args.data,
        host_name: args.host_name,
        listen: args.listen,
        vm_memory_bytes: args.vm_memory.map(|memory| memory.bytes_of(total_bytes)),
        feature_level_max: args.feature_level,
        witness,
        token: token.clone(),
    };
    let (config, joined) =
        join(options).await.map_err(|error| Failure { code: code(&error), message: chain(&error) })?;
    match joined {
        Joined::Now => {
            eprintln!("Host {} has joined as {}.", config.host_name, config.host());
            for other in namesakes(&data_dir, &config, &token).await {
                let own = &config.host_name;
                eprintln!("Warning: the name of host `{other}` differs from `{own}` only in case.");
            }
        }
        Joined::Before => eprintln!("Host {} had already joined as {}.", config.host_name, config.host()),
    }
    warn_volatile(&data_dir);
    if !witness {
        warn_unable();
    }
    eprintln!("Next:\n  poold serve --data {data}");
    eprintln!("Then test this host with `poolctl host check {}`.", config.host_name);
    Ok(())
}

/// Warns if the data directory is in memory and would not survive a reboot.
pub fn warn_volatile(data_dir: &Path) {
    if let Some(kind) = memory_behind(data_dir) {
        eprintln!(
            "Warning: the data directory {} is in memory ({kind}). At a reboot this host loses its identity, its copy of the \
             pool's state and its replicas.",
            data_dir.display()
        );
    }
}

/// Warns if VMs can't run on this host. The host may still join the pool, since the problem can be fixed later.
pub fn warn_unable() {
    if let Err(problem) = Ability::of_this_host().check() {
        eprintln!("No VM can run on this host yet: {problem}");
    }
}

/// Reads the token from the arguments, a file or standard input. The shell may have split it into several words.
fn read_token(words: &[String]) -> Result<String, Failure> {
    let read = |name: &str, source: io::Result<Box<dyn Read>>| {
        let mut bytes = Vec::new();
        // Read one UTF-16 character more than the limit, so that an oversized token is rejected instead of truncated.
        let bytes_max = 2 * (TEXT_BYTES_MAX as u64 + 1);
        let read = source.and_then(|source| source.take(bytes_max).read_to_end(&mut bytes));
        let unreadable = |error: &dyn Display| format!("the token can't be read from {name}: {error}");
        read.map_err(|error| Failure::failed(unreadable(&error)))?;
        text::decode(bytes).map_err(|error| Failure::usage(unreadable(&error)))
    };
    match words {
        [word] if word == "-" => read("standard input", Ok(Box::new(io::stdin()))),
        [word] if Path::new(word).is_file() => {
            read(word, File::open(word).map(|file| Box::new(file) as Box<dyn Read>))
        }
        words => Ok(words.concat()),
    }
}

/// Runs `poold rekey`, which replaces a member's key.
pub async fn rekey(data: &Path, token: &[String]) -> Result<(), Failure> {
    let config = crate::join::rekey(data, &read_token(token)?)
        .await
        .map_err(|error| Failure { code: code(&error), message: chain(&error) })?;
    eprintln!(
        "Host {} has a new key; the old one is no longer valid. A running daemon loads the new key automatically.",
        config.host_name
    );
    Ok(())
}

fn code(error: &JoinError) -> u8 {
    match error {
        JoinError::Token(_) => 2,
        JoinError::Problems { token_refused: true, .. } => 7,
        JoinError::Problems { .. } | JoinError::OtherPool { .. } | JoinError::WasRemoved { .. } => 4,
        JoinError::NoMember { .. } | JoinError::Clock { .. } => 4,
        JoinError::Unreachable { .. } => 5,
        JoinError::WrongPool { .. } | JoinError::Denied { .. } => 7,
        JoinError::Refused { code, .. } => match code {
            Code::FailedPrecondition => 4,
            Code::Unavailable => 5,
            Code::DeadlineExceeded => 6,
            _ => 1,
        },
        JoinError::Config(error) => Failure::of_config(error).code,
        JoinError::Identity(_) | JoinError::Key { .. } | JoinError::Stores { .. } => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_given_whole_in_words_or_in_a_file() {
        let words = |words: &[&str]| read_token(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(words(&["pool1-ab"]).unwrap(), "pool1-ab");
        assert_eq!(words(&["pool1-ab", "cd"]).unwrap(), "pool1-abcd");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, "pool1-abcd\n").unwrap();
        assert_eq!(words(&[path.to_str().unwrap()]).unwrap(), "pool1-abcd\n");
        std::fs::write(&path, b"\xff\xfep\0o\0o\0l\0").unwrap();
        assert_eq!(words(&[path.to_str().unwrap()]).unwrap(), "pool", "as Windows' shell writes it");
        std::fs::write(&path, b"\xff\xfep").unwrap();
        // Use `/proc/self/mem` as an unreadable token file: reading it at offset 0 fails with an I/O error.
        for (path, code) in [(path.to_str().unwrap(), 2), ("/proc/self/mem", 1)] {
            let failure = words(&[path]).unwrap_err();
            assert!(failure.code == code && failure.message.contains("can't be read"), "{failure:?}");
        }
    }
}

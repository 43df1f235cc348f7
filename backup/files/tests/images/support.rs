//! Disk images made by shell scripts, and queries on them.

use backup_protocol::{Event, Failure, FileEntry, FileQuery};
use bootdisk::{Disk, ReadDone};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;

/// The entries of an answer with their contents, by path.
pub type Answer = BTreeMap<String, (FileEntry, Vec<u8>)>;

struct Image(File);

impl Disk for Image {
    fn bytes(&self) -> u64 {
        self.0.metadata().unwrap().len()
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        let mut data = vec![0; len];
        done(self.0.read_exact_at(&mut data, offset).map(|()| data.into()).map_err(Into::into));
    }
}

/// A directory with the disks `disk0`, `disk1` and so on.
pub struct Guest(TempDir);

impl Guest {
    pub fn new(script: &str) -> Self {
        // mkfs syncs often, so memory is much faster.
        let guest = Self(tempfile::tempdir_in("/dev/shm").unwrap());
        guest.run(script);
        guest
    }

    /// Runs a script in the directory, with mounts of its own.
    pub fn run(&self, script: &str) {
        skip::require(skip::Need::Root);
        skip::require_tools(script);
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "bash", "-ec", &format!("PATH=$PATH:/usr/sbin; umask 22; {script}")]);
        // These let mkfs.xfs create a small file system.
        shell.envs(["TEST_DIR", "TEST_DEV", "QA_CHECK_FS"].map(|name| (name, "1")));
        let output = shell.current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn disks(&self) -> Vec<Arc<dyn Disk>> {
        let files = (0..).map_while(|index| File::open(self.path(&format!("disk{index}"))).ok());
        files.map(|file| Arc::new(Image(file)) as _).collect()
    }

    pub fn ask(&self, text: &str) -> Result<Answer, Failure> {
        let (mut answer, mut last) = (Answer::new(), String::new());
        backup_files::serve(self.disks(), &query(text), &mut |event, data| {
            if let Event::File(entry) = event {
                last.clone_from(&entry.path);
                answer.insert(last.clone(), (entry, Vec::new()));
            } else {
                let content = &mut answer.get_mut(&last).unwrap().1;
                assert!(matches!(event, Event::Data { offset } if offset == content.len() as u64));
                assert!(data.len() <= 1 << 20);
                content.extend_from_slice(data);
            }
            Ok(())
        })?;
        Ok(answer)
    }

    #[track_caller]
    pub fn names(&self, query: &str) -> Vec<String> {
        self.ask(query).unwrap().into_keys().collect()
    }

    #[track_caller]
    pub fn text(&self, path: &str) -> String {
        String::from_utf8_lossy(&self.ask(&format!("get {path}")).unwrap()[""].1).trim().to_owned()
    }

    #[track_caller]
    pub fn refuses(&self, query: &str, words: &str) {
        let Failure { cause, remedy, .. } = self.ask(query).unwrap_err();
        assert!(format!("{cause}; {remedy}").contains(words), "{cause}; {remedy}");
    }
}

/// Parses `ls|get [FILE_SYSTEM:]PATH`.
pub fn query(text: &str) -> FileQuery {
    let (verb, rest) = text.split_once(' ').unwrap_or((text, ""));
    let (file_system, path) = rest.split_once(':').unwrap_or(("", rest));
    FileQuery {
        path: path.to_owned(),
        file_system: file_system.to_owned(),
        get: verb == "get",
        disk: None,
        mounts: Vec::new(),
    }
}

//! Table-driven boot menu tests. Each file in `menus/` checks one rule of a boot loader.
//!
//! ```text
//! rule: what the case shows
//! kernel: path · initrds: paths · arguments: as the kernel gets them
//! environment: GRUB's environment block after the boot, if it was written
//! labels: of the file systems · btrfs: the default subvolume
//! ==> path of a file: what follows is its content. `partition2/…` is on the second file system
//! ```
//! Kernels and initrds that a menu names are created automatically if the case doesn't list them.

mod memory;

use bootdisk::{Choice, Disk, FileLocation, FileSystem, ReadDone};
use memory::{Memory, uuid};
use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _};
use std::path::Path;
use std::sync::{Arc, Mutex};

const MIB: usize = 1 << 20;
/// Size of each test file system, which has no journal.
const SYSTEM_BYTES: usize = 2 * MIB;
const GRUB_BLOCK: &str = "# GRUB Environment Block\n";

struct Case {
    name: String,
    expected: BTreeMap<String, String>,
    systems: Vec<Memory>,
}

impl Case {
    fn all() -> Vec<Self> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/menus");
        let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let mut cases: Vec<Self> = files.map(|path| Self::read(&path)).collect();
        assert!(cases.len() >= 48, "{} cases", cases.len());
        cases.sort_by(|a, b| a.name.cmp(&b.name));
        cases
    }

    fn read(path: &Path) -> Self {
        let text = std::fs::read_to_string(path).unwrap();
        let mut parts = text.split("\n==> ");
        let lines = parts.next().unwrap().lines();
        let expected: BTreeMap<_, _> = lines
            .map(|line| line.split_once(':').expect("a word and a colon"))
            .map(|(word, value)| (word.to_owned(), value.trim().to_owned()))
            .collect();
        let mut systems = vec![Memory { number: 1, ..Memory::default() }];
        for part in parts {
            let (path, content) = part.split_once('\n').unwrap_or((part, ""));
            let (number, path) = match path.strip_prefix("partition").and_then(|rest| rest.split_once('/')) {
                Some((number, path)) => (number.parse().unwrap(), path),
                None => (1, path),
            };
            while systems.len() < number {
                systems.push(Memory { number: systems.len() + 1, ..Memory::default() });
            }
            let mut content = content.to_owned().into_bytes();
            if !content.ends_with(b"\n") {
                content.push(b'\n');
            }
            if path.ends_with("/grubenv") {
                content.resize(1024, b'#');
            }
            systems[number - 1].files.insert(format!("/{path}"), content);
        }
        for (system, label) in
            systems.iter_mut().zip(expected.get("labels").into_iter().flat_map(|labels| labels.split(' ')))
        {
            system.label = Some(label.to_owned());
        }
        systems[0].subvolume = expected.get("btrfs").cloned();
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let mut case = Self { name, expected, systems };
        case.add_kernels();
        case
    }

    /// Creates the kernel and initrd files that a boot menu names but that are missing, in the menu's own file system.
    fn add_kernels(&mut self) {
        for index in 0..self.systems.len() {
            let folder = self.systems[index].files.keys().find(|path| path.ends_with("linux.conf")).cloned();
            let folder = folder.and_then(|path| path.rsplit_once('/').map(|(folder, _)| folder.to_owned()));
            let texts: Vec<String> = self.systems[index]
                .files
                .values()
                .map(|file| String::from_utf8_lossy(file).into_owned())
                .collect();
            for line in texts.iter().flat_map(|text| text.split(['\n', ';', '{'])) {
                let mut words = line.split_whitespace();
                let command = words.next().unwrap_or_default().to_ascii_lowercase();
                let paths: Vec<&str> = match command.as_str() {
                    "linux" | "linux16" | "kernel" => words.take(1).collect(),
                    "initrd" | "initrd16" => words.filter(|word| !word.starts_with('$')).collect(),
                    _ => continue,
                };
                for path in paths.into_iter().filter(|path| !path.contains("..")) {
                    let path = match &folder {
                        Some(folder) if !path.starts_with('/') => format!("{folder}/{path}"),
                        _ => path.to_owned(),
                    };
                    if !self.systems.iter().any(|system| system.files.contains_key(&path)) {
                        self.systems[index].files.insert(path.clone(), format!("{path}\n").into_bytes());
                    }
                }
            }
        }
    }

    fn expected(&self, word: &str) -> &str {
        self.expected.get(word).map_or("", String::as_str)
    }

    fn content(&self, path: &str) -> &[u8] {
        self.systems.iter().find_map(|system| system.files.get(path)).expect("the expected file is there")
    }
}

/// Returns the variables of an environment block, joined by `|`.
fn environment(block: &[u8]) -> String {
    let text = String::from_utf8_lossy(block);
    assert_eq!(text.len(), 1024);
    let text = text.strip_prefix(GRUB_BLOCK).expect("an environment block");
    text.trim_end_matches('#').lines().collect::<Vec<_>>().join(" | ")
}

/// Describes how a boot choice differs from the case's expectation, or returns `None` if it matches.
fn difference(case: &Case, choice: Result<Option<Choice>, bootdisk::DiskBootError>) -> Option<String> {
    let Choice { kernel, initrds, arguments, writes, .. } = match choice {
        Ok(Some(choice)) => choice,
        other => return Some(format!("{}: {other:?}", case.name)),
    };
    let path = |place: &FileLocation| place.path.clone();
    let found = [
        ("kernel", path(&kernel)),
        ("initrds", initrds.iter().map(path).collect::<Vec<_>>().join(" ")),
        ("arguments", arguments),
        ("environment", writes.first().map(|(_, block)| environment(block)).unwrap_or_default()),
    ];
    let wrong = found.iter().filter(|(word, found)| case.expected(word) != found);
    let wrong: Vec<_> = wrong
        .map(|(word, found)| format!("\n  {word}: {found}\n  expected: {}", case.expected(word)))
        .collect();
    (!wrong.is_empty()).then(|| format!("{} ({}):{}", case.name, case.expected("rule"), wrong.concat()))
}

#[test]
fn menus_boot_what_their_boot_loaders_would() {
    let wrong = Case::all().into_iter().filter_map(|case| {
        let systems: Vec<&dyn FileSystem> = case.systems.iter().map(|system| system as _).collect();
        difference(&case, bootdisk::choose(&systems, ""))
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{} cases:\n{}", wrong.len(), wrong.join("\n"));
}

/// A writable in-memory disk.
struct Image(Mutex<Vec<u8>>);

impl Disk for Image {
    fn bytes(&self) -> u64 {
        self.0.lock().unwrap().len() as u64
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        let at = usize::try_from(offset).unwrap();
        let bytes = self.0.lock().unwrap()[at..at + len].to_vec();
        done(Ok(bytes.into()));
    }
}

impl Image {
    /// Builds a partitioned disk with real ext4 file systems, created by mke2fs.
    fn of(systems: &[Memory]) -> Arc<Self> {
        let mut disk = vec![0; MIB];
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        for (index, system) in systems.iter().enumerate() {
            let entry = 446 + index * 16;
            disk[entry + 4] = 0x83;
            let start = u32::try_from(disk.len() / 512).unwrap();
            disk[entry + 8..entry + 12].copy_from_slice(&start.to_le_bytes());
            disk[entry + 12..entry + 16]
                .copy_from_slice(&u32::try_from(SYSTEM_BYTES / 512).unwrap().to_le_bytes());
            disk.extend(Self::ext4(system));
        }
        Arc::new(Self(Mutex::new(disk)))
    }

    fn ext4(system: &Memory) -> Vec<u8> {
        let (folder, image) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        for (path, content) in &system.files {
            let path = folder.path().join(&path[1..]);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            // The test disk uses MBR, so rewrite the menu's GPT device names.
            let is_menu = path.ends_with("grub.cfg");
            let menu = || String::from_utf8_lossy(content).replace("hd0,gpt", "hd0,msdos").into_bytes();
            std::fs::write(path, if is_menu { menu() } else { content.to_vec() }).unwrap();
        }
        image.as_file().set_len(SYSTEM_BYTES as u64).unwrap();
        let mut command = skip::command("mke2fs");
        command.args(["-q", "-F", "-t", "ext4", "-O", "^has_journal", "-U", &uuid(system.number)]);
        command.args(["-L", system.label.as_deref().unwrap_or_default(), "-d"]);
        let output = command.arg(folder.path()).arg(image.path()).output();
        let output = output.expect("mke2fs is part of every Debian (e2fsprogs)");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        std::fs::read(image.path()).unwrap()
    }

    fn write(&self, writes: &[bootdisk::DiskWrite]) {
        let mut disk = self.0.lock().unwrap();
        for write in writes {
            let at = usize::try_from(write.offset).unwrap();
            assert!(
                disk[at..].starts_with(GRUB_BLOCK.as_bytes()),
                "{} is no environment block",
                write.offset
            );
            disk[at..at + write.bytes.len()].copy_from_slice(&write.bytes);
        }
    }
}

fn content(file: Option<std::fs::File>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(mut file) = file {
        file.rewind().unwrap();
        file.read_to_end(&mut bytes).unwrap();
    }
    bytes
}

#[test]
fn the_same_menus_boot_from_disks() {
    for case in Case::all().iter().filter(|case| case.systems[0].subvolume.is_none()) {
        let found = bootdisk::find(Image::of(&case.systems), "")
            .unwrap_or_else(|error| panic!("{}: {error}", case.name));
        let expected = case.expected("arguments");
        assert_eq!(
            found.cmdline.trim_start_matches("console=ttyS0 "),
            expected.trim_start_matches("console=ttyS0 ")
        );
        assert_eq!(content(Some(found.kernel)), case.content(case.expected("kernel")), "{}", case.name);
        let mut initrd = Vec::new();
        for path in case.expected("initrds").split_whitespace() {
            initrd.resize(initrd.len().next_multiple_of(4), 0);
            initrd.extend(case.content(path));
        }
        assert_eq!(content(found.initrd), initrd, "{}", case.name);
        let wrote = !case.expected("environment").is_empty();
        assert_eq!(!found.writes.is_empty(), wrote, "{}: {:?}", case.name, found.notes);
    }
}

#[test]
fn an_entry_that_boots_once_boots_once() {
    for name in ["next-entry", "debian-12-once-an-older-kernel"] {
        let case = Case::all().into_iter().find(|case| case.name == name).unwrap();
        let disk = Image::of(&case.systems);
        let first = bootdisk::find(disk.clone(), "").unwrap();
        assert_eq!(first.kernel_path, case.expected("kernel"));
        // Check that the boot-once entry stays selected until the boot loader's writes to its environment block are
        // applied to the disk.
        assert_eq!(bootdisk::find(disk.clone(), "").unwrap().kernel_path, first.kernel_path);
        disk.write(&first.writes);
        let second = bootdisk::find(disk.clone(), "").unwrap();
        assert_ne!(second.kernel_path, first.kernel_path);
        assert_eq!(second.writes, []);
    }
}

#[test]
fn no_menu_harms_who_reads_it() {
    let cases = Case::all();
    let (mut booted, mut refused) = (0, 0);
    for seed in 0..200_u32 {
        for case in &cases {
            let mut systems = case.systems.clone();
            let mut draw =
                blake3::Hasher::new().update(case.name.as_bytes()).update(&seed.to_le_bytes()).finalize_xof();
            let mut next = |end: usize| {
                let mut word = [0; 4];
                draw.fill(&mut word);
                u32::from_le_bytes(word) as usize % end.max(1)
            };
            let system = next(systems.len());
            let files: Vec<String> = systems[system].files.keys().cloned().collect();
            let file = systems[system].files.get_mut(&files[next(files.len())]).unwrap();
            for _ in 0..=next(3) {
                // Mutate the file: delete a range, insert a special character or duplicate a range.
                let (from, to) = (next(file.len()), next(file.len()));
                match next(3) {
                    0 => drop(file.drain(from.min(to)..from.max(to).min(from.min(to) + 40))),
                    1 => file.insert(from, b"{}\"'$\\;\n#=>[! "[next(14)]),
                    _ => {
                        let piece = file[from.min(to)..from.max(to)].to_vec();
                        let at = next(file.len());
                        file.splice(at..at, piece);
                    }
                }
            }
            let systems: Vec<&dyn FileSystem> = systems.iter().map(|system| system as _).collect();
            match bootdisk::choose(&systems, "") {
                Ok(Some(_)) => booted += 1,
                _ => refused += 1,
            }
        }
    }
    assert!(
        booted > 1000 && refused > 100,
        "{booted} booted, {refused} were refused: the test looks at nothing"
    );
}

#[test]
fn menus_without_an_end_are_ended() {
    let long_name = format!("export {}\n{}", "x".repeat(60_000), "submenu a { true; }\n".repeat(600));
    for menu in [
        "while true; do true; done",
        "function f { f; }\nf",
        "source $prefix/grub.cfg",
        "configfile $prefix/grub.cfg",
        "x=x\nwhile true; do x=$x$x; done",
        "for a in 1 2 3 4 5 6 7 8 9; do while true; do continue 2; done; done; while true; do menuentry a { true; }; done",
        "eval 'while true; do eval true; done'",
        "until false; do if [ -f /boot/grub/grub.cfg ]; then true; fi; done",
        "submenu a { configfile $prefix/grub.cfg; }",
        "function f { submenu a { unset chosen; f; }; }\nf",
        long_name.as_str(),
    ] {
        let files = [
            ("/boot/grub/grub.cfg", menu),
            ("/boot/vmlinuz-1", "kernel"),
            ("/etc/fstab", "/dev/vda1 / ext4\n"),
        ];
        let files =
            files.into_iter().map(|(path, text)| (path.to_owned(), text.as_bytes().to_vec())).collect();
        let system = Memory { number: 1, files, ..Memory::default() };
        let error = bootdisk::choose(&[&system], "").unwrap_err();
        assert!(error.to_string().contains("/boot/grub/grub.cfg"), "{menu}: {error}");
    }
}

//! GRUB's `load_env` and `save_env` commands, for variables that persist across boots.
//!
//! GRUB can't write files on btrfs. In that case `grubenv` holds a variable `env_block=512+1`, which points to a second
//! environment block in the unused sectors before the file system's data. `grub-reboot` writes to that second block.

use super::environment::Environment;
use super::options::{Arguments, OptionArity, OptionSpec};
use super::outcome::{Halt, Status};
use super::paths::{FileLocation, or_none, split_device};
use super::shell::Shell;

/// Maximum size of an environment block in bytes. GRUB creates blocks of 1,024 bytes.
const BLOCK_BYTES_MAX: u64 = 64 << 10;

const OPTIONS: [OptionSpec; 2] = [("file", 'f', OptionArity::Value), ("skip-sig", 's', OptionArity::Nothing)];

/// Variable that holds the one-time boot entry, set by `grub-reboot`.
const NEXT_ENTRY: &str = "next_entry";

/// Parses a block list (`FIRST+COUNT`, in sectors) into a byte offset and length. Returns `None` for a path, or if the
/// range is too large for an environment block.
pub fn block_list(text: &str) -> Option<(u64, usize)> {
    const SECTOR: u64 = 512;
    let bytes = |sectors: &str| sectors.parse::<u64>().ok()?.checked_mul(SECTOR);
    let (first, count) = text.split_once('+')?;
    let len = bytes(count).filter(|len| *len <= BLOCK_BYTES_MAX)?;
    Some((bytes(first)?, usize::try_from(len).ok()?))
}

impl Shell<'_> {
    /// Loads the environment block that a command's arguments select, including the menu's earlier changes.
    fn environment(&mut self, arguments: &Arguments) -> Result<Option<(FileLocation, Environment)>, Halt> {
        let named = arguments.value("file").map(str::to_owned);
        let path = named.unwrap_or_else(|| format!("{}/grubenv", self.get("prefix")));
        self.budget.lookup()?;
        let (device, rest) = split_device(&path, self.get("root"));
        let sectors = block_list(rest);
        let place = match sectors {
            Some(_) => {
                self.systems.device(device).map(|system| FileLocation { system, path: rest.to_owned() })
            }
            None => self.place(&path)?,
        };
        let Some(place) = place else { return Ok(None) };
        if let Some(environment) = self.environments.get(&place) {
            return Ok(Some((place, environment.clone())));
        }
        let system = self.systems.get(&place);
        let block = match sectors {
            Some((start, len)) => system.sectors(start, len)?.map(|sectors| sectors.content),
            None => or_none(system.read(&place.path, BLOCK_BYTES_MAX))?,
        };
        Ok(block.and_then(|block| Environment::parse(&block)).map(|environment| (place, environment)))
    }

    /// Implements `load_env`: imports the named variables, or all of them if none is named.
    pub fn load_env(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let Some(arguments) = Arguments::parse(arguments, &OPTIONS) else { return Ok(Status::ERROR) };
        let Some((place, environment)) = self.environment(&arguments)? else { return Ok(Status::ERROR) };
        let is_wanted = |name: &str| {
            arguments.positional.is_empty() || arguments.positional.iter().any(|other| other == name)
        };
        for (name, value) in environment.variables().filter(|(name, _)| is_wanted(name)) {
            self.set(name, value);
        }
        self.environments.insert(place, environment);
        Ok(Status::TRUE)
    }

    pub fn save_env(&mut self, arguments: &[String]) -> Result<Status, Halt> {
        let Some(arguments) = Arguments::parse(arguments, &OPTIONS) else { return Ok(Status::ERROR) };
        let Some((place, mut environment)) = self.environment(&arguments)? else { return Ok(Status::ERROR) };
        for name in &arguments.positional {
            let value = self.has(name).then(|| self.get(name));
            if !environment.set(name, value) {
                return Ok(Status::ERROR);
            }
        }
        self.environments.insert(place, environment);
        Ok(Status::TRUE)
    }

    /// Clears `next_entry` in all environment blocks. If the menu doesn't clear it, the one-time entry would boot
    /// forever.
    pub fn clear_next_entry(&mut self) {
        for environment in self.environments.values_mut() {
            if environment.get(NEXT_ENTRY).is_some_and(|next| !next.is_empty()) {
                environment.set(NEXT_ENTRY, Some(""));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{FILES, Image, Root, gpt};
    use crate::{DiskWrite, find};

    /// Byte offset of the GRUB environment block in the image: sector 512 of the first partition.
    const PLACE: usize = (1 << 20) + 512 * 512;

    const MENU: &str = "load_env\n\
        if [ \"${env_block}\" ]; then set env_block=\"(${root})${env_block}\"; load_env -f \"${env_block}\"; fi\n\
        if [ \"${next_entry}\" ]; then set default=\"${next_entry}\"; set next_entry=; save_env -f \"${env_block}\" next_entry; fi\n\
        menuentry new { linux /vmlinuz-2 root=/dev/vda2; }\nmenuentry old { linux /vmlinuz-1 root=/dev/vda2; }\n";

    fn block(variables: &str, len: usize) -> String {
        format!("{:#<len$}", format!("# GRUB Environment Block\n{variables}\n"))
    }

    #[test]
    fn a_one_time_entry_in_raw_sectors_of_btrfs_boots_once() {
        let boot = Root::new()
            .file("vmlinuz-1", "old")
            .file("vmlinuz-2", "new")
            .file("grub2/grub.cfg", MENU)
            .file("grub2/grubenv", &block("env_block=512+1", 1024));
        let system = boot.make(16, &["mkfs.btrfs", "-q", "-M", "--rootdir", FILES]);
        let mut disk = gpt(&[([0x42; 16], std::fs::read(system.path()).unwrap())]);
        let mut boot_with = |sector: &[u8]| {
            disk[PLACE..PLACE + 512].copy_from_slice(sector);
            let found = find(Image::new(disk.clone()), "").unwrap();
            (found.kernel_path, found.writes)
        };
        let bytes = block("next_entry=", 512).into_bytes();
        let cleared = DiskWrite { disk: 0, offset: PLACE as u64, bytes: bytes.clone() };
        assert_eq!(
            boot_with(block("next_entry=old", 512).as_bytes()),
            ("/vmlinuz-1".to_owned(), vec![cleared])
        );
        assert_eq!(boot_with(&bytes), ("/vmlinuz-2".to_owned(), Vec::new()));
        assert_eq!(
            boot_with(&[7; 512]),
            ("/vmlinuz-2".to_owned(), Vec::new()),
            "other data is never overwritten"
        );
    }

    #[test]
    fn sectors_that_no_environment_block_can_be_are_refused() {
        assert_eq!(super::block_list("512+2"), Some((256 << 10, 1024)));
        for text in ["/grubenv", "/a+1", "512+", "0+129", "18446744073709551615+1", "1+1,4+1"] {
            assert_eq!(super::block_list(text), None, "{text}");
        }
    }
}

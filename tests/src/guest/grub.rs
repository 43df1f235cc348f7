//! A bootable CD with GRUB, for tests of the screen and the keyboard.

use crate::output;
use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Turns the screen blue, then reads lines from the keyboard and repeats them on the screen and the serial console.
const CONFIG: &str = r#"set color_normal=white/blue
clear
serial
terminfo serial dumb
terminal_output --append serial
echo "Type a line."
while true; do read line; echo "You typed <$line>"; done
"#;

/// Writes the CD, which boots with BIOS, into `dir` and returns its path.
///
/// # Errors
/// Fails if `grub-mkrescue` is missing or fails.
pub fn write_cd(dir: &Path) -> Result<PathBuf> {
    let (root, iso) = (dir.join("grub-cd"), dir.join("grub.iso"));
    fs::create_dir_all(root.join("boot/grub"))?;
    fs::write(root.join("boot/grub/grub.cfg"), CONFIG)?;
    skip::check_tools("xorriso /usr/lib/grub/i386-pc/grub-bios-setup")?;
    let mut command = Command::new("grub-mkrescue");
    command
        .args(["--directory=/usr/lib/grub/i386-pc", "--fonts=", "--locales=", "--themes=", "-o"])
        .arg(&iso)
        .arg(root);
    let made = output::run(&mut command, Duration::from_secs(60)).and_then(output::Output::ok);
    made.context("create a CD, which needs the packages grub-pc-bin and xorriso")?;
    Ok(iso)
}

//! Builds the shell commands that convert an unsupported file into an importable disk image. The commands are safe to
//! paste: file names are shell-quoted and no existing file is overwritten.

use crate::{
    compression::CompressionFormat,
    detect::{Conversion, Foreign},
};
use std::path::{Path, PathBuf};

/// Maximum number of disks to name in the suggested command for unpacking an archive. With more disks, the command
/// extracts the whole archive.
const DISKS_NAMED_MAX: usize = 4;

/// Returns the commands or instructions that make a file in an unsupported format importable.
pub fn for_foreign_format(foreign: &Foreign, path: &Path) -> String {
    match foreign.conversion {
        Conversion::Convert => convert_command(None, path),
        Conversion::ConvertAs(driver) => convert_command(Some(driver), path),
        Conversion::Decompress(command) => decompressed(command, path, &stem(path)),
        Conversion::Unpack(command) => {
            let mut commands = format!("{command} {}", quoted(path));
            if (1..=DISKS_NAMED_MAX).contains(&foreign.disks.len()) {
                for disk in &foreign.disks {
                    commands += &format!(" {}", quoted(Path::new(disk)));
                }
                let is_read = |disk: &Path| {
                    disk.extension().is_some_and(|it| it == "qcow2" || it == "raw" || it == "img")
                };
                for disk in foreign.disks.iter().map(Path::new).filter(|disk| !is_read(disk)) {
                    commands += &format!(" && {}", convert_command(None, disk));
                }
            }
            commands
        }
        Conversion::Instructions(words) => words.to_owned(),
    }
}

/// Returns the `qemu-img` command that converts an image to a standalone qcow2 file.
pub fn convert_command(driver: Option<&str>, path: &Path) -> String {
    let driver = driver.map(|driver| format!("-f {driver} ")).unwrap_or_default();
    format!(
        "qemu-img convert {driver}-O qcow2 {} {}",
        quoted(path),
        quoted(&unused_path(path.with_extension("qcow2")))
    )
}

/// Returns the `qemu-img` command that writes a decrypted copy of an encrypted image.
pub fn decrypt_command(path: &Path) -> String {
    // QEMU options are comma-separated; a literal comma is escaped by doubling it.
    let name = path.to_string_lossy().replace(',', ",,");
    let source = format!("driver=qcow2,encrypt.key-secret=key,file.filename={name}");
    let to = quoted(&unused_path(path.with_extension("qcow2")));
    let key = "secret,id=key,file=PASSPHRASE_FILE";
    format!("qemu-img convert --object {key} --image-opts {} -O qcow2 {to}", quoted_text(&source))
}

/// Returns the commands that decompress a file and, if necessary, convert its content.
pub fn unpack_commands(packing: CompressionFormat, path: &Path, inside: Option<&Foreign>) -> String {
    // A compressed tar archive needs no separate decompression step, because tar does that itself.
    if let Some(archive) = inside.filter(
        |inside| matches!(inside.conversion, Conversion::Unpack(command) if command.starts_with("tar")),
    ) {
        return for_foreign_format(archive, path);
    }
    let to = stem(path);
    let command = decompressed(packing.command(), path, &to);
    match inside {
        Some(Foreign { conversion: Conversion::Instructions(words), .. }) => (*words).to_owned(),
        Some(inside) => format!("{command} && {}", for_foreign_format(inside, &to)),
        None => command,
    }
}

fn decompressed(command: &str, path: &Path, to: &Path) -> String {
    format!("{command} {} > {}", quoted(path), quoted(to))
}

/// Returns an unused name for the decompressed file: `disk.img` for `disk.img.gz`.
fn stem(path: &Path) -> PathBuf {
    unused_path(path.with_extension(""))
}

/// Returns `path` if no such file exists, otherwise the first unused name with a numeric suffix.
fn unused_path(path: PathBuf) -> PathBuf {
    let stem = path.file_stem().unwrap_or_default().to_owned();
    let ending = path.extension().map(ToOwned::to_owned);
    let numbered = (1..).map(|number| {
        let mut name = stem.clone();
        name.push(format!("-{number}"));
        if let Some(ending) = &ending {
            name.push(".");
            name.push(ending);
        }
        path.with_file_name(name)
    });
    let mut names = std::iter::once(path.clone()).chain(numbered);
    names.find(|name| name.symlink_metadata().is_err()).unwrap_or(path)
}

/// Quotes a path for the shell, so that it can't be mistaken for an option or a QEMU protocol prefix.
pub fn quoted(path: &Path) -> String {
    let name = path.to_string_lossy();
    let begin = name.split('/').next().unwrap_or_default();
    let is_taken_for_more = begin.starts_with('-') || begin.contains(':');
    quoted_text(&if is_taken_for_more { format!("./{name}") } else { name.into_owned() })
}

fn quoted_text(text: &str) -> String {
    // Quoting fails only for a NUL byte, which a path can't contain.
    shlex::try_quote(text).map_or_else(|_| text.to_owned(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_can_be_pasted_and_write_over_nothing() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("my disk.vmdk");
        let folder = root.path().display();
        assert_eq!(
            convert_command(None, &path),
            format!("qemu-img convert -O qcow2 '{folder}/my disk.vmdk' '{folder}/my disk.qcow2'")
        );
        std::fs::write(root.path().join("my disk.qcow2"), "precious").unwrap();
        assert!(convert_command(None, &path).ends_with("my disk-1.qcow2'"));
        assert_eq!(
            convert_command(Some("vpc"), Path::new("a.vhd")),
            "qemu-img convert -f vpc -O qcow2 a.vhd a.qcow2"
        );
        assert_eq!(quoted(Path::new("-a:b.img")), "./-a:b.img");
        assert_eq!(quoted(Path::new("$(x).img")), "'$(x).img'");
    }

    #[test]
    fn what_is_in_a_file_in_a_file_is_reached_step_by_step() {
        let vmdk = Foreign::from(("a VMware disk (vmdk)", Conversion::Convert));
        assert_eq!(
            unpack_commands(CompressionFormat::Gzip, Path::new("a.vmdk.gz"), Some(&vmdk)),
            "gzip -dc a.vmdk.gz > a.vmdk && qemu-img convert -O qcow2 a.vmdk a.qcow2"
        );
        assert_eq!(
            unpack_commands(CompressionFormat::Xz, Path::new("a.img.gz.xz"), None),
            "xz -dc a.img.gz.xz > a.img.gz"
        );
        let mut ova = Foreign::from(("an appliance (ova)", Conversion::Unpack("tar -xkf")));
        assert_eq!(
            unpack_commands(CompressionFormat::Gzip, Path::new("a.tar.gz"), Some(&ova)),
            "tar -xkf a.tar.gz"
        );
        ova.disks = vec!["d 1.vmdk".to_owned(), "e.img".to_owned()];
        assert_eq!(
            for_foreign_format(&ova, Path::new("a.ova")),
            "tar -xkf a.ova 'd 1.vmdk' e.img && qemu-img convert -O qcow2 'd 1.vmdk' 'd 1.qcow2'"
        );
    }
}

//! Collects a firmware image from the distribution's packages.
//!
//! OVMF is found through QEMU's firmware descriptors (`docs/interop/firmware.json` in QEMU's sources). SeaBIOS and the
//! option ROMs are found by name.

use crate::firmware::{FirmwareFile, FirmwareImage};
use bytes::Bytes;
use serde::Deserialize;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
};
use types::pc::NicModel;

/// Directories of SeaBIOS and the option ROMs on Debian, Ubuntu and Fedora.
const ROM_DIRECTORIES: [&str; 6] = [
    "usr/share/qemu",
    "usr/share/seabios",
    "usr/share/seavgabios",
    "usr/lib/ipxe/qemu",
    "usr/share/ipxe/qemu",
    "usr/share/qemu-kvm",
];

/// Directories of firmware descriptors. A file in the second replaces the file of the same name in the first.
const DESCRIPTOR_DIRECTORIES: [&str; 2] = ["usr/share/qemu/firmware", "etc/qemu/firmware"];

/// Maximum size of one file. The largest OVMF build has 4 MiB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Offset and value of the signature in the header of a UEFI firmware volume.
const VOLUME_SIGNATURE: (usize, &[u8]) = (0x28, b"_FVH");

/// Reasons why a firmware image can't be collected.
#[derive(Debug, thiserror::Error)]
pub enum CollectError {
    #[error("the firmware file {} is missing: install the package {}", .0.name(), .0.package())]
    Missing(FirmwareFile),
    #[error("{} can't be read ({source}): reinstall the package {}", path.display(), file.package())]
    Unreadable { file: FirmwareFile, path: PathBuf, source: io::Error },
    #[error("the file is not a UEFI variable store: give a raw file such as OVMF_VARS_4M.ms.fd")]
    NoVariableStore,
    #[error(
        "the variable store has {given_bytes} bytes, but this build of OVMF needs one of {needed_bytes}: \
         make it from the same package's OVMF_VARS file"
    )]
    VariableStoreSize { given_bytes: usize, needed_bytes: usize },
}

/// A descriptor of firmware with separate code and variables. Other descriptors fail to parse.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Descriptor {
    interface_types: Vec<String>,
    mapping: Mapping,
    targets: Vec<Target>,
    features: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Mapping {
    executable: FlashFile,
    nvram_template: FlashFile,
}

#[derive(Deserialize)]
struct FlashFile {
    filename: String,
    format: String,
}

#[derive(Deserialize)]
struct Target {
    architecture: String,
    machines: Vec<String>,
}

impl FlashFile {
    fn below(&self, root: &Path) -> PathBuf {
        root.join(self.filename.trim_start_matches('/'))
    }
}

impl Descriptor {
    /// Returns the image's file that this descriptor's executable can be.
    fn provides(&self) -> Option<FirmwareFile> {
        let is_q35 = |target: &Target| {
            target.architecture == "x86_64" && target.machines.iter().any(|name| name.starts_with("pc-q35-"))
        };
        let is_usable = self.interface_types.iter().any(|name| name == "uefi")
            && self.targets.iter().any(is_q35)
            && self.mapping.executable.format == "raw"
            && self.mapping.nvram_template.format == "raw";
        let has = |feature: &str| self.features.iter().any(|name| name == feature);
        match (is_usable, has("requires-smm"), has("secure-boot") && has("enrolled-keys")) {
            (true, false, false) => Some(FirmwareFile::UefiCode),
            (true, true, true) => Some(FirmwareFile::SecureBootCode),
            _ => None,
        }
    }
}

/// Collects the firmware files of the system at `root`. OVMF is left out if it is not installed; see [`warnings`].
///
/// # Errors
/// SeaBIOS or an option ROM is missing, or a file can't be read.
pub fn collect_firmware(root: &Path) -> Result<FirmwareImage, CollectError> {
    let mut paths = Vec::new();
    let models = NicModel::NAMES.iter().filter_map(|name| name.parse().ok());
    for file in
        [FirmwareFile::Bios, FirmwareFile::VgaBios].into_iter().chain(models.map(FirmwareFile::NicRom))
    {
        let mut candidates = ROM_DIRECTORIES.iter().map(|directory| root.join(directory).join(file.name()));
        paths.push((file, candidates.find(|path| path.is_file()).ok_or(CollectError::Missing(file))?));
    }
    let descriptors = descriptors(root);
    for (code, variables) in [
        (FirmwareFile::UefiCode, FirmwareFile::UefiVariables),
        (FirmwareFile::SecureBootCode, FirmwareFile::SecureBootVariables),
    ] {
        let builds = descriptors.iter().filter(|it| it.provides() == Some(code)).map(|it| &it.mapping);
        // Prefer the 4 MiB build: updates of the revocation list fill the smaller variable store.
        let store_bytes =
            |build: &Mapping| fs::metadata(build.nvram_template.below(root)).map_or(0, |it| it.len());
        if let Some(build) = builds.min_by_key(|build| Reverse(store_bytes(build))) {
            paths.extend([
                (code, build.executable.below(root)),
                (variables, build.nvram_template.below(root)),
            ]);
        }
    }
    let mut image = FirmwareImage::default();
    for (file, path) in paths {
        image.insert(file, read(&path).map_err(|source| CollectError::Unreadable { file, path, source })?);
    }
    Ok(image)
}

/// Returns the system's descriptors in order of priority.
fn descriptors(root: &Path) -> Vec<Descriptor> {
    let entries = DESCRIPTOR_DIRECTORIES.iter().flat_map(|directory| fs::read_dir(root.join(directory)));
    let paths: BTreeMap<_, _> = entries.flatten().flatten().map(|it| (it.file_name(), it.path())).collect();
    let paths = paths.values().filter(|path| path.extension().is_some_and(|it| it == "json"));
    paths.filter_map(|path| serde_json::from_slice(&read(path).ok()?).ok()).collect()
}

fn read(path: &Path) -> io::Result<Bytes> {
    let length = fs::metadata(path)?.len();
    if !(1..=FILE_BYTES_MAX).contains(&length) {
        return Err(io::Error::other(format!("it has {length} bytes")));
    }
    let mut content = Vec::new();
    fs::File::open(path)?.take(length).read_to_end(&mut content)?;
    Ok(content.into())
}

/// Replaces the variable store with which Secure Boot VMs begin.
///
/// # Errors
/// The image has no OVMF with Secure Boot, or `store` is not a variable store for that build.
pub fn replace_variables(image: &mut FirmwareImage, store: Bytes) -> Result<(), CollectError> {
    let file = FirmwareFile::SecureBootVariables;
    let needed_bytes =
        image.get(file).map_err(|_| CollectError::Missing(FirmwareFile::SecureBootCode))?.len();
    let (offset, signature) = VOLUME_SIGNATURE;
    if !store.get(offset..).is_some_and(|rest| rest.starts_with(signature)) {
        return Err(CollectError::NoVariableStore);
    }
    if store.len() != needed_bytes {
        return Err(CollectError::VariableStoreSize { given_bytes: store.len(), needed_bytes });
    }
    image.insert(file, store);
    Ok(())
}

/// Returns a sentence for each kind of guest that the image can't boot.
#[must_use]
pub fn warnings(image: &FirmwareImage) -> Vec<String> {
    let lacks = |feature: &str| {
        format!(
            "the image has no {feature}: install the package ovmf, and run `poolctl firmware import` again"
        )
    };
    let uefi = image.get(FirmwareFile::UefiCode).is_err().then(|| lacks("UEFI firmware"));
    // Certificates are stored as DER, in which their names are plain text.
    let names = |store: &[u8], name: &str| store.windows(name.len()).any(|part| part == name.as_bytes());
    let secure_boot = match image.get(FirmwareFile::SecureBootVariables) {
        Err(_) => Some(lacks("firmware with Secure Boot")),
        Ok(store) if names(store, "Windows UEFI CA 2023") => None,
        Ok(store) if names(store, "Microsoft Windows Production PCA 2011") => Some(
            "the Secure Boot store has only Microsoft's keys of 2011, and rejects boot loaders that are signed \
             with those of 2023: import a newer store with `poolctl firmware import --vars FILE`"
                .to_owned(),
        ),
        Ok(_) => Some("the Secure Boot store has none of Microsoft's keys for Windows".to_owned()),
    };
    uefi.into_iter().chain(secure_boot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn put(root: &Path, path: &str, content: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Installs a build of OVMF whose code is its name.
    fn put_build(root: &Path, name: &str, format: &str, store: &str) {
        put(root, &format!("ovmf/{name}.code"), name);
        put(root, &format!("ovmf/{name}.vars"), store);
        let file = |part: &str| json!({"filename": format!("/ovmf/{name}.{part}"), "format": format});
        let descriptor = json!({
            "interface-types": ["uefi"],
            "mapping": {"device": "flash", "executable": file("code"), "nvram-template": file("vars")},
            "targets": [{"architecture": "x86_64", "machines": ["pc-q35-*"]}],
            "features": [],
        });
        put(root, &format!("usr/share/qemu/firmware/{name}.json"), &descriptor.to_string());
    }

    #[test]
    fn the_largest_raw_build_is_chosen_and_a_missing_file_names_its_package() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let error = || collect_firmware(root).unwrap_err().to_string();
        assert!(error().ends_with("install the package seabios"));
        put(root, "usr/share/seabios/bios-256k.bin", "bios");
        put(root, "usr/share/seavgabios/vgabios-stdvga.bin", "vga");
        for model in NicModel::NAMES {
            put(root, &format!("usr/share/ipxe/qemu/efi-{model}.rom"), model);
        }
        assert!(warnings(&collect_firmware(root).unwrap())[0].contains("no UEFI firmware"));
        put_build(root, "30-qcow2", "qcow2", "44444");
        put_build(root, "40-small", "raw", "22");
        put_build(root, "50-large", "raw", "4444");
        let code = || collect_firmware(root).unwrap().get(FirmwareFile::UefiCode).unwrap().clone();
        assert_eq!(code(), "50-large");
        put(root, "etc/qemu/firmware/50-large.json", "");
        assert_eq!(code(), "40-small", "an empty file hides a descriptor");
        put(root, "ovmf/40-small.code", "");
        assert!(error().ends_with("(it has 0 bytes): reinstall the package ovmf"));
    }

    #[test]
    fn a_variable_store_must_fit_and_its_keys_are_judged() {
        skip::require_tools(skip::tools::Q35);
        let mut image = collect_firmware(Path::new("/")).unwrap();
        let empty = image.get(FirmwareFile::UefiVariables).unwrap().clone();
        let error = replace_variables(&mut image, "text".into()).unwrap_err();
        assert!(matches!(error, CollectError::NoVariableStore));
        let error = replace_variables(&mut image, empty.slice(..4096)).unwrap_err();
        assert!(matches!(error, CollectError::VariableStoreSize { given_bytes: 4096, .. }));
        let mut with_key = |name: &str| {
            let mut store = empty.to_vec();
            store[4096..][..name.len()].copy_from_slice(name.as_bytes());
            replace_variables(&mut image, store.into()).unwrap();
            warnings(&image).concat()
        };
        assert!(with_key("").contains("none of Microsoft's keys"));
        assert!(with_key("Microsoft Windows Production PCA 2011").contains("only Microsoft's keys of 2011"));
        assert_eq!(with_key("Windows UEFI CA 2023"), "");
    }
}

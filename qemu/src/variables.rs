//! Edits the boot entries and certificates in OVMF's variable store.
//!
//! ```text
//!  firmware volume header │ store header │ variable: 60-byte header, UTF-16 name, data │ … │ 0xff: free
//! ```
//! The format is EDK II's store of authenticated variables (`MdeModulePkg/Include/Guid/VariableFormat.h`). A guest can
//! write anything into its store, so no content causes a panic.

use std::ops::Range;

const VOLUME_LENGTH_AT: usize = 0x20;
const VOLUME_HEADER_LENGTH_AT: usize = 0x30;
const STORE_HEADER_BYTES: usize = 28;
const STORE_SIZE_AT: usize = 16;
/// First bytes of the GUID of a store with authenticated variables.
const AUTHENTICATED_STORE: [u8; 4] = [0x78, 0x2c, 0xf3, 0xaa];
const HEADER_BYTES: usize = 60;
const START: [u8; 2] = [0xaa, 0x55];
const STATE_AT: usize = 2;
const NAME_SIZE_AT: usize = 36;
const DATA_SIZE_AT: usize = 40;
const VENDOR_AT: usize = 44;
const ADDED: u8 = 0x3f;
const DELETED: u8 = 0x3c;
/// The state of a variable whose replacement was being written.
const IN_TRANSITION: u8 = 0x3e;
/// Attributes of a boot entry: non-volatile, and accessible at boot and at runtime.
const ATTRIBUTES: u32 = 7;
/// `EFI_GLOBAL_VARIABLE`.
const GLOBAL: [u8; 16] = uuid::uuid!("8be4df61-93ca-11d2-aa0d-00e098032b8c").to_bytes_le();
/// Number of the boot entry for an imported disk, above those in the distributions' templates.
const LOADER_ENTRY: u16 = 0x100;

/// `EFI_IMAGE_SECURITY_DATABASE_GUID`.
const SECURITY_DATABASE: [u8; 16] = uuid::uuid!("d719b2cb-3d3a-4596-a3bc-dad00e67656f").to_bytes_le();

/// Offsets in an `EFI_SIGNATURE_LIST` of its size, and of the first signature's data behind its owner.
const LIST_SIZE_AT: usize = 16;
const SIGNATURE_AT: usize = 44;

/// A variable that is not deleted.
struct Variable {
    offset: usize,
    header: Vec<u8>,
    name: Vec<u8>,
    data: Vec<u8>,
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect()
}

/// Returns the global variables and the free space.
fn parse(store: &[u8]) -> Option<(Vec<Variable>, Range<usize>)> {
    let (mut variables, free) = parse_all(store)?;
    variables.retain(|it| it.header[STATE_AT] == ADDED && it.header[VENDOR_AT..] == GLOBAL);
    Some((variables, free))
}

fn size_at(store: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*store.get(at..)?.first_chunk()?) as usize)
}

/// Returns the part of a store that its headers declare for variables.
fn variable_space(store: &[u8]) -> Option<Range<usize>> {
    let start = size_at(store, VOLUME_HEADER_LENGTH_AT)? & 0xffff;
    store.get(start..)?.strip_prefix(&AUTHENTICATED_STORE)?;
    Some(start + STORE_HEADER_BYTES..start + size_at(store, start + STORE_SIZE_AT)?)
}

/// Returns the variables of all vendors and the free space.
fn parse_all(store: &[u8]) -> Option<(Vec<Variable>, Range<usize>)> {
    let space = variable_space(store)?;
    let store = store.get(..space.end)?;
    let (mut variables, mut offset) = (Vec::new(), space.start);
    while let Some(header) = store.get(offset..offset + HEADER_BYTES).filter(|it| it.starts_with(&START)) {
        let (name, rest) =
            store[offset + HEADER_BYTES..].split_at_checked(size_at(store, offset + NAME_SIZE_AT)?)?;
        let data = rest.get(..size_at(store, offset + DATA_SIZE_AT)?)?;
        if [ADDED, IN_TRANSITION].contains(&header[STATE_AT]) {
            variables.push(Variable {
                offset,
                header: header.to_vec(),
                name: name.to_vec(),
                data: data.to_vec(),
            });
        }
        offset = (offset + HEADER_BYTES + name.len() + data.len()).next_multiple_of(4);
    }
    Some((variables, offset..store.len()))
}

/// Returns the variable store at the start of `bytes`, and whether it has the platform key that enables Secure Boot.
pub(crate) fn recognise(bytes: &[u8]) -> Option<(&[u8], bool)> {
    let length = u64::from_le_bytes(*bytes.get(VOLUME_LENGTH_AT..)?.first_chunk()?);
    let store = bytes.get(..usize::try_from(length).ok()?)?;
    Some((store, parse(store)?.0.iter().any(|variable| variable.name == utf16("PK"))))
}

fn set(store: &mut [u8], name: &[u8], data: &[u8]) -> Option<()> {
    let (variables, free) = parse(store)?;
    let mut record = [&START[..], &[ADDED, 0], &ATTRIBUTES.to_le_bytes()].concat();
    record.resize(NAME_SIZE_AT, 0);
    record.extend(u32::try_from(name.len()).ok()?.to_le_bytes());
    record.extend(u32::try_from(data.len()).ok()?.to_le_bytes());
    record.extend([&GLOBAL, name, data].concat());
    store.get_mut(free)?.get_mut(..record.len())?.copy_from_slice(&record);
    for old in variables.iter().filter(|old| old.name == name) {
        store[old.offset + STATE_AT] = DELETED;
    }
    Some(())
}

/// Makes the file `path`, on whichever partition has it, the first boot entry. Returns `None` if the store is invalid
/// or full.
#[must_use]
pub fn add_loader(store: &mut [u8], path: &str) -> Option<()> {
    // The entry is an EFI_LOAD_OPTION with a short-form device path (UEFI 2.10, 3.1.2 and 3.1.3).
    const ACTIVE: u32 = 1;
    const FILE_PATH: &[u8] = &[4, 4];
    const END_OF_PATH: &[u8] = &[0x7f, 0xff, 4, 0];
    let file = utf16(&format!("\\{}", path.replace('/', "\\").trim_start_matches('\\')));
    let path = [FILE_PATH, &u16::try_from(4 + file.len()).ok()?.to_le_bytes(), &file, END_OF_PATH].concat();
    let length = u16::try_from(path.len()).ok()?.to_le_bytes();
    let option = [&ACTIVE.to_le_bytes()[..], &length, &utf16("Imported system"), &path].concat();
    set(store, &utf16(&format!("Boot{LOADER_ENTRY:04X}")), &option)?;
    set(store, &utf16("BootOrder"), &LOADER_ENTRY.to_le_bytes())
}

/// Copies the boot entries and their order. Returns `None` if a store is invalid or full.
#[must_use]
pub fn copy_boot_entries(from: &[u8], to: &mut [u8]) -> Option<()> {
    let (variables, _) = parse(from)?;
    let mut entries = variables.iter().filter(|variable| variable.name.starts_with(b"B\0o\0o\0t\0"));
    entries.try_for_each(|entry| set(to, &entry.name, &entry.data))
}

/// Returns a store whose `KEK` and `db` also have the certificates of `template`, or `None` if it is invalid or full. A
/// guest that has deleted one of these variables does not get it back.
#[must_use]
pub fn with_certificates(store: &[u8], template: &[u8]) -> Option<Vec<u8>> {
    let ((mut variables, _), (offered, _)) = (parse_all(store)?, parse_all(template)?);
    let (mut store, mut has_changed) = (store.to_vec(), false);
    for (name, vendor) in [("KEK", GLOBAL), ("db", SECURITY_DATABASE)] {
        let is_it = |it: &Variable| it.name == utf16(name) && it.header[VENDOR_AT..] == vendor;
        let Some(new) = offered.iter().rfind(|it| is_it(it)) else { continue };
        for own in variables.iter_mut().filter(|it| is_it(it)) {
            has_changed |= append_missing(&mut own.data, &new.data)?;
        }
    }
    if has_changed {
        // Rewriting all variables reclaims the space of deleted ones, which OVMF does only when the store is full.
        replace_all(&mut store, variables)?;
    }
    Some(store)
}

/// Returns a store of the size of `template` with exactly the variables of `store`, or `None` if one is invalid or they
/// don't fit.
#[must_use]
pub fn resized(store: &[u8], template: &[u8]) -> Option<Vec<u8>> {
    let mut resized = template.to_vec();
    replace_all(&mut resized, parse_all(store)?.0)?;
    Some(resized)
}

/// Makes these the only variables of a store.
fn replace_all(store: &mut [u8], variables: Vec<Variable>) -> Option<()> {
    let mut records = Vec::new();
    for Variable { mut header, name, data, .. } in variables {
        header[DATA_SIZE_AT..VENDOR_AT].copy_from_slice(&u32::try_from(data.len()).ok()?.to_le_bytes());
        records.extend([header, name, data].concat());
        records.resize(records.len().next_multiple_of(4), 0xff);
    }
    let space = variable_space(store)?;
    let space = store.get_mut(space)?;
    space.fill(0xff);
    space.get_mut(..records.len())?.copy_from_slice(&records);
    Some(())
}

/// Appends the signature lists that the database `own` lacks, ignoring the owner GUID. Returns whether it has changed.
fn append_missing(own: &mut Vec<u8>, mut lists: &[u8]) -> Option<bool> {
    let before = own.len();
    while !lists.is_empty() {
        let size = u32::from_le_bytes(*lists.get(LIST_SIZE_AT..)?.first_chunk()?);
        let list = lists.split_off(..size as usize)?;
        let signature = list.get(SIGNATURE_AT..).filter(|it| !it.is_empty())?;
        if !own.windows(signature.len()).any(|part| part == signature) {
            own.extend(list);
        }
    }
    Some(own.len() > before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firmware::FirmwareFile;
    use crate::nvram::{Nvram, SLOT_BYTES};

    fn template(file: FirmwareFile) -> Vec<u8> {
        skip::require_tools(skip::tools::Q35);
        crate::host::collect_firmware("/".as_ref()).unwrap().get(file).unwrap().to_vec()
    }

    fn values(store: &[u8], name: &str) -> Vec<Vec<u8>> {
        parse(store).unwrap().0.into_iter().filter(|it| it.name == utf16(name)).map(|it| it.data).collect()
    }

    #[test]
    fn boot_entries_join_the_secure_boot_keys() {
        let (mut old, mut new) =
            (template(FirmwareFile::UefiVariables), template(FirmwareFile::SecureBootVariables));
        add_loader(&mut old, "EFI/debian/shimx64.efi").unwrap();
        copy_boot_entries(&old, &mut new).unwrap();
        assert_eq!(values(&new, "BootOrder"), [[0, 1]]);
        let path = utf16("\\EFI\\debian\\shimx64.efi");
        assert!(values(&new, "Boot0100")[0].windows(path.len()).any(|part| part == path));
        assert_eq!(values(&new, "PK").len(), 1);
    }

    #[test]
    fn certificates_are_added_once_to_a_store_full_of_deleted_variables() {
        let mut old = template(FirmwareFile::SecureBootVariables);
        let (kek, mut newer) = (values(&old, "KEK").concat(), old.clone());
        let list = [&[7; LIST_SIZE_AT][..], &999_u32.to_le_bytes(), &[7; 979]].concat();
        set(&mut newer, &utf16("KEK"), &[&list[..], &kek].concat()).unwrap();
        while add_loader(&mut old, "a.efi").is_some() {}
        let updated = with_certificates(&old, &newer).unwrap();
        assert_eq!(values(&updated, "KEK"), [[kek, list].concat()]);
        assert!(["PK", "Boot0100"].iter().all(|name| values(&updated, name) == values(&old, name)));
        assert!(with_certificates(&updated, &newer).unwrap() == updated);
        for at in 0..400 {
            let mut damaged = updated.clone();
            damaged[at] ^= 0xff;
            assert!(with_certificates(&damaged, &newer).is_none_or(|store| parse(&store).is_some()));
        }
    }

    #[test]
    fn a_store_of_the_small_firmware_keeps_its_own_keys_in_a_large_one() {
        let mut small = template(FirmwareFile::UefiVariables)[..128 << 10].to_vec();
        let size_at = variable_space(&small).unwrap().start - STORE_HEADER_BYTES + STORE_SIZE_AT;
        small[size_at..size_at + 4].copy_from_slice(&0xdfb8_u32.to_le_bytes());
        set(&mut small, &utf16("PK"), b"the owner's key").unwrap();
        let large = resized(&small, &template(FirmwareFile::SecureBootVariables)).unwrap();
        assert_eq!(values(&large, "PK"), [b"the owner's key"]);
        assert_eq!(parse_all(&large).unwrap().0.len(), 1);

        let mut full = large;
        set(&mut full, &utf16("db"), &vec![7; 64 << 10]).unwrap();
        assert_eq!(resized(&full, &small), None);
    }

    #[test]
    fn a_store_from_another_hypervisor_is_the_first_record() {
        for (file, has_keys) in
            [(FirmwareFile::UefiVariables, false), (FirmwareFile::SecureBootVariables, true)]
        {
            let mut volume = template(file);
            volume.resize(2 * SLOT_BYTES, 0);
            let imported = Nvram::newest(&volume).unwrap();
            assert!(imported.variables == template(file) && imported.secure_boot == has_keys);
            let next = Nvram { sequence: imported.sequence + 1, ..imported };
            volume[next.offset() as usize..][..next.encode().len()].copy_from_slice(&next.encode());
            assert!(Nvram::newest(&volume).unwrap() == next);
        }
    }

    #[test]
    fn a_damaged_store_never_damages_the_new_one() {
        let empty = template(FirmwareFile::UefiVariables);
        let mut old = empty.clone();
        add_loader(&mut old, "a.efi").unwrap();
        for at in 0..400 {
            let (mut damaged, mut new) = (old.clone(), empty.clone());
            damaged[at] = 0xff;
            let _ = copy_boot_entries(&damaged, &mut new);
            assert!(parse(&new).is_some());
            assert!(recognise(&damaged).is_none_or(|(store, _)| parse(store).is_some()));
            assert_eq!(copy_boot_entries(&old[..at], &mut new), None);
        }
    }
}

//! Catalogue entries: operating systems by name, with the URLs at which their distributors publish them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::CpuLevel;
use url::Url;

/// The built-in catalogue of downloadable images, in TOML.
const SHIPPED: &str = include_str!("../catalogue.toml");

/// Value of `signature` for a checksum list that contains its own signature.
const INLINE: &str = "inline";

/// Number of hexadecimal digits in a key fingerprint.
const FINGERPRINT_DIGITS: usize = 40;

/// An invalid catalogue file.
#[derive(Debug, thiserror::Error)]
pub enum CatalogueError {
    /// The file is not valid TOML or has unknown keys.
    #[error("the catalogue can't be read: {0}")]
    Syntax(#[from] toml::de::Error),
    /// A catalogue entry has an invalid URL or inconsistent signature settings.
    #[error("the catalogue's entry {name}: {problem}")]
    Entry { name: String, problem: String },
    /// A mirror's URL is invalid.
    #[error("the catalogue's mirror {mirror}: {problem}")]
    Mirror { mirror: String, problem: String },
}

/// The operating systems that can be downloaded, by name.
#[derive(Debug, Clone, Default)]
pub struct Catalogue {
    systems: BTreeMap<String, System>,
    /// Required CPU level by operating system name. It is not a field of [`System`], because download processes of
    /// other releases must still be able to decode that type.
    cpu_levels: BTreeMap<String, Option<CpuLevel>>,
    /// Mirrors: maps a URL prefix to its replacement.
    mirrors: BTreeMap<String, String>,
    /// Warnings to show to users of an operating system's image, keyed by the system's name.
    notes: BTreeMap<String, Option<String>>,
}

/// An operating system whose image can be downloaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// The name by which users select the system.
    pub name: String,
    /// Human-readable name of the operating system.
    pub title: String,
    /// Name of the login account that cloud-init creates in guests of this operating system.
    pub user: Option<String>,
    /// URL from which the operating system's disk image is downloaded.
    pub image: Url,
    /// URL of the distributor's checksum file for the image.
    pub checksums: Url,
    /// Signature settings of the checksum list, if it is signed.
    pub signature: Option<Signature>,
}

/// The signature and signing key of a checksum list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// URL of the checksum list's detached signature, or `None` if the list is signed inline.
    pub detached: Option<Url>,
    /// URL of the public key that verifies the checksum list.
    pub key: Url,
    /// Required fingerprint of the key: 40 upper-case hexadecimal digits.
    pub fingerprint: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    mirrors: BTreeMap<String, String>,
    #[serde(default)]
    systems: BTreeMap<String, Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    title: Option<String>,
    user: Option<String>,
    cpu_level: Option<CpuLevel>,
    image: String,
    checksums: String,
    signature: Option<String>,
    key: Option<Key>,
    note: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    from: String,
    fingerprint: String,
}

impl Catalogue {
    /// Returns the built-in catalogue.
    #[must_use]
    pub fn shipped() -> Self {
        let mut shipped = Self::default();
        shipped.add(SHIPPED).expect("a test reads it");
        shipped
    }

    /// Adds the entries and mirrors of a catalogue file, replacing those of the same name.
    ///
    /// # Errors
    /// Fails if the file is invalid; the catalogue is then unchanged.
    pub fn add(&mut self, text: &str) -> Result<(), CatalogueError> {
        let file: File = toml::from_str(text.trim_start_matches('\u{feff}'))?;
        for (from, to) in &file.mirrors {
            for address in [from, to] {
                check(address).map_err(|problem| CatalogueError::Mirror { mirror: from.clone(), problem })?;
            }
        }
        let (mut systems, mut notes) = (Vec::new(), Vec::new());
        let levels = file.systems.iter().map(|(name, entry)| (name.clone(), entry.cpu_level));
        let levels: Vec<_> = levels.collect();
        for (name, entry) in file.systems {
            notes.push((name.clone(), entry.note.clone()));
            let system = System::new(&name, entry);
            let system = system.map_err(|problem| CatalogueError::Entry { name: name.clone(), problem })?;
            systems.push((name, system));
        }
        self.systems.extend(systems);
        self.notes.extend(notes);
        self.cpu_levels.extend(levels);
        self.mirrors.extend(file.mirrors);
        Ok(())
    }

    /// Returns all systems, sorted by name.
    pub fn systems(&self) -> impl Iterator<Item = &System> {
        self.systems.values()
    }

    /// Returns the x86-64 microarchitecture level that the named operating system needs, if its catalogue entry states
    /// one.
    #[must_use]
    pub fn cpu_level(&self, name: &str) -> Option<CpuLevel> {
        self.cpu_levels.get(name).copied().flatten()
    }

    /// Looks up a system by its exact name and applies the mirrors to its URLs.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<System> {
        let system = self.systems.get(name)?;
        let signature = system.signature.as_ref().map(|signature| Signature {
            detached: signature.detached.as_ref().map(|url| self.mirrored(url)),
            key: self.mirrored(&signature.key),
            fingerprint: signature.fingerprint.clone(),
        });
        Some(System {
            image: self.mirrored(&system.image),
            checksums: self.mirrored(&system.checksums),
            signature,
            ..system.clone()
        })
    }

    /// Returns the warning to show to users of the named operating system in the catalogue, if it has one.
    #[must_use]
    pub fn note(&self, name: &str) -> Option<&str> {
        self.notes.get(name)?.as_deref()
    }

    /// Rewrites a URL to the mirror with the longest matching prefix.
    fn mirrored(&self, url: &Url) -> Url {
        let text = url.as_str();
        let fitting = self.mirrors.iter().filter(|(from, _)| text.starts_with(from.as_str()));
        let Some((from, to)) = fitting.max_by_key(|(from, _)| from.len()) else { return url.clone() };
        Url::parse(&format!("{to}{}", &text[from.len()..])).unwrap_or_else(|_| url.clone())
    }
}

/// Parses a download URL, which must use http or https and contain no credentials.
pub(crate) fn check(address: &str) -> Result<Url, String> {
    let url = Url::parse(address).map_err(|error| format!("{address} is not a valid URL: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") || url.host().is_none() {
        return Err(format!("{address} begins with neither https:// nor http://"));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(format!(
            "{} contains a password, which would appear in logs",
            url.host_str().unwrap_or_default()
        ));
    }
    Ok(url)
}

impl System {
    fn new(name: &str, entry: Entry) -> Result<Self, String> {
        let image = check(&entry.image)?;
        let beside = |address: &str| -> Result<Url, String> {
            let url =
                image.join(address).map_err(|error| format!("{address} is not a valid URL: {error}"))?;
            check(url.as_str())
        };
        let signature = match (entry.signature, entry.key) {
            (None, None) => None,
            (Some(signature), Some(key)) => {
                let detached = (signature != INLINE).then(|| beside(&signature)).transpose()?;
                let fingerprint: String = key.fingerprint.split_whitespace().collect();
                let is_one = |text: &str| {
                    text.len() == FINGERPRINT_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
                };
                if !is_one(&fingerprint) {
                    return Err(format!("a fingerprint has {FINGERPRINT_DIGITS} hexadecimal digits"));
                }
                Some(Signature { detached, key: check(&key.from)?, fingerprint: fingerprint.to_uppercase() })
            }
            (Some(_), None) => return Err("a signature needs the key of its signer".to_owned()),
            (None, Some(_)) => return Err("a key is of no use without a signature".to_owned()),
        };
        Ok(Self {
            name: name.to_owned(),
            title: entry.title.unwrap_or_else(|| name.to_owned()),
            user: entry.user,
            checksums: beside(&entry.checksums)?,
            image,
            signature,
        })
    }

    /// Serializes the entry for storage. Later releases must be able to read the result.
    ///
    /// # Panics
    /// Never panics in practice, since an entry is plain data.
    #[must_use]
    pub fn to_text(&self) -> String {
        toml::to_string(self).expect("an entry can be written")
    }

    /// Parses the output of [`to_text`](Self::to_text).
    ///
    /// # Errors
    /// Fails if the text is malformed or contains an invalid URL.
    pub fn of_text(text: &str) -> Result<Self, CatalogueError> {
        let system: Self = toml::from_str(text)?;
        let key = system.signature.iter().map(|signature| &signature.key);
        for url in [&system.image, &system.checksums].into_iter().chain(key) {
            let name = system.name.clone();
            check(url.as_str()).map_err(|problem| CatalogueError::Entry { name, problem })?;
        }
        Ok(system)
    }

    /// Returns the file name in the image's URL.
    #[must_use]
    pub fn file(&self) -> String {
        let last = self.image.path_segments().and_then(|mut parts| parts.next_back());
        last.unwrap_or_default().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_catalogue_is_whole() {
        let shipped = Catalogue::shipped();
        assert!(shipped.systems().count() >= 10);
        for system in shipped.systems() {
            assert!(system.user.is_some() && system.title != system.name, "{system:?}");
            let addresses = [&system.image, &system.checksums];
            assert!(addresses.iter().all(|url| url.scheme() == "https"), "{system:?}");
            assert!(!system.file().is_empty());
        }
    }

    #[test]
    fn a_note_belongs_to_its_entry() {
        let mut catalogue = Catalogue::shipped();
        assert!(catalogue.note("arch").unwrap().contains("systemd.mask=systemd-time-wait-sync.service"));
        assert!(catalogue.note("opensuse-15.6").unwrap().contains("opensuse-16.0"));
        assert!(catalogue.find("opensuse-16.0").is_some() && catalogue.note("opensuse-16.0").is_none());
        catalogue.add("[systems.arch]\nimage = \"https://a.example/d.raw\"\nchecksums = \"S\"\n").unwrap();
        assert_eq!(catalogue.note("arch"), None);
    }

    #[test]
    fn an_entry_states_the_cpu_level_that_its_system_needs() {
        let mut catalogue = Catalogue::shipped();
        assert_eq!(catalogue.cpu_level("almalinux-10"), Some(CpuLevel::V3));
        assert_eq!(catalogue.cpu_level("debian-12"), None);
        let own = "[systems.almalinux-10]\nimage = \"https://a.example/v2.raw\"\nchecksums = \"S\"\n";
        let error = catalogue.add(&format!("{own}cpu_level = \"v9\"")).unwrap_err().to_string();
        assert!(error.contains("x86-64-v3"), "{error}");
        catalogue.add(own).unwrap();
        assert_eq!(catalogue.cpu_level("almalinux-10"), None);
    }

    #[test]
    fn an_entry_that_was_kept_is_read_as_it_was() {
        for system in Catalogue::shipped().systems() {
            assert_eq!(&System::of_text(&system.to_text()).unwrap(), system);
        }
        let system = Catalogue::shipped().find("debian-12").unwrap();
        let spoilt = system.to_text().replacen("https://", "file://", 1);
        assert!(System::of_text(&spoilt).is_err(), "{spoilt}");
    }

    #[test]
    fn an_own_file_replaces_entries_and_names_mirrors() {
        let mut catalogue = Catalogue::shipped();
        let own = "\u{feff}[mirrors]\r\n\"https://cloud.debian.org/images/\" = \"http://mirror.lan/deb/\"\r\n\
                   [systems.debian-12]\nimage = \"https://cloud.debian.org/images/own/disk.raw\"\nchecksums = \"SUMS\"\n";
        catalogue.add(own).unwrap();
        let own = catalogue.find("debian-12").unwrap();
        assert_eq!(own.image.as_str(), "http://mirror.lan/deb/own/disk.raw");
        assert_eq!(own.checksums.as_str(), "http://mirror.lan/deb/own/SUMS");
        assert!(
            catalogue
                .find("debian-13")
                .unwrap()
                .image
                .as_str()
                .starts_with("http://mirror.lan/deb/cloud/trixie/")
        );
        assert!(catalogue.find("rocky-9").unwrap().image.as_str().starts_with("https://dl.rockylinux.org/"));
        assert_eq!(catalogue.find("debian"), None, "names are whole");
    }

    #[test]
    fn what_is_wrong_with_an_entry_is_said() {
        let entry = |more: &str| {
            format!("[systems.x]\nimage = \"https://a.example/d.raw\"\nchecksums = \"S\"\n{more}")
        };
        let wrong = [
            (entry("signature = \"S.gpg\""), "x: a signature needs the key"),
            (
                entry("key = { from = \"https://a.example/k\", fingerprint = \"00\" }"),
                "x: a key is of no use",
            ),
            (
                entry(
                    "signature = \"inline\"\nkey = { from = \"https://a.example/k\", fingerprint = \"1234\" }",
                ),
                "40 hexadecimal digits",
            ),
            (entry("sums = 1"), "unknown field `sums`"),
            (entry("").replace("https://a.example", "file://"), "neither https:// nor http://"),
            (entry("").replace("a.example", "me:secret@a.example"), "contains a password"),
            ("[mirrors]\n\"cloud\" = \"http://m/\"".to_owned(), "mirror cloud"),
        ];
        for (text, cause) in wrong {
            let mut catalogue = Catalogue::default();
            let error = catalogue.add(&text).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
            assert_eq!(catalogue.systems().count(), 0);
        }
    }
}

//! Validates cloud-init user data against the formats that cloud-init recognises (its `handlers/__init__.py` and
//! `user_data.py`).
//!
//! cloud-init ignores unrecognised user data and only logs a line inside the guest, so such data is rejected here
//! before the VM is created.

use crate::text;
use crate::yaml::{self, YamlError};
use flate2::read::MultiGzDecoder;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::io::Read as _;

/// Maximum size of user data, which must fit into one Raft log entry.
pub const USER_DATA_BYTES_MAX: usize = types::limits::pool::SEED_TEXT_BYTES_MAX as usize;

/// Lowercase prefixes of the first line that identify cloud-init's user data formats. Unlike in cloud-init, which tries
/// the longest prefix first, the matching order does not matter here.
const BEGINNINGS: [&str; 5] = ["#!", "#cloud-boothook", "#include", "#part-handler", JINJA];

const CLOUD_CONFIG: &str = "#cloud-config";
/// User data formats whose prefix starts with `#cloud-config`: a multi-part archive, and a JSON patch.
const ARCHIVE: &str = "#cloud-config-archive";
const PATCH: &str = "#cloud-config-jsonp";

const JINJA: &str = "## template: jinja";

const GZIP: [u8; 2] = [0x1f, 0x8b];

/// Maximum decompressed size of user data. gzip can expand data within the size limit a thousandfold.
const UNPACKED_BYTES_MAX: usize = 4 << 20;

/// User data counts as a MIME multipart message if `MIME` appears within its first `MIME_WITHIN` bytes.
const MIME: &str = "mime-version:";
const MIME_WITHIN: usize = 4096;

/// Error for user data that is too large or that cloud-init would ignore.
#[derive(Debug, thiserror::Error)]
pub enum UserDataError {
    /// The user data is empty.
    #[error("the user data is empty: leave it out, or begin it with `{CLOUD_CONFIG}`")]
    Empty,
    /// The user data exceeds [`USER_DATA_BYTES_MAX`].
    #[error(
        "the user data takes {bytes} bytes, but the limit is {USER_DATA_BYTES_MAX}: compress it with gzip, or load the rest \
         with `#include`"
    )]
    TooLarge { bytes: usize },
    /// The compressed user data expands beyond the size limit.
    #[error(
        "the user data holds more than {} MiB when it is unpacked: load the rest with `#include`",
        UNPACKED_BYTES_MAX >> 20
    )]
    Unpacked,
    /// The user data is neither text nor gzip.
    #[error(
        "the user data is neither UTF-8 text nor gzip data, the only formats that cloud-init reads: save it as UTF-8"
    )]
    Binary,
    /// The gzip data is truncated or corrupted.
    #[error("the user data is a damaged gzip file: compress it again")]
    Damaged,
    /// The user data's first line matches no format that cloud-init knows.
    #[error(
        "the user data begins with `{beginning}`, which cloud-init does not recognize: its first line must be \
         `{CLOUD_CONFIG}` for settings, or `#!/bin/sh` for a script"
    )]
    Unknown { beginning: String },
    /// The cloud-config is not valid YAML of the expected form.
    #[error("the user data can't be read: {0}")]
    Settings(#[from] YamlError),
    /// A script has white space before `#!`, which Linux requires in the first two bytes. Windows line endings are
    /// harmless, because cloud-init converts them in scripts.
    #[error("the script has blank lines or spaces before `#!`, so Linux can't run it: remove them")]
    BlankBeforeScript,
}

/// Validates user data and returns the bytes for the guest. They are unchanged, except that Windows text encodings are
/// converted to UTF-8, the only encoding that cloud-init reads.
///
/// # Errors
/// Fails if the guest would ignore the user data, or if it is too large.
pub fn user_data(file: &[u8]) -> Result<Vec<u8>, UserDataError> {
    if !file.starts_with(&GZIP) {
        let text = text::decode(file).map_err(|_| UserDataError::Binary)?;
        check_size(text.len())?;
        check_kind(&text)?;
        return Ok(text.into_bytes());
    }
    check_size(file.len())?;
    let unpacked = unpack(file)?;
    let text = text::decode(&unpacked).map_err(|_| UserDataError::Binary)?;
    check_kind(&text)?;
    // cloud-init decompresses gzip but does not convert encodings, so keep the compressed form only for plain UTF-8.
    if text.as_bytes() == unpacked {
        return Ok(file.to_vec());
    }
    check_size(text.len())?;
    Ok(text.into_bytes())
}

/// Returns whether user data is a cloud-config with the key `network`, which cloud-init reads only from the network
/// configuration.
#[must_use]
pub fn has_network_section(data: &[u8]) -> bool {
    let data = if data.starts_with(&GZIP) { unpack(data).unwrap_or_default() } else { data.to_vec() };
    let text = String::from_utf8_lossy(&data);
    let is_config =
        text.trim_start().lines().next().is_some_and(|it| it.trim().eq_ignore_ascii_case(CLOUD_CONFIG));
    is_config
        && yaml::check_limits(&text).is_ok()
        && serde_norway::from_str::<BTreeMap<String, IgnoredAny>>(&text)
            .is_ok_and(|keys| keys.contains_key("network"))
}

fn unpack(file: &[u8]) -> Result<Vec<u8>, UserDataError> {
    let mut unpacked = Vec::new();
    let limit = UNPACKED_BYTES_MAX as u64 + 1;
    MultiGzDecoder::new(file).take(limit).read_to_end(&mut unpacked).map_err(|_| UserDataError::Damaged)?;
    if unpacked.len() > UNPACKED_BYTES_MAX { Err(UserDataError::Unpacked) } else { Ok(unpacked) }
}

/// Checks that the user data is in a format that cloud-init recognises and can parse.
fn check_kind(text: &str) -> Result<(), UserDataError> {
    let trimmed = text.trim_start();
    if trimmed.is_empty() {
        return Err(UserDataError::Empty);
    }
    // The prefixes that identify user data formats are all ASCII, so ASCII lowercasing is sufficient.
    let beginning = trimmed.lines().next().unwrap_or_default().to_ascii_lowercase();
    let begins = |kind: &str| beginning.starts_with(kind);
    let head = &text.as_bytes()[..text.len().min(MIME_WITHIN)];
    if String::from_utf8_lossy(head).to_ascii_lowercase().contains(MIME) {
        return Ok(());
    }
    if begins("#!") && !text.starts_with("#!") {
        return Err(UserDataError::BlankBeforeScript);
    }
    if BEGINNINGS.into_iter().any(begins) {
        return Ok(());
    }
    if !begins(CLOUD_CONFIG) {
        return Err(UserDataError::Unknown {
            beginning: text::beginning(trimmed.lines().next().unwrap_or_default()),
        });
    }
    // Check the YAML structure, except for a cloud-config JSON patch, which has its own syntax.
    if begins(ARCHIVE) {
        yaml::check_list(text)?;
    } else if !begins(PATCH) {
        yaml::check_mapping(text)?;
    }
    Ok(())
}

fn check_size(bytes: usize) -> Result<(), UserDataError> {
    if bytes > USER_DATA_BYTES_MAX { Err(UserDataError::TooLarge { bytes }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};
    use std::io::Write as _;

    fn packed(text: &str) -> Vec<u8> {
        let mut packer = GzEncoder::new(Vec::new(), Compression::best());
        packer.write_all(text.as_bytes()).unwrap();
        packer.finish().unwrap()
    }

    #[test]
    fn every_kind_that_cloud_init_knows_passes_unchanged() {
        let kinds: [&[u8]; 15] = [
            b"#cloud-config\npackages: [nginx]\n",
            b"#cloud-config",
            b"#cloud-config\r\nruncmd:\r\n  - [ls]\r\n",
            b"\n#Cloud-Config\nusers: []\nusers: [default]\n",
            b"#!/bin/sh\necho hello\n",
            b"#!/bin/sh\r\necho hello\r\n",
            b"#cloud-boothook\n#!/bin/sh\n",
            b"#include\nhttps://example.com/setup\n",
            b"#include-once https://example.com/setup\n",
            b"#part-handler\ndef list_types():\n",
            b"#cloud-config-archive\n- type: text/cloud-config\n  content: |\n    packages: [nginx]\n",
            b"#cloud-config-jsonp\n[{ \"op\": \"add\" }]",
            b"## template: jinja\n#cloud-config\n{% if v1.region %}\n",
            b"Content-Type: multipart/mixed; boundary=\"==\"\nMIME-Version: 1.0\n\n--==\n",
            &packed("#!/bin/sh\necho hello\n"),
        ];
        for data in kinds {
            let read =
                user_data(data).unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(data)));
            assert_eq!(read, data);
        }
    }

    #[test]
    fn a_network_section_is_found_only_at_the_top_of_a_cloud_config() {
        let text = "#cloud-config\nnetwork:\n  version: 2\n";
        assert!(has_network_section(text.as_bytes()) && has_network_section(&packed(text)));
        for other in ["#cloud-config\nupdates:\n  network: {when: [boot]}\n", "#!/bin/sh\nnetwork: x\n", ""] {
            assert!(!has_network_section(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn text_of_windows_becomes_text_that_cloud_init_reads() {
        let text = "#cloud-config\nhostname: füchse\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        for file in [marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(user_data(&file).unwrap(), text.as_bytes());
        }
        assert_eq!(user_data(&packed(&marked)).unwrap(), text.as_bytes());
    }

    #[test]
    fn what_the_guest_would_ignore_is_refused_with_what_helps() {
        let cases = [
            ("packages: [nginx]\n", "`packages: [nginx]`", "#cloud-config"),
            ("# cloud-config\npackages: []\n", "`# cloud-config`", "#cloud-config"),
            (" \n", "empty", "#cloud-config"),
            ("#cloud-config\npackages:\n\t- nginx\n", "line 3", "correct"),
            ("#cloud-config\n- nginx\n", "name: value", "correct"),
            ("#cloud-config-archive\na: b\n", "list of parts", "correct"),
            ("\n#!/bin/sh\necho hello\n", "before `#!`", "remove"),
        ];
        for (text, what, remedy) in cases {
            for file in [text.as_bytes().to_vec(), packed(text)] {
                let refused = user_data(&file).unwrap_err().to_string();
                assert!(refused.contains(what) && refused.contains(remedy), "{refused}");
            }
        }
        assert!(matches!(user_data(&[0x1f, 0x8b, 8, 0, 0xff, 0xfe]), Err(UserDataError::Damaged)));
        assert!(matches!(user_data(&packed(&" ".repeat(5 << 20))), Err(UserDataError::Unpacked)));
        assert!(matches!(user_data(b"\x7fELF\x02\0\0"), Err(UserDataError::Binary)));
        let large = format!("#!/bin/sh\n{}", "#".repeat(USER_DATA_BYTES_MAX));
        assert!(matches!(user_data(large.as_bytes()), Err(UserDataError::TooLarge { .. })));
        let long_word = user_data(format!("#cloud-config\n{}\n", "a".repeat(60_000)).as_bytes()).unwrap_err();
        assert!(long_word.to_string().len() < 500 && long_word.to_string().contains("line 2"), "{long_word}");
    }

    #[test]
    fn deep_or_huge_yaml_is_refused_before_it_is_parsed() {
        let refusal = |file: &[u8]| user_data(file).unwrap_err().to_string();
        // Closing brackets inside strings must not reduce the measured nesting depth.
        for level in ["[", "{a: ", "[\"]\",", "- "] {
            let text = |levels| format!("#cloud-config\nnetwork:\n  {}", level.repeat(levels));
            for file in [text(10_000).into_bytes(), packed(&text(500_000))] {
                assert!(refusal(&file).contains("more than 64 levels of nesting at line 3"), "{level}");
                assert!(!has_network_section(&file));
            }
        }
        assert!(
            refusal(format!("#cloud-config-archive\n{}", "[".repeat(100)).as_bytes()).contains("nesting")
        );
        assert!(
            refusal(&packed(&format!("#cloud-config\na: [{}]", "1,".repeat(200_000)))).contains("tokens")
        );
        let script = format!("#cloud-config\nruncmd:\n  - |\n    echo {}\n", "[".repeat(1000));
        assert!(user_data(script.as_bytes()).is_ok(), "brackets in a script are no nesting");
    }

    /// A small file whose YAML aliases expand exponentially (billion laughs) must be handled quickly.
    #[test]
    fn a_small_file_that_means_a_large_one_takes_no_time() {
        let mut bomb = "#cloud-config\na0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..40 {
            let items = vec![format!("*a{}", level - 1); 9].join(", ");
            bomb.push_str(&format!("a{level}: &a{level} [{items}]\n"));
        }
        let began = std::time::Instant::now();
        drop(user_data(bomb.as_bytes()));
        assert!(began.elapsed().as_secs() < 5);
    }
}

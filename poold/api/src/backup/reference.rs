//! The syntax of references to sources and backups, such as `vm/web@2026-12-24`.

use backup_protocol::{BackupContent, BackupId};
use jiff::{Timestamp, civil::DateTime};
use poold_core::status::detailed;
use tonic::{Code, Status};

/// Splits a source into the content that it asks for, if any, and a name or path.
pub(super) fn source(text: &str) -> (Option<BackupContent>, &str) {
    let (content, name) = match text.split_once('/') {
        Some(("vm", name)) => (Some(BackupContent::Vm), name),
        Some(("volume", name)) => (Some(BackupContent::Volume), name),
        Some(("template", name)) => (Some(BackupContent::Template), name),
        Some(("pool", "")) => (Some(BackupContent::Pool), "pool"),
        _ => (None, text),
    };
    (content, proto::units::name::without_exact_mark(name))
}

/// Selects backups of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Selector<'a> {
    Latest,
    /// The first digits of an ID.
    Id(&'a str),
    /// The beginning of a time in UTC.
    Time(&'a str),
}

impl<'a> Selector<'a> {
    /// Splits a reference to a backup into its source and its selector.
    pub(super) fn parse(text: &'a str) -> Result<(&'a str, Self), Status> {
        let is_id =
            |id: &str| (8..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        match text.split_once('@').map(|(source, rest)| (source, rest.trim_end_matches('Z'))) {
            Some((source, "latest")) => Ok((source, Self::Latest)),
            Some((source, id)) if is_id(id) => Ok((source, Self::Id(&id[..id.len().min(16)]))),
            Some((source, time)) if time.parse::<DateTime>().is_ok() => Ok((source, Self::Time(time))),
            _ => {
                let remedy = "write NAME@latest, NAME@ID or NAME@2026-12-24; `poolctl backup list NAME` shows the backups";
                Err(detailed(
                    Code::InvalidArgument,
                    "BAD_BACKUP",
                    &format!("backup {text}"),
                    remedy,
                    "this names no backup",
                ))
            }
        }
    }

    pub(super) fn matches(self, id: BackupId, created_ms: u64) -> bool {
        match self {
            Self::Latest => true,
            Self::Id(digits) => id.to_string().starts_with(&digits.to_ascii_lowercase()),
            Self::Time(start) => {
                let created =
                    i64::try_from(created_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
                created.is_some_and(|created| created.to_string().starts_with(&start.replace(' ', "T")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_matches_by_id_or_by_the_beginning_of_the_time() {
        let created_ms = "2026-12-24T02:00:07.5Z".parse::<Timestamp>().unwrap().as_millisecond() as u64;
        let matches = |text: &str| {
            let text = format!("web@{text}");
            Selector::parse(&text).ok().map(|(_, it)| it.matches(BackupId(0x00ab_cdef_0123_4567), created_ms))
        };
        for text in [
            "latest",
            "00ABcdef",
            "00abcdef0123456789ab",
            "2026-12-24",
            "2026-12-24 02:00",
            "2026-12-24T02:00:07Z",
        ] {
            assert_eq!(matches(text), Some(true), "{text}");
        }
        for text in ["abcdef01", "2026-12-23", "2026-12-24T02:01"] {
            assert_eq!(matches(text), Some(false), "{text}");
        }
        for text in ["", "00ab", "2026-12-2", "2026-13-01", "yesterday", "all", "äääääääää"] {
            assert_eq!(matches(text), None, "{text}");
        }
    }
}

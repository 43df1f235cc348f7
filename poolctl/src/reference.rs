//! Value parsers for command-line arguments. The syntax of sizes, rates and durations is defined in [`proto::units`].

use clap::ValueEnum;
use proto::cpu::{CpuProfile, ParseCpuProfileError};
use proto::units::{
    duration, duration::ParseDurationError, name::trimmed, number, number::ParseNumberError, rate,
};
use proto::{ByteCount, MigrationId, TaskId, TokenId, VolumeId, settings::Range};
use std::{convert::Infallible, error::Error, fmt, net::Ipv4Addr, time::Duration};

/// Error for an invalid command-line value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The text is not a duration.
    #[error(transparent)]
    Duration(#[from] ParseDurationError),
    /// A command-line value is below its minimum.
    #[error("`{text}` is too small; it must be at least {least}")]
    TooSmall {
        /// The rejected value, exactly as the user typed it.
        text: String,
        /// The smallest valid value, as text for the error message.
        least: &'static str,
    },
    /// The label argument is neither `KEY=VALUE` nor `KEY-`.
    #[error("`{text}` is not a label; write KEY=VALUE to set a label or KEY- to remove it")]
    Label {
        /// The invalid argument, as the user typed it.
        text: String,
    },
    /// A label has an empty value.
    #[error("`{key}=` has no value; to remove the label write `{key}-`")]
    NoLabelValue {
        /// Key of the label whose value is empty.
        key: String,
    },
    /// The user put several labels into one command-line argument.
    #[error("`{text}` looks like several labels; separate them with spaces: {apart}")]
    SeveralLabels {
        /// The command-line argument, as typed, in which several labels are run together.
        text: String,
        /// Suggested replacement for the argument: its labels, separated by spaces.
        apart: String,
    },
    /// The text is not an IPv4 address.
    #[error("`{text}` is not an IPv4 address; write {}", .meant.as_deref().unwrap_or("one such as 10.7.0.1"))]
    Ipv4 {
        /// The invalid address, as the user typed it.
        text: String,
        /// The address to suggest instead, if the user typed one with a prefix length.
        meant: Option<String>,
    },
    /// The argument does not name a pool setting.
    #[error(
        "`{text}` is not a setting; use name=NAME, replicas-default=N, cpu-overcommit=N, cpu-profile=NAME, \
         scrub-interval=DURATION (or never), scrub-rate=BYTES, resync-rate=BYTES (or unlimited), \
         unclaimed-keep=DURATION (or never), recovery-time=DURATION, \
         balance-interval=DURATION (or never), balance-threshold=PERCENT, disk-balance=on (or off) \
         or nbd-listen=DIR,PORTS (or any)"
    )]
    Setting {
        /// The command-line argument that was not recognized as a pool setting.
        text: String,
    },
    /// The value is invalid for the pool setting.
    #[error("`{value}` is not a valid {name}: {wanted}")]
    SettingValue {
        /// Name of the pool setting.
        name: String,
        /// The invalid value, as the operator wrote it.
        value: String,
        /// Description of the values that the pool setting accepts.
        wanted: &'static str,
    },
    /// A directory argument is not an absolute path.
    #[error("`{text}` is not an absolute path; write one such as /mnt/ssd2")]
    Folder { text: String },
    /// The text is neither an id of the expected kind nor a number.
    #[error("`{text}` is not an id; write {prefix}NUMBER or the number alone")]
    Id {
        /// The invalid ID as the user typed it.
        text: String,
        /// The prefix that the id should have, including the hyphen, such as `task-`.
        prefix: &'static str,
    },
}

/// Parses a duration of at least one millisecond.
///
/// # Errors
/// Fails if the text is not a [`duration`] or is less than a millisecond.
pub fn duration_ms(text: &str) -> Result<Duration, ValueError> {
    at_least(text, Duration::from_millis(1), "1ms")
}

/// Parses a duration of at least one second.
///
/// # Errors
/// Fails if the text is not a [`duration`] or is less than a second.
pub fn duration_s(text: &str) -> Result<Duration, ValueError> {
    at_least(text, Duration::from_secs(1), "1s")
}

fn at_least(text: &str, least: Duration, name: &'static str) -> Result<Duration, ValueError> {
    let duration = duration::parse(text)?;
    if duration < least {
        return Err(ValueError::TooSmall { text: text.to_owned(), least: name });
    }
    Ok(duration)
}

/// Parses the name of a CPU profile.
///
/// # Errors
/// Fails if there is no profile with this name.
pub fn cpu_profile(text: &str) -> Result<CpuProfile, ParseCpuProfileError> {
    text.parse()
}

/// Boxed error of any value parser.
pub type AnyError = Box<dyn Error + Send + Sync>;

/// Parses the name or id of an existing object, trimming white space such as a Windows line ending.
///
/// # Errors
/// Never fails; the pool resolves the name.
pub fn name(text: &str) -> Result<String, Infallible> {
    Ok(trimmed(text).to_owned())
}

/// Parses the name of the login user for new guests.
///
/// # Errors
/// Fails if the name is invalid on Linux, in which case cloud-init would create no user.
pub fn new_guest_user(text: &str) -> Result<String, seed::NameError> {
    let name = trimmed(text);
    seed::check_user_name(name)?;
    Ok(name.to_owned())
}

/// Parses a guest's host name. An empty string selects the VM's name.
///
/// # Errors
/// Fails if the text is not a valid host name, which the guest would not use as given.
pub fn guest_host_name(text: &str) -> Result<String, seed::NameError> {
    let name = trimmed(text);
    if !name.is_empty() {
        seed::check_host_name(name)?;
    }
    Ok(name.to_owned())
}

/// Parses a disk reference: HOST:PATH, HOST or an id. A trailing slash, as added by shell completion, is ignored.
///
/// # Errors
/// Never fails; the pool resolves the reference.
pub fn disk(text: &str) -> Result<String, Infallible> {
    let text = trimmed(text);
    let bare = text.trim_end_matches('/');
    Ok(if bare.ends_with(':') { text } else { bare }.to_owned())
}

/// Parses the absolute path of a directory on a host.
///
/// # Errors
/// Fails if the path is relative, because the host does not know the client's working directory.
pub fn folder(text: &str) -> Result<String, ValueError> {
    let path = trimmed(text);
    if path.starts_with('/') {
        Ok(path.to_owned())
    } else {
        Err(ValueError::Folder { text: text.to_owned() })
    }
}

/// Returns the name of an enum value, which is the same on the command line and in the API.
pub fn word(choice: impl ValueEnum) -> String {
    choice.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Returns a parser for integers from `least` to `most`.
pub fn whole<T>(
    least: T,
    most: T,
) -> impl Fn(&str) -> Result<T, ParseNumberError> + Clone + Send + Sync + 'static
where
    T: Copy + Into<u64> + TryFrom<u64> + Send + Sync + 'static,
{
    move |text| {
        let number = number::parse(text, least.into()..=most.into())?;
        // The fallback is never used: `number` is at most `most`, so it fits into `T`.
        Ok(T::try_from(number).unwrap_or(most))
    }
}

/// Returns a parser for a whole number within a setting's range.
///
/// # Panics
/// Panics if the range does not fit into `T`.
pub fn within<T>(range: Range) -> impl Fn(&str) -> Result<T, ParseNumberError> + Clone + Send + Sync + 'static
where
    T: Copy + Into<u64> + TryFrom<u64, Error: std::fmt::Debug> + Send + Sync + 'static,
{
    let bound = |number| T::try_from(number).expect("the flag's type holds the setting's range");
    whole(bound(range.min), bound(range.max))
}

/// Parses an IPv4 address.
///
/// # Errors
/// Fails if the text is not an address or has a prefix length.
pub fn ipv4(text: &str) -> Result<Ipv4Addr, ValueError> {
    let trimmed = text.trim();
    trimmed.parse().map_err(|_| {
        let alone = trimmed.split_once('/').map(|(address, _)| address);
        let alone = alone.filter(|address| address.parse::<Ipv4Addr>().is_ok());
        let meant = alone.map(|address| format!("the address alone: {address}"));
        ValueError::Ipv4 { text: text.to_owned(), meant }
    })
}

/// Parses a size of at least one byte, such as `512MiB`.
///
/// # Errors
/// Fails if the text is not a size or is zero.
pub fn size(text: &str) -> Result<ByteCount, AnyError> {
    some_bytes(text, text.parse()?)
}

/// Parses a rate of at least one byte per second, such as `100MiB` or `100MiB/s`.
///
/// # Errors
/// Fails if the text is not a rate or is zero.
pub fn some_rate(text: &str) -> Result<ByteCount, AnyError> {
    some_bytes(text, rate::parse(text)?)
}

fn some_bytes(text: &str, count: ByteCount) -> Result<ByteCount, AnyError> {
    if count.0 == 0 {
        return Err(Box::new(ValueError::TooSmall { text: text.to_owned(), least: "1 byte" }));
    }
    Ok(count)
}

/// Whether a new size is absolute or relative.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SizeFrom {
    /// The given size is the new total size, not an increase.
    Zero,
    /// The given size is an increase over the current size.
    Current,
}

/// New size of a volume: absolute (`20GiB`) or relative to the current size (`+10GiB`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewSize(pub u64, pub SizeFrom);

impl fmt::Display for NewSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.1 == SizeFrom::Current { "+" } else { "" };
        write!(f, "{sign}{}", ByteCount(self.0))
    }
}

/// Parses a non-zero size, which is relative if it starts with `+`.
///
/// # Errors
/// Fails if the text is not a size or is zero.
pub fn new_size(text: &str) -> Result<NewSize, AnyError> {
    match text.trim().strip_prefix('+') {
        Some(more) => Ok(NewSize(size(more)?.0, SizeFrom::Current)),
        None => Ok(NewSize(size(text)?.0, SizeFrom::Zero)),
    }
}

/// A change to one host label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Label {
    /// `KEY=VALUE`: sets the label.
    Set(String, String),
    /// `KEY-`: removes the label.
    Remove(String),
}

/// Parses a label change: `KEY=VALUE` or `KEY-`.
///
/// # Errors
/// Fails if the text has neither form.
pub fn label(text: &str) -> Result<Label, ValueError> {
    let label = match text.split_once('=') {
        Some((key, value)) => Label::Set(trimmed(key).to_owned(), trimmed(value).to_owned()),
        None => Label::Remove(trimmed(text).strip_suffix('-').unwrap_or_default().to_owned()),
    };
    match label {
        Label::Set(key, _) | Label::Remove(key) if key.is_empty() => {
            Err(ValueError::Label { text: text.to_owned() })
        }
        Label::Set(key, value) if value.is_empty() => Err(ValueError::NoLabelValue { key }),
        // Reject `x=a,y=b`, which is meant as two labels; `x=a=b` is a single valid label.
        Label::Set(_, value) if value.split_once(',').is_some_and(|(_, rest)| rest.contains('=')) => {
            Err(ValueError::SeveralLabels { text: text.to_owned(), apart: text.replace(',', " ") })
        }
        label => Ok(label),
    }
}

/// Parses a selector. An empty one is refused, because an unset shell variable would otherwise select everything.
pub fn selector(text: &str) -> Result<proto::labels::Selector, AnyError> {
    if text.trim().is_empty() {
        return Err("the selector is empty; name a label, such as env=prod".into());
    }
    Ok(text.parse()?)
}

/// A pool setting, parsed from a `KEY=VALUE` argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setting {
    /// The pool's name: `name=NAME`.
    Name(String),
    /// Default replica count of new volumes: `replicas-default=N`.
    ReplicasDefault(u32),
    /// CPU overcommit ratio: `cpu-overcommit=N`.
    CpuOvercommit(u32),
    /// The pool's default CPU profile: `cpu-profile=NAME`.
    CpuProfile(CpuProfile),
    /// Interval between periodic scrubs: `scrub-interval=DURATION` or `scrub-interval=never`.
    ScrubInterval(Duration),
    /// Read rate of periodic scrubs, in bytes per second: `scrub-rate=BYTES`.
    ScrubRate(ByteCount),
    /// How long lost-found data is kept: `unclaimed-keep=DURATION` or `unclaimed-keep=never`.
    UnclaimedKeep(Duration),
    /// `nbd-listen=DIR,FIRST-LAST`: the socket directory and port range allowed for NBD servers. Validated by the pool,
    /// not here.
    NbdListen(String),
    /// `disk-balance=on` or `disk-balance=off`.
    DiskBalance(bool),
    /// `resync-rate=BYTES`; 0 stands for `unlimited`.
    ResyncRate(ByteCount),
    /// `recovery-time=DURATION`.
    RecoveryTime(Duration),
    /// Interval of automatic balancing: `balance-interval=DURATION` or `balance-interval=never`.
    BalanceInterval(Duration),
    /// `balance-threshold=PERCENT`.
    BalanceThreshold(u32),
}

impl Setting {
    /// Returns the setting's key as written on the command line.
    #[must_use]
    pub fn key(&self) -> &'static str {
        match self {
            Self::Name(_) => "name",
            Self::ReplicasDefault(_) => "replicas-default",
            Self::CpuOvercommit(_) => "cpu-overcommit",
            Self::CpuProfile(_) => "cpu-profile",
            Self::ScrubInterval(_) => "scrub-interval",
            Self::ScrubRate(_) => "scrub-rate",
            Self::UnclaimedKeep(_) => "unclaimed-keep",
            Self::BalanceInterval(_) => "balance-interval",
            Self::BalanceThreshold(_) => "balance-threshold",
            Self::NbdListen(_) => "nbd-listen",
            Self::ResyncRate(_) => "resync-rate",
            Self::RecoveryTime(_) => "recovery-time",
            Self::DiskBalance(_) => "disk-balance",
        }
    }
}

/// Parses a pool setting of the form `KEY=VALUE`.
///
/// # Errors
/// Fails if the key is unknown or the value is invalid for it.
pub fn setting(text: &str) -> Result<Setting, ValueError> {
    let error = || ValueError::Setting { text: text.to_owned() };
    let (key, value) = text.split_once('=').ok_or_else(error)?;
    let (key, value) = (trimmed(key), trimmed(value));
    if value.is_empty() {
        return Err(error());
    }
    let wrong = |wanted| ValueError::SettingValue { name: key.to_owned(), value: value.to_owned(), wanted };
    // Parse a positive number. Zero is rejected because the API would read it as "leave unchanged".
    let number = || {
        value.parse().ok().filter(|number| *number > 0).ok_or_else(|| wrong("write a number of at least 1"))
    };
    match key {
        "name" => Ok(Setting::Name(value.to_owned())),
        "replicas-default" => number().map(Setting::ReplicasDefault),
        "cpu-overcommit" => number().map(Setting::CpuOvercommit),
        "scrub-interval" if value == "never" => Ok(Setting::ScrubInterval(Duration::ZERO)),
        "scrub-interval" => duration_s(value).map(Setting::ScrubInterval),
        "unclaimed-keep" if value == "never" => Ok(Setting::UnclaimedKeep(Duration::ZERO)),
        "unclaimed-keep" => duration_s(value).map(Setting::UnclaimedKeep),
        "balance-interval" if value == "never" => Ok(Setting::BalanceInterval(Duration::ZERO)),
        "balance-interval" => duration_s(value).map(Setting::BalanceInterval),
        "balance-threshold" => value
            .trim_end_matches('%')
            .parse()
            .map(Setting::BalanceThreshold)
            .map_err(|_| wrong("write a percentage, such as 20")),
        "disk-balance" if matches!(value, "on" | "off") => Ok(Setting::DiskBalance(value == "on")),
        "disk-balance" => Err(wrong("choose on or off")),
        "nbd-listen" => Ok(Setting::NbdListen(value.to_owned())),
        "recovery-time" => duration_s(value).map(Setting::RecoveryTime),
        "resync-rate" if value == "unlimited" => Ok(Setting::ResyncRate(ByteCount(0))),
        "resync-rate" => some_rate(value)
            .map(Setting::ResyncRate)
            .map_err(|_| wrong("write bytes per second, such as 200MiB, or unlimited")),
        "scrub-rate" => some_rate(value)
            .map(Setting::ScrubRate)
            .map_err(|_| wrong("write bytes per second, such as 64MiB")),
        "cpu-profile" => value
            .parse()
            .map(Setting::CpuProfile)
            .map_err(|_| wrong("choose host-common, x86-64-v2, x86-64-v2-aes, x86-64-v3 or host")),
        _ => Err(error()),
    }
}

/// Parses a migration id: `mig-21` or `21`.
///
/// # Errors
/// Fails if the text has neither form.
pub fn migration(text: &str) -> Result<MigrationId, ValueError> {
    number(text, "mig-").map(MigrationId)
}

/// Parses a volume id: `vol-80` or `80`.
///
/// # Errors
/// Fails if the text has neither form.
pub fn volume(text: &str) -> Result<VolumeId, ValueError> {
    number(text, "vol-").map(VolumeId)
}

/// Parses a task id: `task-20` or `20`.
///
/// # Errors
/// Fails if the text has neither form.
pub fn task(text: &str) -> Result<TaskId, ValueError> {
    number(text, "task-").map(TaskId)
}

/// Parses a token id: `token-9` or `9`.
///
/// # Errors
/// Fails if the text has neither form.
pub fn token(text: &str) -> Result<TokenId, ValueError> {
    number(text, "token-").map(TokenId)
}

fn number(text: &str, prefix: &'static str) -> Result<u64, ValueError> {
    let digits = trimmed(text);
    let digits = digits.strip_prefix(prefix).unwrap_or(digits);
    let is_number = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let error = || ValueError::Id { text: text.to_owned(), prefix };
    if is_number { digits.parse().map_err(|_| error()) } else { Err(error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_not_enough() {
        assert!(duration_ms("0ms").is_err());
        assert!(duration_s("500ms").is_err());
        assert!(duration_s("1s").is_ok());
        assert!(size("0").is_err());
        assert!(size("ten").is_err());
        assert_eq!(size("10GiB").unwrap(), ByteCount(10 << 30));
        assert!(some_rate("0").is_err() && new_size("+0").is_err());
    }

    #[test]
    fn a_name_that_the_guest_would_not_take_is_refused() {
        assert_eq!(new_guest_user("ann\r"), Ok("ann".to_owned()));
        assert!(new_guest_user("Ann").is_err());
        assert_eq!(guest_host_name("db.example.com").as_deref(), Ok("db.example.com"));
        assert_eq!(guest_host_name("").as_deref(), Ok(""));
        assert!(guest_host_name("web_1").is_err());
    }

    #[test]
    fn a_volume_grows_to_a_size_or_by_one() {
        assert_eq!(new_size("20GiB").unwrap(), NewSize(20 << 30, SizeFrom::Zero));
        assert_eq!(new_size("+10Gi").unwrap(), NewSize(10 << 30, SizeFrom::Current));
        for bad in ["-10GiB", "++1GiB", "+"] {
            assert!(new_size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn numbers_and_addresses_are_refused_with_what_to_write() {
        assert_eq!(whole(1_u8, 255)("200"), Ok(200));
        assert!(whole(1_u8, 255)("256").is_err());
        let told = whole(1_u16, 4094)("4095").unwrap_err().to_string();
        assert_eq!(told, "`4095` is not a whole number from 1 to 4094");
        assert_eq!(ipv4("10.7.0.1\r"), Ok(Ipv4Addr::new(10, 7, 0, 1)));
        let told = ipv4("10.7.0.1/24").unwrap_err().to_string();
        assert_eq!(told, "`10.7.0.1/24` is not an IPv4 address; write the address alone: 10.7.0.1");
        assert!(ipv4("gateway").is_err());
    }

    #[test]
    fn a_setting_that_exists_with_a_wrong_value_is_told_from_one_that_does_not() {
        let told = |text: &str| setting(text).unwrap_err().to_string();
        assert_eq!(
            told("cpu-overcommit=0"),
            "`0` is not a valid cpu-overcommit: write a number of at least 1"
        );
        assert!(told("cpu-profile=z80").contains("x86-64-v3"), "{}", told("cpu-profile=z80"));
        assert!(told("nope=1").contains("`nope=1` is not a setting; use name=NAME"), "{}", told("nope=1"));
        assert_eq!(setting("cpu-overcommit=8"), Ok(Setting::CpuOvercommit(8)));
    }

    #[test]
    fn labels_are_set_or_removed() {
        assert_eq!(label("zone=a"), Ok(Label::Set("zone".into(), "a".into())));
        assert_eq!(label("x=a=b"), Ok(Label::Set("x".into(), "a=b".into())));
        assert_eq!(label("my-zone-"), Ok(Label::Remove("my-zone".into())));
        assert_eq!(label("zone= a\r"), Ok(Label::Set("zone".into(), "a".into())));
        assert_eq!(label("names=a,b"), Ok(Label::Set("names".into(), "a,b".into())));
        for bad in ["", "zone", "-", "=a"] {
            assert!(label(bad).is_err(), "{bad}");
        }
        assert!(label("zone=").unwrap_err().to_string().ends_with("write `zone-`"));
        assert!(label("zone=a,rack=b").unwrap_err().to_string().ends_with(": zone=a rack=b"));
    }

    #[test]
    fn a_disk_is_named_by_host_and_absolute_path() {
        for (text, name) in [("h1:/mnt/ssd2/", "h1:/mnt/ssd2"), ("h1", "h1"), ("disk-45\r", "disk-45")] {
            assert_eq!(disk(text).unwrap(), name);
        }
        assert_eq!(folder("/mnt/ssd2"), Ok("/mnt/ssd2".to_owned()));
        assert!(folder("mnt/ssd2").unwrap_err().to_string().contains("absolute path"));
    }

    #[test]
    fn ids_are_accepted_with_and_without_their_kind() {
        assert_eq!(migration("mig-21"), Ok(MigrationId(21)));
        assert_eq!(migration("21"), Ok(MigrationId(21)));
        assert_eq!(task("task-20"), Ok(TaskId(20)));
        assert_eq!(token("9"), Ok(TokenId(9)));
        for bad in ["", "mig-", "task-21", "+21", "21x", "99999999999999999999999"] {
            assert!(migration(bad).is_err(), "{bad}");
        }
    }
}

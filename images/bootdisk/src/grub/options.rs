//! Option parser for GRUB commands. Accepts `--set=root`, `--set root`, `-s` and `-ns` anywhere among the positional
//! arguments.

/// Whether an option of a GRUB command takes a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionArity {
    Nothing,
    Value,
    /// The option may have a value: it takes the next word, unless that word is itself an option.
    OptionalValue,
}

/// An option's long name, short letter and arity.
pub type OptionSpec = (&'static str, char, OptionArity);

/// Placeholder letter for an option without a short form.
pub const NO_LETTER: char = '\0';

/// Help options that every command accepts. With one of them, the command only prints its usage.
const HELP_OPTIONS: [&str; 4] = ["-h", "--help", "-u", "--usage"];

/// A command's arguments, split into options and positional arguments.
#[derive(Debug, Default)]
pub struct Arguments {
    options: Vec<(&'static str, Option<String>)>,
    pub positional: Vec<String>,
}

impl Arguments {
    /// Parses a GRUB command's arguments. Returns `None` for an unknown option, or an option with a missing or
    /// unexpected value.
    pub fn parse(arguments: &[String], known: &[OptionSpec]) -> Option<Self> {
        Self::parse_with(arguments, known, |_| false)
    }

    /// Like `parse`, but treats unknown options as positional arguments.
    pub fn parse_all(arguments: &[String], known: &[OptionSpec]) -> Option<Self> {
        Self::parse_with(arguments, known, |unknown| !HELP_OPTIONS.contains(&unknown))
    }

    fn parse_with(arguments: &[String], known: &[OptionSpec], is_taken: fn(&str) -> bool) -> Option<Self> {
        let is_option = |text: &str| text.len() > 1 && text.starts_with('-');
        let mut parsed = Self::default();
        let mut rest = arguments.iter().peekable();
        while let Some(argument) = rest.next() {
            if argument == "--" {
                parsed.positional.extend(rest.cloned());
                break;
            }
            if !is_option(argument) {
                parsed.positional.push(argument.clone());
                continue;
            }
            let (name, mut value) = match argument.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (argument.as_str(), None),
            };
            let found = match name.strip_prefix("--") {
                Some(long) => known.iter().find(|known| known.0 == long).copied(),
                None => parsed.parse_cluster(&name[1..], known),
            };
            let Some((long, _, takes)) = found else {
                if !is_taken(argument) {
                    return None;
                }
                parsed.positional.push(argument.clone());
                continue;
            };
            match takes {
                OptionArity::Nothing if value.is_some() => return None,
                OptionArity::Value | OptionArity::OptionalValue if value.is_none() => {
                    value = rest.next_if(|next| !is_option(next)).cloned();
                }
                _ => {}
            }
            if takes == OptionArity::Value && value.is_none() {
                return None;
            }
            parsed.options.push((long, value));
        }
        Some(parsed)
    }

    /// Parses a cluster of short options. Records all but the last, and returns the last because it may take a value.
    fn parse_cluster(&mut self, letters: &str, known: &[OptionSpec]) -> Option<OptionSpec> {
        let of = |letter: char| known.iter().find(|known| known.1 == letter).copied();
        let mut found: Vec<OptionSpec> = letters.chars().map(of).collect::<Option<_>>()?;
        let last = found.pop()?;
        self.options.extend(found.into_iter().map(|(long, ..)| (long, None)));
        Some(last)
    }

    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(option, _)| *option == name)
    }

    /// Returns all values of a repeatable option.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.options
            .iter()
            .filter(move |(option, _)| *option == name)
            .filter_map(|(_, value)| value.as_deref())
    }

    /// Returns the effective value of an option, which is the last one given.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values(name).last()
    }
}

//! Checks the structure of YAML files for cloud-init, without interpreting their settings.

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;
use std::mem::MaybeUninit;
use unsafe_libyaml_norway as unsafe_libyaml;

/// Maximum nesting depth. The scanner's time per token grows with the depth; real files have about ten levels.
const DEPTH_MAX: usize = 64;

/// Maximum number of tokens in a file. The parser keeps all of them in memory, and gzip packs millions into a few KiB.
const TOKENS_MAX: usize = 250_000;

/// Maximum number of `%TAG` directives, each of which the parser compares with all earlier ones.
const DIRECTIVES_MAX: usize = 64;

/// Error for a file that is not YAML or lacks the structure that cloud-init requires.
#[derive(Debug, thiserror::Error)]
#[error("{cause}; correct it there")]
pub struct YamlError {
    cause: String,
}

impl From<serde_norway::Error> for YamlError {
    fn from(error: serde_norway::Error) -> Self {
        Self { cause: shortened(&error.to_string()) }
    }
}

/// Shortens a parser error by cutting out its middle, which may quote a large part of the file. The expectation and
/// position are at the end.
fn shortened(cause: &str) -> String {
    const END_CHARS: usize = 100;
    let chars = cause.chars().count();
    if chars <= 2 * END_CHARS {
        return cause.to_owned();
    }
    let beginning = cause.chars().take(END_CHARS);
    beginning.chain(['…']).chain(cause.chars().skip(chars - END_CHARS)).collect()
}

/// Accepts any YAML mapping. Duplicate keys are allowed, because cloud-init uses the last one.
struct Mapping;

/// Accepts any YAML sequence.
struct List;

impl<'de> Deserialize<'de> for Mapping {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for Mapping {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("settings as `name: value`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        while entries.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(self)
    }
}

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for List {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of parts, each starting with `-`")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(self)
    }
}

/// Calls `visit` with the type and the line of each token, until it fails or the text ends or is invalid.
///
/// This is the scanner that `serde_norway` uses. That crate loads a whole document before it applies its own depth limit.
fn scan(
    text: &str,
    mut visit: impl FnMut(unsafe_libyaml::yaml_token_type_t, u64) -> Result<(), YamlError>,
) -> Result<(), YamlError> {
    let mut parser = MaybeUninit::<unsafe_libyaml::yaml_parser_t>::uninit();
    let mut token = MaybeUninit::<unsafe_libyaml::yaml_token_t>::uninit();
    let (parser, token) = (parser.as_mut_ptr(), token.as_mut_ptr());
    let mut result = Ok(());
    // SAFETY: the parser is initialised first, does not move, and is deleted once; `text` outlives it. A token is read only after a
    // scan that succeeded, which initialises it, and is deleted before the next scan.
    unsafe {
        if !unsafe_libyaml::yaml_parser_initialize(parser).ok {
            return Err(YamlError { cause: "the YAML parser can't be started".to_owned() });
        }
        unsafe_libyaml::yaml_parser_set_encoding(parser, unsafe_libyaml::YAML_UTF8_ENCODING);
        unsafe_libyaml::yaml_parser_set_input_string(parser, text.as_ptr(), text.len() as u64);
        while result.is_ok() && unsafe_libyaml::yaml_parser_scan(parser, token).ok {
            let (kind, line) = ((*token).type_, (*token).start_mark.line + 1);
            unsafe_libyaml::yaml_token_delete(token);
            if matches!(kind, unsafe_libyaml::YAML_STREAM_END_TOKEN | unsafe_libyaml::YAML_NO_TOKEN) {
                break;
            }
            result = visit(kind, line);
        }
        unsafe_libyaml::yaml_parser_delete(parser);
    }
    result
}

/// Checks that `text` is within the limits on nesting, tokens and directives that keep YAML parsing linear in time and
/// bounded in memory. Call it before every use of `serde_norway`.
pub fn check_limits(text: &str) -> Result<(), YamlError> {
    use unsafe_libyaml::yaml_token_type_t::*;
    let (mut depth, mut tokens, mut directives) = (0_usize, 0, 0);
    scan(text, |kind, line| {
        tokens += 1;
        match kind {
            YAML_FLOW_SEQUENCE_START_TOKEN
            | YAML_FLOW_MAPPING_START_TOKEN
            | YAML_BLOCK_SEQUENCE_START_TOKEN
            | YAML_BLOCK_MAPPING_START_TOKEN => depth += 1,
            YAML_FLOW_SEQUENCE_END_TOKEN | YAML_FLOW_MAPPING_END_TOKEN | YAML_BLOCK_END_TOKEN => {
                depth = depth.saturating_sub(1);
            }
            YAML_TAG_DIRECTIVE_TOKEN => directives += 1,
            _ => {}
        }
        let counts = [
            (depth, DEPTH_MAX, "levels of nesting"),
            (tokens, TOKENS_MAX, "YAML tokens"),
            (directives, DIRECTIVES_MAX, "directives"),
        ];
        match counts.into_iter().find(|(count, max, _)| count > max) {
            Some((_, max, what)) => {
                Err(YamlError { cause: format!("it has more than {max} {what} at line {line}") })
            }
            None => Ok(()),
        }
    })
}

/// Checks that a text is a YAML mapping or contains only comments.
pub fn check_mapping(text: &str) -> Result<(), YamlError> {
    check_limits(text)?;
    let (None | Some(Mapping)) = serde_norway::from_str(text)?;
    Ok(())
}

/// Checks that a text is a YAML sequence.
pub fn check_list(text: &str) -> Result<(), YamlError> {
    check_limits(text)?;
    let List = serde_norway::from_str(text)?;
    Ok(())
}

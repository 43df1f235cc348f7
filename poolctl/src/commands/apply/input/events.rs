//! A safe interface to the events of libyaml's parser.
//!
//! `serde_norway` uses the same parser, but hides the lines of values and turns `1.10` into a number.

use std::{ffi::CStr, mem::MaybeUninit};
use unsafe_libyaml_norway as unsafe_yaml;

pub enum Token {
    /// `is_plain` is false for quoted text and block text.
    Scalar {
        text: String,
        is_plain: bool,
    },
    Alias(String),
    ListStart,
    MapStart,
    /// The end of a list, of a mapping or of the text.
    End,
    /// The start of the text, or a boundary of a document.
    Boundary,
}

pub struct Event {
    pub token: Token,
    pub anchor: Option<String>,
    pub tag: Option<String>,
    /// Counted from 0.
    pub line: usize,
}

pub struct SyntaxError {
    pub problem: String,
    /// Counted from 0.
    pub line: usize,
    /// The construct that was being read, and the line of its start.
    pub context: Option<(String, usize)>,
}

pub struct Parser<'a> {
    /// On the heap, because the parser points to itself.
    raw: *mut unsafe_yaml::yaml_parser_t,
    text: &'a str,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str) -> Self {
        let raw = Box::into_raw(Box::<unsafe_yaml::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: the parser is initialised first and never moves, and `text` outlives it.
        unsafe {
            assert!(unsafe_yaml::yaml_parser_initialize(raw).ok, "libyaml aborts if an allocation fails");
            unsafe_yaml::yaml_parser_set_encoding(raw, unsafe_yaml::YAML_UTF8_ENCODING);
            unsafe_yaml::yaml_parser_set_input_string(raw, text.as_ptr(), text.len() as u64);
        }
        Self { raw, text }
    }

    pub fn event(&mut self) -> Result<Event, SyntaxError> {
        let mut raw = MaybeUninit::<unsafe_yaml::yaml_event_t>::uninit();
        // SAFETY: a call that succeeds initialises the event, which is copied before it is deleted.
        unsafe {
            if !unsafe_yaml::yaml_parser_parse(self.raw, raw.as_mut_ptr()).ok {
                return Err(self.error());
            }
            let event = copy_event(raw.assume_init_ref());
            unsafe_yaml::yaml_event_delete(raw.as_mut_ptr());
            Ok(event)
        }
    }

    fn error(&self) -> SyntaxError {
        // SAFETY: the parser is initialised, and its messages are null or static C strings.
        let (parser, problem, context) = unsafe {
            let parser = &*self.raw;
            (parser, copy_text(parser.problem.cast()), copy_text(parser.context.cast()))
        };
        // An invalid character has an offset instead of a line.
        let before = self.text.bytes().take(parser.problem_offset as usize);
        SyntaxError {
            problem: problem.unwrap_or_default(),
            line: before.filter(|byte| *byte == b'\n').count().max(parser.problem_mark.line as usize),
            context: context.map(|context| (context, parser.context_mark.line as usize)),
        }
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: `new` has allocated and initialised the parser, and nothing uses it afterwards.
        unsafe {
            unsafe_yaml::yaml_parser_delete(self.raw);
            drop(Box::from_raw(self.raw.cast::<MaybeUninit<unsafe_yaml::yaml_parser_t>>()));
        }
    }
}

/// # Safety
/// `text` is null or a C string.
unsafe fn copy_text(text: *const u8) -> Option<String> {
    // SAFETY: guaranteed by the caller.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text.cast()) }.to_string_lossy().into_owned())
}

/// # Safety
/// The event comes from the parser and has not been deleted.
unsafe fn copy_event(event: &unsafe_yaml::yaml_event_t) -> Event {
    let (data, null) = (&event.data, std::ptr::null_mut());
    // SAFETY: the event's type selects the member of the union, whose pointers live as long as the event.
    unsafe {
        let (token, anchor, tag) = match event.type_ {
            unsafe_yaml::YAML_SCALAR_EVENT => {
                let bytes = std::slice::from_raw_parts(data.scalar.value, data.scalar.length as usize);
                let text = String::from_utf8_lossy(bytes).into_owned();
                let is_plain = data.scalar.style == unsafe_yaml::YAML_PLAIN_SCALAR_STYLE;
                (Token::Scalar { text, is_plain }, data.scalar.anchor, data.scalar.tag)
            }
            unsafe_yaml::YAML_ALIAS_EVENT => {
                (Token::Alias(copy_text(data.alias.anchor).unwrap_or_default()), null, null)
            }
            unsafe_yaml::YAML_SEQUENCE_START_EVENT => {
                (Token::ListStart, data.sequence_start.anchor, data.sequence_start.tag)
            }
            unsafe_yaml::YAML_MAPPING_START_EVENT => {
                (Token::MapStart, data.mapping_start.anchor, data.mapping_start.tag)
            }
            unsafe_yaml::YAML_STREAM_START_EVENT
            | unsafe_yaml::YAML_DOCUMENT_START_EVENT
            | unsafe_yaml::YAML_DOCUMENT_END_EVENT => (Token::Boundary, null, null),
            _ => (Token::End, null, null),
        };
        Event { token, anchor: copy_text(anchor), tag: copy_text(tag), line: event.start_mark.line as usize }
    }
}

//! Parses YAML and JSON into trees with line numbers, and resolves aliases and merge keys.
//!
//! Scalars stay text. The field decides their type, so `no`, `1.10` and `02:00` need no quotes.

use super::events::{Event, Parser, SyntaxError, Token};
use crate::{commands::apply::place::Place, failure::Failure};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::{collections::BTreeMap, rc::Rc};

/// Maximum nesting depth, including aliases. A printed list has 7 levels.
const DEPTH_MAX: usize = 32;
/// Maximum size of all trees with their aliases expanded, which is enough for about 5,000 printed VMs.
const EXPANDED_BYTES_MAX: usize = 64 << 20;
/// Approximate memory of a node without its text.
const NODE_BYTES: usize = 64;
/// Maximum number of `%TAG` directives, each of which the parser compares with all earlier ones.
const DIRECTIVES_MAX: usize = 64;

pub type Entries = BTreeMap<Rc<str>, Node>;

#[derive(Debug, Clone)]
pub enum Content {
    Scalar { text: Rc<str>, is_plain: bool },
    List(Rc<[Node]>),
    Map(Rc<Entries>),
}

#[derive(Debug, Clone)]
pub struct Node {
    pub content: Content,
    /// The line of the node, or of its key.
    pub line: usize,
    height: usize,
}

impl Node {
    /// Returns a value as if a file had it in one line.
    pub fn from_json(value: &Value, line: usize) -> Self {
        let content = match value {
            Value::Array(items) => {
                Content::List(items.iter().map(|item| Self::from_json(item, line)).collect())
            }
            Value::Object(entries) => Content::Map(Rc::new(
                entries
                    .iter()
                    .map(|(key, value)| (key.as_str().into(), Self::from_json(value, line)))
                    .collect(),
            )),
            Value::String(text) => Content::Scalar { text: text.as_str().into(), is_plain: false },
            other => Content::Scalar { text: other.to_string().into(), is_plain: true },
        };
        Self { content, line, height: 0 }
    }

    /// Returns a copy with the text of each value replaced. A changed value counts as quoted.
    pub fn with_texts(&self, replace: &mut dyn FnMut(&Self, &str) -> String) -> Self {
        let content = match &self.content {
            Content::Scalar { text, is_plain } => {
                let new = replace(self, text);
                Content::Scalar { is_plain: *is_plain && new == **text, text: new.into() }
            }
            Content::List(items) => {
                Content::List(items.iter().map(|item| item.with_texts(replace)).collect())
            }
            Content::Map(entries) => Content::Map(Rc::new(
                entries.iter().map(|(key, value)| (key.clone(), value.with_texts(replace))).collect(),
            )),
        };
        Self { content, ..*self }
    }

    /// Returns the value of a key, unless it is null.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries()?.get(key).filter(|value| !value.is_null())
    }

    /// Returns the value of a key, or else this node.
    pub fn or_self(&self, key: &str) -> &Self {
        self.get(key).unwrap_or(self)
    }

    /// Returns the items under a key, which may be absent.
    pub fn list(&self, key: &str) -> &[Self] {
        self.get(key).map_or(&[], Self::items)
    }

    pub fn is_plain(&self) -> bool {
        matches!(self.content, Content::Scalar { is_plain: true, .. })
    }

    pub fn is_null(&self) -> bool {
        matches!(&self.content, Content::Scalar { text, is_plain: true } if matches!(&**text, "" | "~" | "null"))
    }

    pub fn text(&self) -> Option<&str> {
        if let Content::Scalar { text, .. } = &self.content { Some(text) } else { None }
    }

    pub fn entries(&self) -> Option<&Entries> {
        if let Content::Map(entries) = &self.content { Some(entries) } else { None }
    }

    /// Returns the items of a list. Any other node counts as a list of one.
    pub fn items(&self) -> &[Self] {
        if let Content::List(items) = &self.content { items } else { std::slice::from_ref(self) }
    }
}

/// Returns the documents of a text that are not empty. `expanded_bytes` counts the size of all texts.
pub fn parse(file: &str, text: &str, expanded_bytes: &mut usize) -> Result<Vec<Node>, Failure> {
    let mut start = Place { file: file.to_owned(), line: 1 };
    if text.matches("%TAG").count() > DIRECTIVES_MAX {
        return Err(start.invalid(format!("the file has more than {DIRECTIVES_MAX} directives; remove them")));
    }
    let mut documents = Vec::new();
    // Files that were joined with `cat` may each have a byte order mark.
    let text = text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n");
    for part in json_values(&text).unwrap_or_else(|| vec![text]) {
        let mut builder =
            Builder { parser: Parser::new(&part), start: &start, anchors: BTreeMap::new(), expanded_bytes };
        while let Some(node) = builder.node(0)? {
            documents.extend((!node.is_null()).then_some(node));
        }
        drop(builder);
        start.line += part.matches('\n').count();
    }
    Ok(documents)
}

/// Splits a series of JSON objects, as `show -o json` prints for several names. Such a series is not valid YAML.
fn json_values(text: &str) -> Option<Vec<String>> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let (mut parts, mut start) = (Vec::new(), 0);
    while let Some(value) = values.next() {
        value.ok()?;
        parts.push(
            text.get(start..values.byte_offset())
                .filter(|part| part.ends_with(['}', ']']))
                .map(without_surrogates)?,
        );
        start = values.byte_offset();
    }
    Some(parts)
}

/// Decodes the surrogate pairs with which JSON may escape a character such as an emoji. YAML has none.
fn without_surrogates(mut json: &str) -> String {
    const PAIR_BYTES: usize = r"\ud83d\ude00".len();
    let mut text = String::new();
    while let Some((before, escape)) = json.find('\\').map(|at| json.split_at(at)) {
        let pair =
            escape.get(..PAIR_BYTES).and_then(|it| serde_json::from_str::<char>(&format!("\"{it}\"")).ok());
        // In valid JSON, an ASCII character follows the backslash.
        let (taken, rest) = escape.split_at(if pair.is_some() { PAIR_BYTES } else { 2 });
        text.extend([before, &pair.map_or_else(|| taken.to_owned(), String::from)]);
        json = rest;
    }
    text + json
}

struct Builder<'a> {
    parser: Parser<'a>,
    start: &'a Place,
    /// The anchored nodes of the current document, with their expanded sizes.
    anchors: BTreeMap<String, (Node, usize)>,
    expanded_bytes: &'a mut usize,
}

impl Builder<'_> {
    fn syntax_error(&self, SyntaxError { problem, line, context }: SyntaxError) -> Failure {
        let first = self.start.line;
        let context = context.map(|(context, line)| format!(" {context} from line {}", first + line));
        let failure = self
            .start
            .at(first + line)
            .invalid(format!("invalid YAML: {problem}{}", context.unwrap_or_default()));
        failure.with_remedy("indent with spaces, and put text with special characters in quotes")
    }

    /// Reads the next node; `None` at the end of its parent.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Failure> {
        let Event { token, anchor, tag, line } = loop {
            match self.parser.event().map_err(|error| self.syntax_error(error))? {
                Event { token: Token::Boundary, .. } => self.anchors.clear(),
                event => break event,
            }
        };
        let (start, line, before) = (self.start, self.start.line + line, *self.expanded_bytes);
        let invalid = |cause: String| start.at(line).invalid(cause);
        let too_deep = || invalid(format!("there are more than {DEPTH_MAX} levels of nesting"));
        if let Some(tag) = tag.as_ref().filter(|tag| *tag != "tag:yaml.org,2002:str") {
            return Err(invalid(format!(
                "the YAML tag `{tag}` is not supported; put text that starts with ! in quotes"
            )));
        }
        let (content, bytes) = match token {
            Token::End | Token::Boundary => return Ok(None),
            _ if depth > DEPTH_MAX => return Err(too_deep()),
            Token::Scalar { text, is_plain } => (
                Content::Scalar { text: text.as_str().into(), is_plain: is_plain && tag.is_none() },
                text.len(),
            ),
            Token::Alias(name) => match self.anchors.get(&name) {
                Some((node, bytes)) => (node.content.clone(), *bytes),
                None => return Err(invalid(format!("there is no anchor &{name} earlier in this document"))),
            },
            Token::ListStart => {
                let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                (Content::List(items.collect::<Result<_, _>>()?), 0)
            }
            Token::MapStart => (Content::Map(Rc::new(self.entries(depth + 1)?)), NODE_BYTES),
        };
        *self.expanded_bytes += NODE_BYTES + bytes;
        if *self.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(invalid(
                "the input is too large with its aliases expanded; apply it in parts".to_owned(),
            ));
        }
        let height = match &content {
            Content::Scalar { .. } => None,
            Content::List(items) => items.iter().map(|item| item.height + 1).max(),
            Content::Map(entries) => entries.values().map(|value| value.height + 1).max(),
        };
        let node = Node { content, line, height: height.unwrap_or(0) };
        if node.height > DEPTH_MAX {
            return Err(too_deep());
        }
        self.anchors.extend(anchor.map(|name| (name, (node.clone(), *self.expanded_bytes - before))));
        Ok(Some(node))
    }

    fn entries(&mut self, depth: usize) -> Result<Entries, Failure> {
        let mut entries = Entries::new();
        while let Some(Node { content, line, .. }) = self.node(depth)? {
            let (Content::Scalar { text: key, .. }, Some(value)) = (content, self.node(depth)?) else {
                return Err(self
                    .start
                    .at(line)
                    .invalid("a key must be text; put text that starts with { in quotes"));
            };
            if let Some(first) = entries.insert(key.clone(), Node { line, ..value }) {
                let failure =
                    self.start.at(line).invalid(format!("`{key}` is already given in line {}", first.line));
                return Err(failure.with_remedy("remove one, or separate two objects with a line `---`"));
            }
        }
        for merged in entries.remove("<<").iter().flat_map(Node::items) {
            let no_map =
                || self.start.at(merged.line).invalid("`<<` needs a mapping, such as `<<: *defaults`");
            for (key, value) in merged.entries().ok_or_else(no_map)? {
                entries.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        Ok(entries)
    }
}

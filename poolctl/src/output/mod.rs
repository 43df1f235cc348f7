//! Formats results and failures as tables, JSON, YAML or names.
//!
//! The JSON output is a stable interface: objects have `apiVersion` and `kind` (for a network, `kind` is its link
//! type), lists have `items`, and fields are only ever added.

pub mod frame;
mod object;
pub mod raw_terminal;
pub mod table;

use clap::error::ErrorKind;
pub use object::{Format, Object};
use serde::Serialize;
use std::{
    ffi::OsString,
    io::{self, IsTerminal as _, Write},
    process::ExitCode,
};
use table::{Layout, cells, fields, vertical};

use crate::{
    broken_pipe,
    failure::{Exit, Failure},
    freshness,
};

/// Value of `apiVersion` in all JSON and YAML output.
pub const API_VERSION: &str = "pool/v1";

#[derive(Serialize)]
struct One<'a, T> {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    /// The object's kind; omitted if the object has its own `kind` field.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    /// If the displayed pool state is stale, the Unix time in milliseconds at which it was last current; otherwise
    /// omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    stale_since_ms: Option<u64>,
    #[serde(flatten)]
    object: &'a T,
}

#[derive(Serialize)]
struct Many<'a, T> {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    kind: String,
    revision: u64,
    /// Unix time in milliseconds at which the answering host's pool state became stale; `None` if it is current.
    #[serde(skip_serializing_if = "Option::is_none")]
    stale_since_ms: Option<u64>,
    items: &'a [&'a T],
}

/// Writes a command's results in the selected format.
pub struct Output<W: Write> {
    writer: W,
    format: Format,
    layout: Layout,
    /// Whether an object has been printed, so that the next one needs a separator.
    is_begun: bool,
    /// Timestamp of the stale pool state that the user was last warned about.
    dated_ms: Option<u64>,
}

impl Output<io::Stdout> {
    /// Creates an output that writes to standard output.
    #[must_use]
    pub fn new(format: Format, layout: Layout) -> Self {
        Self { writer: io::stdout(), format, layout, is_begun: false, dated_ms: None }
    }
}

impl<W: Write> Output<W> {
    /// Returns the selected output format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Returns whether the format is human-readable (`table` or `wide`).
    pub fn is_human_readable(&self) -> bool {
        matches!(self.format, Format::Table | Format::Wide)
    }

    /// Prints one object with all of its fields.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn show<T: Object>(&mut self, object: &T) -> Result<(), Failure> {
        self.print_stale_notice()?;
        let text = match self.format {
            Format::Table if self.layout.is_terminal => {
                vertical(fields(object).filter(|(it, _)| !T::TECHNICAL.contains(it)))
            }
            Format::Table | Format::Wide => vertical(fields(object)),
            Format::Json => json(&one(object))?,
            Format::Yaml => yaml(&one(object))?,
            Format::Name => format!("{}\n", object.name()),
        };
        let gap = match self.format {
            _ if !std::mem::replace(&mut self.is_begun, true) => "",
            Format::Table | Format::Wide => "\n",
            Format::Yaml => "---\n",
            Format::Json | Format::Name => "",
        };
        self.write(&format!("{gap}{text}"))
    }

    /// Prints a list of objects.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn list<T: Object>(&mut self, revision: u64, items: &[T]) -> Result<(), Failure> {
        let items = self.layout.sorted(items)?;
        let many = || many(revision, &items);
        let is_watched = frame::capture(|frame| frame.add_list(&many()));
        if is_watched {
            // Each frame needs its own notice.
            self.dated_ms = None;
        }
        self.print_stale_notice()?;
        let text = match self.format {
            Format::Table | Format::Wide => self.layout.table(&items, self.format)?,
            Format::Json if is_watched => json_line(&many())?,
            Format::Json => json(&many())?,
            Format::Yaml => yaml(&many())?,
            Format::Name => items.iter().map(|item| item.name() + "\n").collect(),
        };
        self.write(&text)
    }

    /// Prints `text` if the output format is human-readable; otherwise prints `object` in the selected format.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn explain<T: Object>(&mut self, object: &T, text: &str) -> Result<(), Failure> {
        if !self.is_human_readable() {
            return self.show(object);
        }
        self.print_stale_notice()?;
        let gap = if std::mem::replace(&mut self.is_begun, true) { "\n" } else { "" };
        self.write(&format!("{gap}{text}"))
    }

    /// Reports a change: prints `sentence` in the human-readable formats, and the object in all others.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn changed<T: Object>(&mut self, object: &T, sentence: &str) -> Result<(), Failure> {
        match self.format {
            Format::Table | Format::Wide => self.write(&format!("{sentence}\n")),
            Format::Json | Format::Yaml | Format::Name => self.show(object),
        }
    }

    /// Prints one item of a stream as a line of text, a line of JSON or a YAML document.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn stream<T: Object>(&mut self, object: &T) -> Result<(), Failure> {
        self.print_stale_notice()?;
        let text = match self.format {
            Format::Table => cells(object)[..T::COLUMNS.len()].join("  ") + "\n",
            Format::Wide => cells(object).join("  ") + "\n",
            Format::Json => json_line(&one(object))?,
            Format::Yaml => format!("---\n{}", yaml(&one(object))?),
            Format::Name => format!("{}\n", object.name()),
        };
        self.write(&text)
    }

    /// Prints one list of a stream of lists, as for a watch.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn stream_list<T: Object>(&mut self, revision: u64, items: &[T]) -> Result<(), Failure> {
        if self.format == Format::Json {
            let text = json_line(&many(revision, &self.layout.sorted(items)?))?;
            return self.write(&text);
        }
        if self.format == Format::Yaml {
            self.write("---\n")?;
        }
        self.list(revision, items)?;
        if matches!(self.format, Format::Table | Format::Wide) { self.write("\n") } else { Ok(()) }
    }

    /// Writes bytes unchanged and flushes them.
    ///
    /// # Errors
    /// Fails if the output can't be written.
    pub fn raw(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        if frame::capture(|frame| frame.text += &String::from_utf8_lossy(bytes)) {
            return Ok(());
        }
        let written = self.writer.write_all(bytes).and_then(|()| self.writer.flush());
        written.map_err(|error| broken_pipe::write_failure(&error))
    }

    /// Prints the staleness notice above human-readable output, once per stale state. JSON and YAML have
    /// `stale_since_ms` instead.
    fn print_stale_notice(&mut self) -> Result<(), Failure> {
        let since_ms = freshness::since_ms();
        let before_ms = std::mem::replace(&mut self.dated_ms, since_ms);
        match since_ms {
            Some(since_ms) if before_ms != Some(since_ms) && self.is_human_readable() => {
                self.write(&format!("{}\n\n", freshness::sentence(since_ms)))
            }
            _ => Ok(()),
        }
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        self.raw(text.as_bytes())
    }
}

fn one<T: Object>(object: &T) -> One<'_, T> {
    // Omit the `kind` key if the object has its own. Many YAML parsers reject a duplicate key, and the others would
    // keep the object's value anyway.
    let has_kind = serde_json::to_value(object).is_ok_and(|value| value.get("kind").is_some());
    let kind = (!has_kind).then_some(T::KIND);
    One { api_version: API_VERSION, kind, stale_since_ms: freshness::since_ms(), object }
}

fn many<'a, T: Object>(revision: u64, items: &'a [&'a T]) -> Many<'a, T> {
    let kind = format!("{}List", T::KIND);
    Many { api_version: API_VERSION, kind, revision, stale_since_ms: freshness::since_ms(), items }
}

fn json(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string_pretty(value);
    text.map(|text| text + "\n").map_err(|error| Failure::local("JSON", error))
}

fn json_line(value: &impl Serialize) -> Result<String, Failure> {
    let text = serde_json::to_string(value);
    text.map(|text| text + "\n").map_err(|error| Failure::local("JSON", error))
}

fn yaml(value: &impl Serialize) -> Result<String, Failure> {
    serde_norway::to_string(value).map_err(|error| Failure::local("YAML", error))
}

/// Prints a hint to standard error if that is a terminal.
pub fn hint(text: &str) {
    if io::stderr().is_terminal() {
        warning(text);
    }
}

/// Prints a warning to standard error, whether or not that is a terminal.
pub fn warning(text: &str) {
    if !frame::capture(|frame| frame.warnings.push(text.to_owned())) {
        writeln!(io::stderr(), "{text}").ok();
    }
}

/// Writes a failure to standard error and returns the exit code.
pub fn report(failure: &Failure, format: Format) -> ExitCode {
    // A closed output pipe needs no error message.
    if failure.exit != Exit::BrokenPipe {
        io::stderr().write_all(failure_text(failure, format).as_bytes()).ok();
    }
    ExitCode::from(failure.exit as u8)
}

fn failure_text(failure: &Failure, format: Format) -> String {
    let value = serde_json::json!({
        "apiVersion": API_VERSION, "kind": "Error", "reason": failure.reason, "object": failure.object,
        "cause": failure.cause, "remedy": failure.remedy, "exit_code": failure.exit as u8,
    });
    match format {
        Format::Json => return format!("{value}\n"),
        Format::Yaml => return yaml(&value).map(|text| format!("---\n{text}")).unwrap_or_default(),
        Format::Table | Format::Wide | Format::Name => {}
    }
    let mut text = format!("error: {}\n", failure.headline());
    if !failure.remedy.is_empty() {
        text += &format!("  next: {}\n", failure.remedy);
    }
    text
}

/// Prints a clap error and returns the exit code. `--help` and `--version` count as success.
pub fn report_usage(error: &clap::Error, arguments: impl Iterator<Item: Into<OsString>>) -> ExitCode {
    if !error.use_stderr() {
        error.print().ok();
        return ExitCode::SUCCESS;
    }
    if error.kind() == ErrorKind::InvalidUtf8 {
        // Print only clap's error: a suggested command can't be derived from arguments that are not valid UTF-8.
        error.print().ok();
        return ExitCode::from(Exit::Usage as u8);
    }
    let words: Vec<String> = arguments.map(|word| word.into().to_string_lossy().into_owned()).collect();
    let advice = advice(error.kind(), &words);
    if let Some(format) = wanted_format(&words) {
        let failure = Failure::new(Exit::Usage, "USAGE", "command line", usage_cause(error));
        let remedy = advice.unwrap_or_else(|| "poolctl --help".to_owned());
        return report(&failure.with_remedy(remedy), format);
    }
    error.print().ok();
    if let Some(advice) = advice {
        writeln!(io::stderr(), "  next: {advice}").ok();
    }
    ExitCode::from(Exit::Usage as u8)
}

/// Returns advice for common command-line mistakes whose intent is clear.
fn advice(kind: ErrorKind, words: &[String]) -> Option<String> {
    if words.iter().any(|word| word.ends_with('\r')) {
        return Some(
            "the line has a Windows line ending (\\r\\n); convert the script, for example with `dos2unix`"
                .to_owned(),
        );
    }
    // Detect an option pasted from a word processor, which replaces two hyphens with a dash.
    if let Some((word, flag)) =
        words.iter().find_map(|word| Some((word, word.strip_prefix(['–', '—', '‐', '−'])?)))
    {
        let flag = flag.trim_start_matches(['-', '–', '—', '‐', '−']);
        let hyphens = if flag.chars().count() == 1 { "-" } else { "--" };
        return Some(format!("`{word}` begins with a dash; write hyphens: {hyphens}{flag}"));
    }
    let takes_snapshot = |pair: &[String]| {
        matches!(
            (pair[0].as_str(), pair[1].as_str()),
            ("volume", "revert" | "clone") | ("snapshot", "delete" | "show")
        )
    };
    let verb = words.windows(2).position(takes_snapshot).filter(|_| kind == ErrorKind::UnknownArgument)?;
    let mut names = words[verb + 2..].iter().filter(|word| !word.starts_with('-'));
    let (volume, snapshot) = (names.next()?, names.next()?);
    let is_apart = !volume.contains('@') && !snapshot.contains('@');
    is_apart.then(|| format!("write the snapshot as one word: {volume}@{snapshot}"))
}

/// Condenses a clap error to one line, including the missing arguments that clap lists below its first line.
fn usage_cause(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        // Supply a message for this kind of clap error, whose text is only the command's help.
        return "the command is incomplete".to_owned();
    }
    let text = error.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    lines.join(" ").trim_start_matches("error: ").to_owned()
}

/// Returns the JSON or YAML format that an unparsable command line requested, if any.
fn wanted_format(words: &[String]) -> Option<Format> {
    let is_wanted = |name: &str| {
        let joined = [format!("-o{name}"), format!("-o={name}"), format!("--output={name}")];
        words.iter().any(|word| joined.contains(word))
            || words.windows(2).any(|pair| matches!(pair[0].as_str(), "-o" | "--output") && pair[1] == name)
    };
    let forms = [("json", Format::Json), ("yaml", Format::Yaml)];
    forms.into_iter().find_map(|(name, format)| is_wanted(name).then_some(format))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Thing {
        id: &'static str,
        size: u64,
    }

    impl Object for Thing {
        const KIND: &'static str = "Thing";
        const COLUMNS: &'static [&'static str] = &["ID"];
        const WIDE: &'static [&'static str] = &["SIZE"];
        fn name(&self) -> String {
            self.id.to_owned()
        }
        fn cells(&self) -> Vec<String> {
            vec![self.id.to_owned(), self.size.to_string()]
        }
    }

    const THINGS: [Thing; 2] = [Thing { id: "a", size: 1 }, Thing { id: "bcd", size: 22 }];

    fn written(
        format: Format,
        write: impl FnOnce(&mut Output<&mut Vec<u8>>) -> Result<(), Failure>,
    ) -> String {
        let mut bytes = Vec::new();
        write(&mut Output {
            writer: &mut bytes,
            format,
            layout: Layout::default(),
            is_begun: false,
            dated_ms: None,
        })
        .unwrap();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn lists_have_a_form_of_each_kind() {
        let list = |format| written(format, |output| output.list(7, &THINGS));
        assert_eq!(list(Format::Name), "a\nbcd\n");
        assert_eq!(list(Format::Table), "ID\na\nbcd\n");
        assert_eq!(list(Format::Wide), "ID   SIZE\na    1\nbcd  22\n");
        let json: serde_json::Value = serde_json::from_str(&list(Format::Json)).unwrap();
        assert_eq!(
            json,
            serde_json::json!({"apiVersion": "pool/v1", "kind": "ThingList", "revision": 7,
                "items": [{"id": "a", "size": 1}, {"id": "bcd", "size": 22}]})
        );
        assert_eq!(
            list(Format::Yaml),
            "apiVersion: pool/v1\nkind: ThingList\nrevision: 7\nitems:\n- id: a\n  size: 1\n- id: bcd\n  size: 22\n"
        );
    }

    #[test]
    fn several_objects_are_set_apart_and_what_is_missing_has_one_word() {
        let both = |format| {
            written(format, |output| {
                output.show(&THINGS[0])?;
                output.show(&Thing { id: "", size: 3 })
            })
        };
        assert_eq!(both(Format::Table), "ID    a\nSIZE  1\n\nID    none\nSIZE  3\n");
        assert_eq!(both(Format::Yaml).matches("---\n").count(), 1);
        let told = |format| {
            written(format, |output| {
                output.explain(&THINGS[0], "a is small\n")?;
                output.explain(&THINGS[1], "bcd is large\n")
            })
        };
        assert_eq!(told(Format::Table), "a is small\n\nbcd is large\n");
        assert_eq!(told(Format::Name), "a\nbcd\n");
        assert_eq!(
            written(Format::Wide, |output| output.list(0, &[Thing { id: "", size: 3 }])),
            "ID    SIZE\nnone  3\n"
        );
    }

    #[test]
    fn an_object_carries_version_and_kind() {
        let text = written(Format::Json, |output| output.stream(&THINGS[0]));
        assert_eq!(text, "{\"apiVersion\":\"pool/v1\",\"kind\":\"Thing\",\"id\":\"a\",\"size\":1}\n");
        assert_eq!(written(Format::Table, |output| output.show(&THINGS[0])), "ID    a\nSIZE  1\n");
        assert_eq!(written(Format::Table, |output| output.changed(&THINGS[0], "made a")), "made a\n");
    }

    #[test]
    fn no_key_comes_twice() {
        let network = proto::v1::Network { kind: "bridge".to_owned(), ..Default::default() };
        for (format, line) in [(Format::Json, "\"kind\": \"bridge\","), (Format::Yaml, "kind: bridge")] {
            let text = written(format, |output| output.show(&network));
            let lines = text.lines().map(str::trim);
            let kinds: Vec<&str> =
                lines.filter(|it| it.trim_start_matches('"').starts_with("kind")).collect();
            assert_eq!(kinds, [line], "{text}");
        }
    }

    #[test]
    fn what_may_be_wrong_says_since_when() {
        freshness::note(951_782_400_000);
        let both = |format| {
            written(format, |output| {
                output.show(&THINGS[0])?;
                output.list(7, &THINGS[..1])
            })
        };
        let text = both(Format::Table);
        assert!(text.starts_with("as of 2000-02-29T00:00:00Z: the pool has no quorum"), "{text}");
        assert_eq!(text.matches("as of").count(), 1);
        assert_eq!(both(Format::Json).matches("\"stale_since_ms\": 951782400000").count(), 2);
        assert_eq!(both(Format::Name), "a\na\n");
        freshness::forget();
        assert_eq!(both(Format::Json).matches("stale").count(), 0);
    }

    #[test]
    fn a_failure_names_object_cause_and_remedy() {
        let failure = Failure::new(Exit::Blocked, "VM_IS_MIGRATING", "vm a", "it moves")
            .with_remedy("poolctl migration list");
        assert_eq!(
            failure_text(&failure, Format::Table),
            "error: vm a: it moves\n  next: poolctl migration list\n"
        );
        let json: serde_json::Value = serde_json::from_str(&failure_text(&failure, Format::Json)).unwrap();
        assert_eq!((&json["kind"], &json["exit_code"]), (&"Error".into(), &4.into()));
        assert_eq!(json["reason"], "VM_IS_MIGRATING");
    }

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(ToOwned::to_owned).collect()
    }

    #[test]
    fn a_line_in_another_form_is_told_ours() {
        let told = |line: &str| advice(ErrorKind::UnknownArgument, &words(line)).unwrap_or_default();
        assert_eq!(told("poolctl volume revert data monday"), "write the snapshot as one word: data@monday");
        assert_eq!(
            told("poolctl snapshot delete --async data monday"),
            "write the snapshot as one word: data@monday"
        );
        assert_eq!(
            told("poolctl volume clone data monday new"),
            "write the snapshot as one word: data@monday"
        );
        assert!(told("poolctl vm list \r").contains("dos2unix"));
        assert!(told("poolctl vm delete –force web").ends_with("write hyphens: --force"));
        for line in ["poolctl volume revert data@monday now", "poolctl vm show a b", "poolctl volume revert"]
        {
            assert_eq!(told(line), "", "{line}");
        }
        assert_eq!(advice(ErrorKind::InvalidValue, &words("poolctl volume revert data monday")), None);
    }

    #[test]
    fn the_form_for_programs_is_recognised_in_a_command_line_that_is_wrong() {
        let wanted = |line: &str| wanted_format(&words(line));
        assert_eq!(wanted("poolctl fly -o json"), Some(Format::Json));
        assert_eq!(wanted("poolctl --output=json fly"), Some(Format::Json));
        assert_eq!(wanted("poolctl fly -oyaml"), Some(Format::Yaml));
        assert_eq!(wanted("poolctl json -o table"), None);
    }

    #[test]
    fn programs_read_what_is_missing_on_a_command_line() {
        use clap::Parser as _;
        let told = |line: &str| usage_cause(&crate::cli::Cli::try_parse_from(words(line)).unwrap_err());
        let missing = told("poolctl volume create data");
        assert!(missing.starts_with("the following required") && missing.contains("--size"), "{missing}");
        assert!(told("poolctl vm list -o xml").contains("json"), "{}", told("poolctl vm list -o xml"));
        assert_eq!(told("poolctl vm"), "the command is incomplete");
    }
}

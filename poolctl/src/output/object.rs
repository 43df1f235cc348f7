//! The output formats, and the objects that are printed in them.

use clap::ValueEnum;
use serde::Serialize;

/// Output format, selected with `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Format {
    /// Table
    #[default]
    Table,
    /// Table with additional columns
    Wide,
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// Names only, one per line
    Name,
}

/// An object that can be printed in every output format.
pub trait Object: Serialize {
    /// Value of the `kind` key in the object's JSON output. A list of such objects has `List` appended to it.
    const KIND: &'static str;
    /// Column headings of the default table output.
    const COLUMNS: &'static [&'static str];
    /// Additional column headings for `-o wide`.
    const WIDE: &'static [&'static str];
    /// Columns of `WIDE` that are appended to the default table if any object has a value in them.
    const WHEN_SET: &'static [&'static str] = &[];
    /// Columns that a terminal gets only from `--columns` or `show -o wide`.
    const TECHNICAL: &'static [&'static str] = &[];
    /// Columns that are too long for a wide list on a terminal.
    const LONG: &'static [&'static str] = &[];
    /// Returns the text that `-o name` prints.
    fn name(&self) -> String;
    /// Returns the object's table row: the cells for `COLUMNS`, followed by those for `WIDE`.
    fn cells(&self) -> Vec<String>;
    /// Returns further headings and values for `show`, which only some objects of this kind have.
    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

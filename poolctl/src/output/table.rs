//! Renders objects as borderless tables, and sorts them by a column.

use super::object::{Format, Object};
use crate::failure::{Exit, Failure};
use comfy_table::{ContentArrangement, Table, presets};
use proto::ByteCount;
use std::cmp::Reverse;

/// Placeholder for an empty cell, so that scripts can count columns.
const NONE: &str = "none";

/// The order and the columns of a list.
#[derive(Debug, Clone, Default)]
pub struct Layout {
    /// The column to sort by, after a `-` for descending order. `None` keeps the pool's order.
    pub sort: Option<String>,
    /// The columns to print; empty selects those of the output format.
    pub columns: Vec<String>,
    /// Whether a person reads the output. Scripts get every column, so that they can count them.
    pub is_terminal: bool,
}

impl Layout {
    /// Returns the items in the requested order.
    pub fn sorted<'a, T: Object>(&self, items: &'a [T]) -> Result<Vec<&'a T>, Failure> {
        let mut items: Vec<&T> = items.iter().collect();
        if let Some(sort) = &self.sort {
            let column = column::<T>("--sort", sort.strip_prefix('-').unwrap_or(sort))?;
            let key = |item: &&T| sort_key(&item.cells()[column]);
            if sort.starts_with('-') {
                items.sort_by_cached_key(|item| Reverse(key(item)));
            } else {
                items.sort_by_cached_key(key);
            }
        }
        Ok(items)
    }

    /// Renders one row for each item, below the headings.
    pub fn table<T: Object>(&self, items: &[&T], format: Format) -> Result<String, Failure> {
        let headings: Vec<&str> = headings::<T>().collect();
        let rows: Vec<Vec<String>> = items.iter().map(|item| cells(*item)).collect();
        let is_default = |&at: &usize| {
            let is_in = |columns: &[&str]| columns.contains(&headings[at]);
            let is_set = rows.iter().any(|row| row[at] != NONE);
            let is_useful = !self.is_terminal || (is_set && !is_in(T::TECHNICAL) && !is_in(T::LONG));
            at < T::COLUMNS.len() || (format == Format::Wide && is_useful) || (is_set && is_in(T::WHEN_SET))
        };
        let shown: Vec<usize> = match self.columns.as_slice() {
            [] => (0..headings.len()).filter(is_default).collect(),
            names => names.iter().map(|name| column::<T>("--columns", name)).collect::<Result<_, _>>()?,
        };
        let mut table = plain();
        table.set_header(shown.iter().map(|&at| headings[at]));
        for row in &rows {
            table.add_row(shown.iter().filter_map(|&at| row.get(at)));
        }
        Ok(trimmed(&table))
    }
}

fn headings<T: Object>() -> impl Iterator<Item = &'static str> {
    T::COLUMNS.iter().chain(T::WIDE).copied()
}

/// Returns the index of the column that the value of `option` names, such as `last-backup`.
fn column<T: Object>(option: &str, name: &str) -> Result<usize, Failure> {
    let word = |heading: &str| heading.trim().to_ascii_lowercase().replace([' ', '_'], "-");
    headings::<T>().position(|heading| word(heading) == word(name)).ok_or_else(|| {
        let known: Vec<String> = headings::<T>().map(word).collect();
        Failure::new(Exit::Usage, "USAGE", option, format!("there is no column `{}`", name.escape_debug()))
            .with_remedy(format!("choose from {}", known.join(", ")))
    })
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyPart {
    Number(u64),
    Text(String),
}

/// Orders sizes and embedded numbers by value: `512 MiB` precedes `2 GiB`, and `web2` precedes `web10`.
fn sort_key(cell: &str) -> Vec<KeyPart> {
    let before_total = cell.split('/').next().unwrap_or(cell);
    if let Ok(ByteCount(count)) = before_total.parse() {
        return vec![KeyPart::Number(count)];
    }
    let runs = cell.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let runs = runs.map(String::from_utf8_lossy);
    runs.map(|run| run.parse().map_or_else(|_| KeyPart::Text(run.to_lowercase()), KeyPart::Number)).collect()
}

/// Returns an object's cells, with a placeholder in the empty ones.
pub fn cells<T: Object>(object: &T) -> Vec<String> {
    object.cells().into_iter().map(or_none).collect()
}

fn or_none(cell: String) -> String {
    if cell.is_empty() { NONE.to_owned() } else { cell }
}

/// Returns an object's headings, each with its cell.
pub fn fields<T: Object>(object: &T) -> impl Iterator<Item = (&'static str, String)> {
    headings::<T>()
        .zip(object.cells())
        .chain(object.details())
        .map(|(heading, cell)| (heading, or_none(cell)))
}

/// Renders one field in each row.
pub fn vertical(fields: impl Iterator<Item = (&'static str, String)>) -> String {
    let mut table = plain();
    for (heading, cell) in fields {
        table.add_row([heading.to_owned(), cell]);
    }
    trimmed(&table)
}

/// Returns an empty, borderless table whose columns are as wide as their contents.
fn plain() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table
}

/// Renders a table without the padding at its left and right edges.
fn trimmed(table: &Table) -> String {
    table.lines().map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_sizes_sort_by_value() {
        for cells in [
            ["", "900 B", "512 MiB", "1.5 GiB"],
            ["db", "Web2", "web10", "wëb"],
            ["", "9.5%", "10.0%", "100.0%"],
            ["0 B/1 GiB", "9 MiB/1 GiB", "1 GiB/2 GiB", "unknown"],
        ] {
            assert!(cells.is_sorted_by(|a, b| sort_key(a) < sort_key(b)), "{cells:?}");
        }
    }
}

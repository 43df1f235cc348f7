//! Redraws a terminal in place. The last picture stays visible when the command ends.

use crate::{failure::Failure, output::Output};
use crossterm::{
    cursor::MoveTo,
    terminal::{self, Clear, ClearType},
};
use std::io::{self, IsTerminal as _};

/// Height of a terminal that reports none, such as a serial line.
const ROWS_DEFAULT: usize = 24;

/// Escape sequences (DECAWM) that make the terminal cut long lines, and wrap them again.
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

/// The terminal on standard output.
pub struct Screen {
    /// The last picture, which is not sent again, so that the user can select text.
    shown: String,
}

impl Screen {
    /// Returns `None` unless tables are printed to a terminal that can move its cursor.
    pub fn open(output: &Output<io::Stdout>) -> Option<Self> {
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        (output.is_human_readable() && io::stdout().is_terminal() && !is_dumb)
            .then(|| Self { shown: String::new() })
    }

    /// Replaces the picture with as many lines as fit.
    pub fn draw<'a>(
        &mut self,
        output: &mut Output<io::Stdout>,
        lines: impl Iterator<Item = &'a str>,
    ) -> Result<(), Failure> {
        let rows = terminal::window_size().ok().map(|size| usize::from(size.rows)).filter(|rows| *rows > 0);
        let rows = rows.unwrap_or(ROWS_DEFAULT);
        let picture = picture(lines.collect(), rows);
        if picture == self.shown {
            return Ok(());
        }
        // The first picture scrolls the terminal's contents away instead of overwriting them.
        let scroll = if self.shown.is_empty() { "\n".repeat(rows) } else { String::new() };
        let (home, clear) = (MoveTo(0, 0), Clear(ClearType::FromCursorDown));
        output.raw(format!("{scroll}{home}{WRAP_OFF}{picture}{clear}{WRAP_ON}").as_bytes())?;
        self.shown = picture;
        Ok(())
    }
}

/// Joins the lines that fit into `rows`, leaving the last row for the cursor.
fn picture(lines: Vec<&str>, rows: usize) -> String {
    let count = if lines.len() < rows { lines.len() } else { rows.saturating_sub(2) };
    let more = (count < lines.len()).then(|| format!("({} more lines)", lines.len() - count));
    let shown = lines.into_iter().take(count).chain(more.as_deref());
    shown.map(|line| format!("{line}{}\r\n", Clear(ClearType::UntilNewLine))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_its_headings_on_the_screen() {
        let shown = |rows| picture(vec!["NAME", "a", "b", "c"], rows).replace("\x1b[K\r\n", "|");
        assert_eq!(shown(5), "NAME|a|b|c|");
        assert_eq!(shown(4), "NAME|a|(2 more lines)|");
        assert_eq!(shown(1), "(4 more lines)|");
    }
}

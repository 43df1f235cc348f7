//! Positions in the input files, and the failures that name them.

use crate::{
    cells::printable,
    failure::{Exit, Failure},
    output::warning,
};
use serde::Serialize;
use std::fmt::{self, Display};

/// Maximum length of a message, which may quote a value of any length.
const MESSAGE_CHARS_MAX: usize = 400;

/// A line of a file, counted from 1.
#[derive(Debug, Clone, Serialize)]
pub struct Place {
    pub file: String,
    pub line: usize,
}

impl Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

impl Place {
    /// Returns another line of the same file.
    pub fn at(&self, line: usize) -> Self {
        Self { file: self.file.clone(), line }
    }

    /// Returns the failure for invalid input at this place.
    pub fn invalid(&self, cause: impl Display) -> Failure {
        Failure::new(Exit::Usage, "BAD_FILE", self.to_string(), shortened(cause))
    }

    pub fn warn(&self, text: impl Display) {
        warning(&format!("warning: {self}: {}", shortened(text)));
    }
}

fn shortened(text: impl Display) -> String {
    printable(&format!("{:.MESSAGE_CHARS_MAX$}", text.to_string()))
}

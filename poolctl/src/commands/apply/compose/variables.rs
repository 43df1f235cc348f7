//! The interpolation syntax of the Compose specification: `$A`, `${A}`, `$$`, and the operators `-`, `?` and `+`.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

/// Maximum nesting of `${A:-${B}}`, which is read recursively.
const DEPTH_MAX: usize = 16;
/// Maximum size of all inserted values. Variables that repeat each other grow exponentially.
const INSERTED_BYTES_MAX: usize = 16 << 20;

pub type Values = BTreeMap<String, String>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum VariableError {
    #[error("a variable is malformed; write ${{NAME}} or ${{NAME:-default}}, and $$ for a dollar sign")]
    Syntax,
    #[error("the variable {name} is required ({message}); set it in the environment or in .env")]
    Required { name: String, message: String },
    #[error("the variables are nested too deeply, or their values are too large")]
    TooLarge,
}

#[derive(Default)]
pub struct Variables {
    pub values: Values,
    /// The variables that were used without a value or a default.
    pub unset: RefCell<BTreeSet<String>>,
    inserted_bytes: Cell<usize>,
}

impl Variables {
    /// Replaces the variables in a text. `fallback` has the earlier lines of an environment file.
    pub fn interpolate(&self, text: &str, fallback: &Values) -> Result<String, VariableError> {
        self.nested(text, fallback, 0)
    }

    fn nested(&self, mut text: &str, fallback: &Values, depth: usize) -> Result<String, VariableError> {
        if depth > DEPTH_MAX {
            return Err(VariableError::TooLarge);
        }
        let mut result = String::new();
        while let Some((before, after)) = text.split_once('$') {
            result += before;
            let (expression, rest) = match after.strip_prefix('{') {
                Some(inner) => {
                    split_at_brace(inner).filter(|it| !it.0.is_empty()).ok_or(VariableError::Syntax)?
                }
                None => split_name(after),
            };
            if expression.is_empty() {
                result.push('$');
                text = rest.strip_prefix('$').unwrap_or(rest);
            } else {
                result += &self.evaluate(expression, fallback, depth)?;
                text = rest;
            }
        }
        Ok(result + text)
    }

    fn evaluate(&self, expression: &str, fallback: &Values, depth: usize) -> Result<String, VariableError> {
        let (name, rest) = split_name(expression);
        let value = self.values.get(name).or(fallback.get(name));
        self.count(value.map_or(0, String::len))?;
        if rest.is_empty() {
            self.unset.borrow_mut().extend(value.is_none().then(|| name.to_owned()));
            return Ok(value.cloned().unwrap_or_default());
        }
        let value = value.filter(|value| !(rest.starts_with(':') && value.is_empty()));
        let operation =
            rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1).filter(|_| !name.is_empty());
        let (operator, operand) = operation.ok_or(VariableError::Syntax)?;
        let operand = || self.nested(operand, fallback, depth + 1);
        match (operator, value) {
            ("-" | "?", Some(value)) => Ok(value.clone()),
            ("-", None) | ("+", Some(_)) => operand(),
            ("+", None) => Ok(String::new()),
            ("?", None) => Err(VariableError::Required { name: name.to_owned(), message: operand()? }),
            _ => Err(VariableError::Syntax),
        }
    }

    /// Counts text that does not come from the Compose file against the limit.
    pub fn count(&self, bytes: usize) -> Result<(), VariableError> {
        self.inserted_bytes.set(self.inserted_bytes.get().saturating_add(bytes));
        if self.inserted_bytes.get() > INSERTED_BYTES_MAX { Err(VariableError::TooLarge) } else { Ok(()) }
    }
}

fn split_name(text: &str) -> (&str, &str) {
    let is_part = |(at, byte): &(usize, u8)| {
        byte.is_ascii_alphabetic() || *byte == b'_' || *at > 0 && byte.is_ascii_digit()
    };
    text.split_at(text.bytes().enumerate().take_while(is_part).count())
}

/// Splits a text at the brace that closes an earlier one.
fn split_at_brace(text: &str) -> Option<(&str, &str)> {
    let mut open = 1_usize;
    let (at, _) = text.match_indices(['{', '}']).find(|(_, brace)| {
        open = if *brace == "{" { open + 1 } else { open - 1 };
        open == 0
    })?;
    Some((&text[..at], &text[at + 1..]))
}

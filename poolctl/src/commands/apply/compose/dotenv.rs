//! The format of `.env` and `env_file`. Unlike that of `container run --env-file`, it has quotes and variables.

use super::variables::{Values, Variables};
use crate::{commands::apply::place::Place, failure::Failure};

/// Reads the assignments of a file into `values`. Errors never quote a value.
pub fn parse(
    mut place: Place,
    text: &str,
    variables: &Variables,
    values: &mut Values,
) -> Result<(), Failure> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let after = assignment(&place, rest.trim_start_matches([' ', '\t']), variables, values)?;
        place.line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(())
}

/// Reads a line, or several within quotes, and returns the remaining text.
fn assignment<'a>(
    place: &Place,
    text: &'a str,
    variables: &Variables,
    values: &mut Values,
) -> Result<&'a str, Failure> {
    let text = text.strip_prefix("export ").unwrap_or(text);
    let (line, next) = split_line(text);
    if line.trim().is_empty() || line.starts_with('#') {
        return Ok(next);
    }
    let separator = line.find(['=', ':']);
    let name = line[..separator.unwrap_or(line.len())].trim();
    if name.is_empty() || !name.chars().all(|it| it.is_alphanumeric() || "_.-[]".contains(it)) {
        return Err(place
            .invalid("the line does not start with the name of a variable")
            .with_remedy("write NAME=VALUE"));
    }
    let Some(separator) = separator else {
        values.extend(variables.values.get(name).map(|value| (name.to_owned(), value.clone())));
        return Ok(next);
    };
    let value = text[separator + 1..].trim_start_matches([' ', '\t']);
    let (template, rest) = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => unquote(&value[1..], quote)
            .ok_or_else(|| place.invalid(format!("the value of {name} lacks its closing quote")))?,
        _ => (split_line(value).0.split(" #").next().unwrap_or_default().trim_end().to_owned(), value),
    };
    let value = variables.interpolate(&template, values).map_err(|error| place.invalid(error))?;
    if !variables.unset.take().is_empty() {
        place.warn(format!("the value of {name} uses a variable that is not set; single quotes keep a $"));
    }
    values.insert(name.to_owned(), value);
    Ok(split_line(rest).1)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the text before the closing quote, with literal dollar signs doubled, and the text after it.
fn unquote(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut value, mut characters) = (String::new(), text.chars());
    loop {
        match characters.next()? {
            '\\' => match (quote, characters.next()?) {
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                ('"', 't') => value.push('\t'),
                ('"', '$') => value += "$$",
                ('"', escaped @ ('"' | '\\')) | ('\'', escaped @ '\'') => value.push(escaped),
                (_, other) => value.extend(['\\', other]),
            },
            other if other != quote => value.push(other),
            '"' => return Some((value, characters.as_str())),
            _ => return Some((value.replace('$', "$$"), characters.as_str())),
        }
    }
}

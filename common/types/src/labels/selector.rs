//! Label selectors, such as `env=prod,tier in (web,db),!legacy`.

use super::syntax::{LABELS_MAX, LabelError, Labels, check_key, check_label, check_labels, quoted};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, str::FromStr};

/// Terms that must all hold. The empty selector matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector(Vec<SelectorTerm>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SelectorTerm {
    key: String,
    /// The accepted values; empty accepts any.
    values: BTreeSet<String>,
    negated: bool,
}

impl Selector {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|SelectorTerm { key, values, negated }| {
            labels.get(key).is_some_and(|value| values.is_empty() || values.contains(value)) != *negated
        })
    }
}

impl FromStr for Selector {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let mut in_set = false;
        let terms = text.split(|c| {
            in_set = c == '(' || (in_set && c != ')');
            c == ',' && !in_set
        });
        let terms: Vec<_> = terms.take(LABELS_MAX + 1).map(parse_term).collect::<Result<_, _>>()?;
        if terms.len() > LABELS_MAX { Err(LabelError::TooMany) } else { Ok(Self(terms)) }
    }
}

fn parse_term(text: &str) -> Result<SelectorTerm, LabelError> {
    let text = text.trim();
    let invalid = || LabelError::Term(quoted(text));
    let (key, values, negated) = if let Some((head, set)) = text.split_once('(') {
        let set = set.strip_suffix(')').filter(|set| !set.trim().is_empty()).ok_or_else(invalid)?;
        match head.trim_end().rsplit_once(' ') {
            Some((key, operator @ ("in" | "notin"))) => (key, Some(set), operator == "notin"),
            _ => return Err(invalid()),
        }
    } else if let Some((key, value)) = text.split_once("!=") {
        (key, Some(value), true)
    } else if let Some((key, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
        (key, Some(value), false)
    } else {
        text.strip_prefix('!').map_or((text, None, false), |key| (key, None, true))
    };
    let key = key.trim();
    check_key(key).map_err(|_| invalid())?;
    let values = values.into_iter().flat_map(|set| set.split(',')).map(str::trim);
    if values.clone().count() > LABELS_MAX {
        return Err(LabelError::TooMany);
    }
    let values =
        values.map(|value| check_label(key, value).map(|()| value.to_owned())).collect::<Result<_, _>>()?;
    Ok(SelectorTerm { key: key.to_owned(), values, negated })
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let terms = self.0.iter().map(|SelectorTerm { key, values, negated }| {
            let (sign, operator) = if *negated { ("!", "notin") } else { ("", "in") };
            match values.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
                [] => format!("{sign}{key}"),
                [value] => format!("{key}{sign}={value}"),
                values => format!("{key} {operator} ({})", values.join(",")),
            }
        });
        f.write_str(&terms.collect::<Vec<_>>().join(","))
    }
}

/// Parses `KEY=VALUE,…`. A role's selector has this form, because new objects get its labels.
pub fn parse_pairs(text: &str) -> Result<Labels, LabelError> {
    let mut labels = Labels::new();
    for pair in text.split(',').filter(|_| !text.is_empty()).take(LABELS_MAX + 1) {
        let parts = pair.split_once('=').filter(|(key, _)| !key.ends_with('!'));
        let (key, value) = parts.ok_or_else(|| LabelError::Pair(quoted(pair)))?;
        if labels.insert(key.trim().to_owned(), value.trim().to_owned()).is_some() {
            return Err(LabelError::Repeated(quoted(key)));
        }
    }
    check_labels(&labels).map(|()| labels)
}

/// Formats labels as [`parse_pairs`] reads them.
#[must_use]
pub fn format_pairs(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operator_matches_and_prints_as_it_parses() {
        let labels = parse_pairs("env=prod, example.com/tier=web,mark=").unwrap();
        let matching =
            ["", "env = prod", "env==prod,mark", "mark=", "!x", "x!=1", "env in (a, prod),x notin(a,b)"];
        let other = ["env=Prod", "env!=prod", "env=prod,x", "!mark", "x=", "example.com/tier notin (web,db)"];
        for text in matching.into_iter().chain(other) {
            let selector: Selector = text.parse().unwrap();
            assert_eq!(selector.matches(&labels), matching.contains(&text), "{text}");
            assert_eq!(selector.to_string().parse(), Ok(selector));
        }
    }

    #[test]
    fn a_mistyped_selector_is_refused_rather_than_matching_everything() {
        let many = ["a"; LABELS_MAX + 1].join(",");
        for text in
            [" ", ",", "a=1,", "=1", "!", "!a=1", "a=b c", "a in ()", "a in (b", "a is (b)", "ä=1", &many]
        {
            assert!(text.parse::<Selector>().is_err(), "{text}");
        }
        for text in [" ", "a", "a!=1", "a=1,a=2", "a/b/c=1", "a=-"] {
            assert!(parse_pairs(text).is_err(), "{text}");
        }
    }
}

//! Parses the header `WWW-Authenticate` (RFC 9110, 11.6.1).

use std::collections::BTreeMap;

/// Returns the parameters of the header's `Bearer` challenge, with lower-case names.
pub fn bearer(header: &str) -> BTreeMap<String, String> {
    let (mut parameters, mut is_bearer) = (BTreeMap::new(), false);
    for item in items(header) {
        let (words, value) = item.split_once('=').unwrap_or((&item, ""));
        let mut words = words.split_whitespace().rev();
        let name = words.next().unwrap_or_default().to_ascii_lowercase();
        if let Some(scheme) = words.next() {
            is_bearer = scheme.eq_ignore_ascii_case("bearer");
        }
        if is_bearer {
            parameters.insert(name, value.trim().to_owned());
        }
    }
    parameters
}

/// Splits at the commas outside of quotes, and removes the quotes.
fn items(header: &str) -> Vec<String> {
    let (mut items, mut item, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut letters = header.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => item.extend(letters.next()),
            ',' if !is_quoted => items.push(std::mem::take(&mut item)),
            _ => item.push(letter),
        }
    }
    items.push(item);
    items
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_bearer_challenge_is_found_among_others() {
        let found = super::bearer(
            r#"Basic realm="a", bearer Realm="https://t/?a=b", service=s,scope="\"x\",y", Basic realm=b"#,
        );
        assert_eq!(["realm", "service", "scope"].map(|key| &found[key]), ["https://t/?a=b", "s", "\"x\",y"]);
        assert!(super::bearer(r#"Basic realm="Bearer realm=x""#).is_empty());
    }
}

//! Finds the objects in a document, and reads their fields by the schema.

use super::{
    tree::{Content, Entries, Node},
    values::{self, BadValue},
};
use crate::{
    commands::apply::{
        manifest::{Manifest, Overridden},
        place::Place,
        schema::{FILES, Kind, Type, is_chosen_by_pool, short},
        settings::is_blank,
    },
    failure::Failure,
    output::API_VERSION,
};
use clap::ValueEnum as _;
use proto::units::name;
use serde_json::json;

/// A printed network has its link type as its `kind`.
const LINKS: [&str; 4] = ["bridge", "vlan", "nat", "private"];
/// Prefix of the fields that are ignored, and so can hold anchors.
const EXTENSION: &str = "x-";
/// Maximum edit distance between an unknown field and the suggested one.
const TYPOS_MAX: usize = 2;

fn kind_named(word: &str) -> Option<Kind> {
    let named = Kind::value_variants().iter().find(|kind| format!("{kind:?}").eq_ignore_ascii_case(word));
    named.copied().or(LINKS.contains(&word).then_some(Kind::Network))
}

fn text<'a>(entries: &'a Entries, key: &str) -> &'a str {
    entries.get(key).filter(|node| !node.is_null()).and_then(Node::text).unwrap_or_default()
}

/// Passes each object of a document, or its first error, to `found`. `listed` is the kind of the enclosing list.
pub fn read(file: &str, node: &Node, listed: Option<Kind>, found: &mut dyn FnMut(Result<Manifest, Failure>)) {
    let place = Place { file: file.to_owned(), line: node.line };
    let entries = match &node.content {
        Content::List(items) => return items.iter().for_each(|item| read(file, item, listed, found)),
        Content::Scalar { .. } => {
            return found(Err(place.invalid("expected an object with `kind` and `name`")));
        }
        Content::Map(entries) => entries,
    };
    let invalid =
        |key: &str, cause: String| Err(place.at(entries.get(key).unwrap_or(node).line).invalid(cause));
    if entries.contains_key("apiVersion") && text(entries, "apiVersion") != API_VERSION {
        return found(invalid("apiVersion", format!("`apiVersion` must be {API_VERSION}")));
    }
    let word = text(entries, "kind");
    if let Some(of) = word.strip_suffix("List").filter(|of| of.is_empty() || kind_named(of).is_some()) {
        let known = ["apiVersion", "kind", "revision", "stale_since_ms", "items"];
        let unknown = entries.keys().find(|key| !known.contains(&&***key) && !key.starts_with(EXTENSION));
        return match (unknown, entries.get("items")) {
            (Some(key), _) => found(invalid(key, format!("unknown field `{key}`; a list has `items`"))),
            (None, None) => found(invalid("kind", "a list needs `items`".to_owned())),
            (None, Some(items)) => read(file, items, kind_named(of), found),
        };
    }
    let name = text(entries, "name");
    found(match (if word.is_empty() { listed } else { kind_named(word) }, name::check(name)) {
        (None, _) => {
            invalid("kind", "`kind` must be Vm, Volume, Network, Firewall, Group or BackupPlan".to_owned())
        }
        (Some(kind), Err(error)) => invalid("name", format!("{} `{name}`: {error}", kind.word()))
            .map_err(|failure| failure.with_remedy(name::RULE)),
        (Some(kind), Ok(())) => object(kind, place, entries),
    });
}

fn object(kind: Kind, place: Place, entries: &Entries) -> Result<Manifest, Failure> {
    let mut top = Manifest {
        is_printed: ["id", "revision", "created_ms"].iter().any(|key| entries.contains_key(*key)),
        state: text(entries, "state").to_owned(),
        is_internal: matches!(text(entries, "content"), "template" | "memory" | "firmware"),
        ..Manifest::new(kind, text(entries, "name"), place)
    };
    let mut manifest = top.clone();
    for (key, node) in entries {
        match &**key {
            "apiVersion" | "kind" | "name" => {}
            "spec" => section(&mut manifest, "", node)?,
            key if key.starts_with(EXTENSION) => {}
            key => field(&mut top, key, node)?,
        }
    }
    // A q35 VM that changes to the built-in machine at its next boot is printed with `pc` only at the top level.
    let lacks_pc = manifest.settings.text("machine") == "builtin";
    for (key, value) in top.settings.0 {
        let line = top.lines[key];
        if !(manifest.lines.contains_key(key) || lacks_pc && key.starts_with("pc.")) {
            manifest.settings.set(key, value);
            manifest.lines.insert(key, line);
        } else if *manifest.settings.value(key) != value {
            manifest.overridden.push(Overridden { key, value, line });
        }
    }
    manifest.settings.0.retain(|key, value| !(is_chosen_by_pool(key) && is_blank(value)));
    manifest
        .lines
        .extend(["kind", "name", "state"].into_iter().filter_map(|key| Some((key, entries.get(key)?.line))));
    let link = text(entries, "kind");
    if LINKS.contains(&link) {
        for (key, blank) in
            LINKS.into_iter().zip([json!(""), json!(0), json!(false), json!(false)]).filter(|it| it.0 != link)
        {
            manifest.require(
                !manifest.settings.has(key),
                key,
                format!("`{key}` contradicts `kind: {link}`"),
            )?;
            manifest.settings.set(key, blank);
        }
        manifest.settings.set_if_absent("nat", json!(true));
        manifest.settings.set_if_absent("private", json!(true));
    }
    Ok(manifest)
}

fn section(manifest: &mut Manifest, prefix: &str, node: &Node) -> Result<(), Failure> {
    match node.entries() {
        Some(entries) => {
            entries.iter().try_for_each(|(key, node)| field(manifest, &format!("{prefix}{key}"), node))
        }
        None if node.is_null() => Ok(()),
        None => Err(manifest.place.at(node.line).invalid("write a mapping, such as {key: value}")),
    }
}

/// Validates a field, and adds it to a manifest.
pub fn field(manifest: &mut Manifest, written: &str, node: &Node) -> Result<(), Failure> {
    let (kind, place) = (manifest.kind, manifest.place.at(node.line));
    // `seed`, `container` and `replicas` are settings or status fields, depending on their form.
    let is_seed = written == "seed" && !matches!(node.text(), Some("" | "read" | "unread"));
    let is_container = written == "container" && node.entries().is_none_or(|it| !it.contains_key("mounted"));
    if kind == Kind::Vm && (matches!(written, "pc" | "container.process") || is_seed || is_container) {
        return section(manifest, &format!("{written}."), node);
    }
    let object = format!("{} {}", kind.word(), manifest.name);
    if kind.is_status(written) && !(written == "replicas" && node.text().is_some()) {
        if !manifest.is_printed && written != "state" {
            place.warn(format!("{object}: `{written}` is a status field, and is ignored"));
        }
        return Ok(());
    }
    let Some(&(key, of)) = kind.settings().iter().find(|(key, _)| written == *key || written == short(key))
    else {
        return Err(place
            .invalid(format!("{object}: unknown field `{written}`"))
            .with_remedy(suggestion(kind, written)));
    };
    let is_absent = node.is_null() && !matches!(of, Type::Arguments | Type::Health);
    // Hosts of earlier releases print an empty `machine`.
    if is_absent || matches!((of, node.text()), (Type::Choice(_), Some(""))) {
        return Ok(());
    }
    let bad = |BadValue { line, cause }| place.at(line).invalid(format!("{object}: {written}: {cause}"));
    let value = if key == "nics" && manifest.is_printed {
        values::printed_nics(node)
    } else {
        values::parse(of, node)
    };
    manifest.settings.set(key, value.map_err(bad)?);
    // A pool prints modes in decimal.
    let modes = node
        .items()
        .iter()
        .filter(|_| key == FILES && !manifest.is_printed)
        .filter_map(|file| file.entries()?.get("mode"));
    for (line, text) in modes.filter_map(|mode| Some((mode.line, mode.text()?))) {
        if let (Ok(decimal @ 8..), Ok(_), false) =
            (text.parse::<u32>(), u32::from_str_radix(text, 8), text.starts_with('0'))
        {
            place.at(line).warn(format!(
                "{object}: `mode: {text}` is decimal, and means 0{decimal:o}; write 0{text} for octal"
            ));
        }
    }
    match manifest.lines.insert(key, node.line) {
        Some(line) => {
            Err(manifest.invalid(key, format!("`{}` is also given in line {line}; remove one", short(key))))
        }
        None => Ok(()),
    }
}

fn suggestion(kind: Kind, written: &str) -> String {
    let keys = || kind.settings().iter().map(|(key, _)| *key);
    let last = |key: &str| format!("{:.64}", key.rsplit('.').next().unwrap_or_default());
    let written = last(written).to_lowercase();
    match keys().chain(keys().map(short)).map(|key| (strsim::osa_distance(&written, &last(key)), key)).min() {
        Some((..=TYPOS_MAX, key)) => format!("did you mean `{key}`?"),
        _ => format!("the settings are {}", keys().map(short).collect::<Vec<_>>().join(", ")),
    }
}

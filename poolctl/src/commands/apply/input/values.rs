//! Validates the value of a setting, and converts it to the form that the pool prints.

use super::tree::Node;
use crate::{
    commands::{
        apply::{
            schema::{FILE, HEALTH, MOUNT, NIC_OPTIONS, RETENTION_RULES, Table, Type, short},
            settings::{Nic, is_blank},
        },
        backup::plan::values::{days, time_of_day},
        container::values as container,
    },
    reference, sizes,
};
use proto::{
    CpuLevel, CpuProfile, Ipv4Range, Ipv4Subnet, MacAddress,
    container::HealthCheck,
    firewall::FirewallRule,
    labels::{self, Labels, Selector},
    nic::{Exemption, Forward, is_dns_label},
    traffic::{IpPrefix, NumberRange},
    units::{duration, number, rate},
    v1,
};
use serde_json::{Map, Value, json};
use std::{collections::BTreeSet, error::Error, fmt::Display};

/// Maximum length of a list, which is the number of VMs that a pool can have.
const ITEMS_MAX: usize = 10_000;

pub struct BadValue {
    pub line: usize,
    pub cause: String,
}

fn bad(node: &Node, cause: impl Display) -> BadValue {
    BadValue { line: node.line, cause: cause.to_string() }
}

fn text(node: &Node) -> Result<&str, BadValue> {
    node.text().ok_or_else(|| bad(node, "write a single value, not a list or a mapping"))
}

fn joined(node: &Node, separator: &str) -> Result<String, BadValue> {
    Ok(node.items().iter().map(text).collect::<Result<Vec<_>, _>>()?.join(separator))
}

fn entries(node: &Node) -> Result<impl Iterator<Item = (&str, &Node)>, BadValue> {
    let entries = node.entries().ok_or_else(|| bad(node, "write a mapping, such as {key: value}"))?;
    Ok(entries.iter().map(|(key, value)| (&**key, value)))
}

pub fn parse(of: Type, node: &Node) -> Result<Value, BadValue> {
    let scalar = |text: &str| scalar(of, text).map_err(|error| bad(node, error));
    match of {
        _ if node.items().len() > ITEMS_MAX => {
            Err(bad(node, format!("a list has at most {ITEMS_MAX} items")))
        }
        Type::List(of) => list(*of, node),
        Type::Map(of) => entries(node)?.map(|(key, value)| Ok((key, parse(*of, value)?))).collect(),
        Type::Nics => node.items().iter().map(|item| nic(item, Origin::Written)).collect(),
        Type::Arguments | Type::Health if node.is_null() => Ok(Value::Null),
        Type::Arguments => arguments(node),
        Type::Health => health(node),
        Type::Image => image(node),
        Type::Mounts => node.items().iter().map(mount).collect(),
        Type::Files => node.items().iter().map(file).collect(),
        Type::Path => container::path(text(node)?).map(Value::from).map_err(|error| bad(node, error)),
        Type::Mode => mode(text(node)?).map(Value::from).map_err(|error| bad(node, error)),
        Type::Labels => label_map(node),
        Type::Retention => retention(node),
        Type::SshKeys => scalar(&joined(node, "\n")?),
        Type::Days => scalar(&joined(node, ",")?),
        _ => scalar(text(node)?),
    }
}

fn scalar(of: Type, text: &str) -> Result<Value, Box<dyn Error>> {
    Ok(match of {
        Type::Flag => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => json!(true),
            "false" | "no" | "off" => json!(false),
            _ => return Err(format!("`{text}` is neither true nor false").into()),
        },
        Type::Number(least, most) => json!(number::parse(text, least..=most)?),
        Type::Size => json!(sizes::rounded(text.parse()?)),
        Type::Rate => json!(rate::parse(text)?.0),
        Type::Duration(unit_ms) => {
            let count = text
                .parse()
                .or_else(|_| duration::parse(text).map(|it| it.as_millis().div_ceil(unit_ms.into())))?;
            // The API has 32 bits for seconds.
            if count > u128::from(u32::MAX) * u128::from(1000 / unit_ms) {
                return Err(format!("`{text}` is too long").into());
            }
            json!(u64::try_from(count)?)
        }
        Type::SshKeys | Type::Days if text.is_empty() => json!([]),
        _ if text.is_empty() => json!(""),
        Type::Choice(words) if !words.contains(&text) => {
            return Err(format!("`{text}` is not one of {}", words.join(", ")).into());
        }
        Type::Description => labels::check_description(text).map(|()| json!(text))?,
        Type::Selector => json!(text.parse::<Selector>()?.to_string()),
        Type::Mac => json!(text.parse::<MacAddress>()?.to_string()),
        Type::Address => json!(reference::ipv4(text)?.to_string()),
        Type::Range => json!(text.parse::<Ipv4Range>()?.to_string()),
        Type::Subnet => json!(text.parse::<Ipv4Subnet>()?.to_string()),
        Type::Prefix => json!(text.parse::<IpPrefix>()?.to_string()),
        Type::InterfaceAddress => match text.split_once('/') {
            Some((ip, length)) => {
                json!(format!("{}/{}", reference::ipv4(ip)?, number::parse(length, 1..=32_u64)?))
            }
            None => scalar(Type::Address, text)?,
        },
        Type::Vlans => json!(text.parse::<NumberRange>()?.to_string()),
        Type::Exemption => json!(text.parse::<Exemption>()?.to_string()),
        Type::Forward => json!(text.parse::<Forward>()?.to_string()),
        Type::Alias if !is_dns_label(text) => {
            return Err(format!("`{text}` is not a DNS name without dots").into());
        }
        Type::FirewallRule(_) if text.starts_with("from=") || text.starts_with("to=") => {
            return Err("put a rule with a comma in quotes".into());
        }
        Type::FirewallRule(direction) => json!(FirewallRule::parse(direction, text)?.to_string()),
        Type::Secret => {
            json!(text.split_once(':').filter(|(name, file)| name == file).map_or(text, |it| it.0))
        }
        Type::CpuProfile => json!(text.parse::<CpuProfile>()?.to_string()),
        Type::CpuLevel => json!(text.parse::<CpuLevel>()?.to_string()),
        Type::Uuid => json!(text.parse::<uuid::Uuid>()?.to_string()),
        Type::User => json!(reference::new_guest_user(text)?),
        Type::SshKeys => json!(seed::ssh_keys(text.as_bytes())?),
        Type::UserData => json!(String::from_utf8(seed::user_data(text.as_bytes())?)?),
        Type::NetworkConfig => json!(seed::network_config(text.as_bytes())?),
        Type::TimeOfDay => json!(time_of_day(text)?),
        Type::Days => json!(days(text)?.0),
        _ => json!(text),
    })
}

fn list(of: Type, node: &Node) -> Result<Value, BadValue> {
    let (mut items, mut seen) = (Vec::new(), BTreeSet::new());
    // An empty CD drive is printed as an empty name.
    for item in node.items().iter().filter(|item| item.text() != Some("")) {
        items.push(parse(of, item)?);
        // The pool stores repeated addresses, and so prints them.
        if !seen.insert(item.text()) && !matches!(of, Type::Address | Type::Range) {
            return Err(bad(item, format!("`{}` is listed twice", text(item)?)));
        }
    }
    Ok(items.into())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Written,
    Printed,
}

/// Reads the NICs of a printed VM, whose addresses the pool has chosen unless they are marked as fixed.
pub fn printed_nics(node: &Node) -> Result<Value, BadValue> {
    node.items().iter().map(|item| nic(item, Origin::Printed)).collect()
}

fn nic(node: &Node, mut origin: Origin) -> Result<Value, BadValue> {
    let mut nic = json!(Nic { network: node.text().unwrap_or_default().to_owned(), mac: String::new() });
    let mut ip = None;
    for (key, value) in entries(node).into_iter().flatten() {
        match key {
            "network" => nic[key] = parse(Type::Text, value)?,
            "mac" => nic[key] = parse(Type::Mac, value)?,
            "ip" | "options" if value.is_null() => {}
            "ip" => ip = Some(value),
            "options" if entries(value)?.next().is_none() => nic[key] = json!(v1::NicOptions::default()),
            "options" => nic[key] = record(value, NIC_OPTIONS, json!({}))?,
            "guest_addresses" | "filter" => origin = Origin::Printed,
            _ => {
                return Err(bad(
                    value,
                    format!("unknown field `{key}`; a NIC has network, mac, ip and options"),
                ));
            }
        }
    }
    let is_fixed = nic["options"]["fixed_ip"].as_bool().unwrap_or(origin == Origin::Written);
    if let Some(ip) = ip.filter(|_| is_fixed) {
        nic["ip"] = parse(Type::Address, ip)?;
    }
    if is_blank(&nic["network"]) { Err(bad(node, "a NIC needs a `network`")) } else { Ok(nic) }
}

fn label_map(node: &Node) -> Result<Value, BadValue> {
    let mut all = Labels::new();
    for (key, value) in entries(node)? {
        labels::check_label(key, text(value)?).map_err(|error| bad(value, error))?;
        all.insert(key.to_owned(), text(value)?.to_owned());
    }
    labels::check_labels(&all).map(|()| json!(all)).map_err(|error| bad(node, error))
}

fn retention(node: &Node) -> Result<Value, BadValue> {
    let mut rules = Map::new();
    for (rule, count) in entries(node)? {
        if !RETENTION_RULES.contains(&rule) {
            return Err(bad(count, format!("`{rule}` is not one of {}", RETENTION_RULES.join(", "))));
        }
        rules.insert(rule.to_owned(), parse(Type::Number(0, u32::MAX.into()), count)?);
    }
    rules.retain(|_, count| !is_blank(count));
    Ok(rules.into())
}

/// Reads a mapping with these `fields` over their `defaults`, of which null marks a required field.
fn record(node: &Node, fields: Table, mut defaults: Value) -> Result<Value, BadValue> {
    for (written, value) in entries(node)? {
        let Some((key, of)) = fields.iter().find(|(key, _)| written == *key || written == short(key)) else {
            let known: Vec<_> = fields.iter().map(|(key, _)| short(key)).collect();
            return Err(bad(value, format!("`{written}` is not one of {}", known.join(", "))));
        };
        defaults[key] = parse(*of, value)?;
    }
    match fields.iter().find(|(key, _)| defaults.get(key).is_some_and(Value::is_null)) {
        Some((key, _)) => Err(bad(node, format!("`{key}` is missing"))),
        None => Ok(defaults),
    }
}

fn arguments(node: &Node) -> Result<Value, BadValue> {
    if node.text().is_some_and(|line| line.contains(' ')) {
        return Err(bad(node, "write a list of words, such as [sh, -c, \"sleep 5\"]"));
    }
    node.items().iter().map(text).collect()
}

/// Reads an image's name, or takes it from the printed form.
fn image(node: &Node) -> Result<Value, BadValue> {
    let Some(printed) = node.entries() else { return Ok(text(node)?.into()) };
    let mut names = ["reference", "template"].into_iter().filter_map(|key| printed.get(key)?.text());
    Ok(names.find(|name| !name.is_empty()).unwrap_or_default().into())
}

fn health(node: &Node) -> Result<Value, BadValue> {
    let mut defaults = json!(HealthCheck::default());
    defaults["command"] = Value::Null;
    let mut check = record(node, HEALTH, defaults.clone())?;
    for (key, _) in HEALTH {
        if check[key] == 0 {
            check[key] = defaults[key].take();
        }
    }
    Ok(check)
}

fn mount(node: &Node) -> Result<Value, BadValue> {
    let Some(text) = node.text() else {
        let mount = record(node, MOUNT, json!({"volume": null, "path": null, "read_only": false}))?;
        let checked = container::check_volume(mount["volume"].as_str().unwrap_or_default());
        return checked.map(|()| mount).map_err(|error| bad(node, error));
    };
    let parsed = container::mount(text).map_err(|error| bad(node, error))?;
    let mut mount = json!(parsed);
    if parsed.size_bytes > 0 {
        mount["size_bytes"] = parsed.size_bytes.into();
    }
    Ok(mount)
}

fn file(node: &Node) -> Result<Value, BadValue> {
    let mut file = record(node, FILE, json!({"path": null, "mode": container::MODE_DEFAULT}))?;
    if let Some(content) = file["content"].as_str() {
        if content.len() as u64 > container::CONTENT_BYTES_MAX {
            return Err(bad(node, format!("a file has at most {} KiB", container::CONTENT_BYTES_MAX >> 10)));
        }
        file["sha256"] = container::sha256(content.as_bytes()).into();
    }
    Ok(file)
}

/// Reads permission bits, which are printed in decimal, and octal if they begin with 0.
fn mode(text: &str) -> Result<u32, reference::AnyError> {
    match text.parse::<u32>() {
        Ok(decimal) if !text.starts_with('0') => container::mode(&format!("{decimal:o}")),
        _ => container::mode(text.trim_start_matches("0o")),
    }
}

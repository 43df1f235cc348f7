//! Parsers for NIC arguments: a network or NIC, followed by `KEY=VALUE` options.

use crate::{cells::printable, reference};
use proto::nic::{Exemption, Forward};
use proto::traffic::{IpPrefix, NumberRange, SyntaxError, format_all};
use proto::{ByteCount, MacAddress, net::ParseMacError, units::rate, v1};
use std::{net::Ipv4Addr, str::FromStr};

/// The value of one `--net` or `--add-net`: `lan,dmz,mac=…` is two NICs, the second with an option.
#[derive(Debug, Clone)]
pub struct NewNics(pub Vec<v1::Nic>);

/// Error for an invalid NIC argument.
#[derive(Debug, thiserror::Error)]
pub enum ParseNicError {
    #[error("start with the name of a network, such as lan,mac=0a:1b:2c:3d:4e:5f")]
    NoNetwork,
    #[error("name the NIC by its network or MAC address, then the changes, such as lan,net=dmz")]
    NoChange,
    #[error(
        "`{option}` is not an option of a NIC here; use {known}, ip=, also=, vlans=, allow=, guard=, rate=, forward= or alias="
    )]
    UnknownOption { option: String, known: &'static str },
    #[error("option {key} needs exactly one value")]
    NotOneValue { key: String },
    #[error(transparent)]
    Mac(#[from] ParseMacError),
    #[error(transparent)]
    Value(#[from] SyntaxError),
}

/// Stores the value of a NIC option in `field`. Fails if the value is empty or the option was already given.
fn set(field: &mut String, key: &str, value: String) -> Result<(), ParseNicError> {
    if !field.is_empty() || value.is_empty() {
        return Err(ParseNicError::NotOneValue { key: key.to_owned() });
    }
    *field = value;
    Ok(())
}

fn mac(text: &str) -> Result<String, ParseMacError> {
    Ok(text.parse::<MacAddress>()?.to_string())
}

fn name(text: &str) -> String {
    let Ok(name) = reference::name(text);
    name
}

/// The help for the options of `--net` and `--nic`.
pub const OPTIONS_HELP: &str = "NIC options:
  mac=MAC                 MAC address
  ip=ADDRESS|auto|manual  Fixed address; with manual, a container configures the NIC itself
  also=ADDRESS,…          Further addresses or subnets, which VMs may share
  rate=SIZE               Bytes per second in each direction
  forward=tcp/80:8080,…   Port forwards, on a private or NAT network
  alias=NAME              Further name on the network; may be repeated
  vlans=10,20-29          VLAN tags that pass (admins)
  allow=KIND,…            Lift rules of the guard: dhcp-server, router, any-mac (admins)
  guard=on|off            The anti-spoofing guard (admins)
`none` clears a list or the rate.";

fn push<T: FromStr<Err = SyntaxError> + ToString>(
    list: &mut Vec<String>,
    value: &str,
) -> Result<(), SyntaxError> {
    if value != "none" {
        list.push(value.parse::<T>()?.to_string());
    }
    Ok(())
}

/// Records an option other than `net`.
fn set_option(
    change: &mut v1::NicChange,
    key: &str,
    value: &str,
    known: &'static str,
) -> Result<(), ParseNicError> {
    let mut options = change.options.clone().unwrap_or_default();
    let fields: &[&str] = match (key, value) {
        ("mac", _) => return set(&mut change.mac, key, mac(value)?),
        ("ip", "auto") => &["fixed_ip", "manual_ip"],
        ("ip", "manual") => {
            options.manual_ip = true;
            &["manual_ip"]
        }
        ("ip", _) => {
            value.parse::<Ipv4Addr>().map_err(|_| {
                SyntaxError::new(value, "an IPv4 address without a prefix length, auto or manual")
            })?;
            set(&mut change.ip, key, value.to_owned())?;
            options.fixed_ip = true;
            &["fixed_ip"]
        }
        ("also", _) => push::<IpPrefix>(&mut options.also, value).map(|()| &["also"])?,
        ("vlans", _) => push::<NumberRange>(&mut options.vlans, value).map(|()| &["vlans"])?,
        ("allow", _) => push::<Exemption>(&mut options.allow, value).map(|()| &["allow"])?,
        ("forward", _) => push::<Forward>(&mut options.forwards, value).map(|()| &["forwards"])?,
        ("alias", _) => {
            options.aliases.extend((value != "none").then(|| value.to_owned()));
            &["aliases"]
        }
        ("guard", "on" | "off") => {
            options.guard_off = value == "off";
            &["guard_off"]
        }
        ("guard", _) => return Err(SyntaxError::new(value, "on or off").into()),
        ("rate", "none") => &["rate_bytes_per_s"],
        ("rate", _) => {
            options.rate_bytes_per_s =
                rate::parse(value).map_err(|_| SyntaxError::new(value, "a rate such as 100MiB"))?.0;
            &["rate_bytes_per_s"]
        }
        _ => return Err(ParseNicError::UnknownOption { option: key.to_owned(), known }),
    };
    change.options = Some(options);
    change.fields.extend(format_all(fields));
    Ok(())
}

/// Splits an argument into keys and values. A bare word continues the list before it if it looks like one of its
/// values; otherwise it has no key.
fn parts(text: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    text.split(',').map(str::trim).scan(None, |key, part| {
        let continues = match *key {
            Some("also" | "vlans" | "forward") => {
                part.contains([':', '/']) || !part.contains(char::is_alphabetic)
            }
            Some("allow") => part.parse::<Exemption>().is_ok(),
            _ => false,
        };
        let (own, value) = part.split_once('=').unzip();
        *key = own.or(key.filter(|_| continues));
        Some((*key, value.unwrap_or(part)))
    })
}

/// Parses `NETWORK[,OPTION…][,NETWORK…]`.
///
/// # Errors
/// An option is unknown, is repeated, or has a bad value.
pub fn new_nics(text: &str) -> Result<NewNics, ParseNicError> {
    let mut nics: Vec<v1::NicChange> = Vec::new();
    for part in parts(text) {
        match part {
            (None, network) => nics.push(v1::NicChange { network: name(network), ..Default::default() }),
            (Some(key), value) => {
                set_option(nics.last_mut().ok_or(ParseNicError::NoNetwork)?, key, value, "mac=MAC")?
            }
        }
    }
    let new = |v1::NicChange { network, mac, ip, options, .. }| v1::Nic {
        network,
        mac,
        ip,
        options,
        ..Default::default()
    };
    Ok(NewNics(nics.into_iter().map(new).collect()))
}

/// Parses `NIC,OPTION…`.
///
/// # Errors
/// There is no option, or one is unknown, is repeated, or has a bad value.
pub fn change(text: &str) -> Result<v1::NicChange, ParseNicError> {
    const KNOWN: &str = "net=NETWORK, mac=MAC";
    let named = text.split_once(',').filter(|(nic, _)| !nic.contains('='));
    let (nic, options) = named.ok_or(ParseNicError::NoChange)?;
    let mut change = v1::NicChange { nic: name(nic), ..v1::NicChange::default() };
    for part in parts(options) {
        match part {
            (Some(key @ "net"), value) => set(&mut change.network, key, name(value))?,
            (Some(key), value) => set_option(&mut change, key, value, KNOWN)?,
            (None, word) => {
                return Err(ParseNicError::UnknownOption { option: word.to_owned(), known: KNOWN });
            }
        }
    }
    Ok(change)
}

/// Formats a NIC's options as `--nic` takes them.
fn format_options(nic: &v1::Nic) -> Option<String> {
    let options = nic.options.as_ref()?;
    let text = |is_set: bool, text: &str| if is_set { text.to_owned() } else { String::new() };
    let all = [
        ("ip", text(options.fixed_ip, &nic.ip)),
        ("ip", text(options.manual_ip, "manual")),
        ("also", options.also.join(",")),
        ("vlans", options.vlans.join(",")),
        ("allow", options.allow.join(",")),
        ("guard", text(options.guard_off, "off")),
        (
            "rate",
            text(
                options.rate_bytes_per_s > 0,
                &ByteCount(options.rate_bytes_per_s).to_string().replace(' ', ""),
            ),
        ),
        ("forward", options.forwards.join(",")),
        ("alias", options.aliases.join(",alias=")),
    ];
    Some(
        all.iter()
            .filter(|it| !it.1.is_empty())
            .fold(nic.network.clone(), |line, (key, value)| format!("{line},{key}={value}")),
    )
}

/// Returns the rows of `vm show` about NIC options, the firewall and dropped frames.
pub fn rows(vm: &v1::Vm) -> Vec<(&'static str, String)> {
    let mut rows: Vec<_> =
        vm.nics.iter().filter_map(format_options).map(|text| ("NIC OPTIONS", text)).collect();
    rows.extend((!vm.rule_sets.is_empty()).then(|| ("FIREWALL", vm.rule_sets.join(","))));
    for (network, filter) in vm.nics.iter().filter_map(|nic| Some((&nic.network, nic.filter.as_ref()?))) {
        for v1::DroppedFrames { reason, frames, allowed_by } in &filter.dropped {
            let remedy =
                if allowed_by.is_empty() { String::new() } else { format!(" (allowed by {allowed_by})") };
            rows.push(("DROPPED", printable(&format!("{network}: {frames} {reason}{remedy}"))));
        }
        rows.extend(
            filter.refused.iter().map(|packet| ("REFUSED", printable(&format!("{network}: {packet}")))),
        );
    }
    rows
}

/// Flattens the NICs of all arguments, preserving their order.
pub fn all(values: Vec<NewNics>) -> Vec<v1::Nic> {
    values.into_iter().flat_map(|value| value.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_belongs_to_the_network_before_it() {
        let NewNics(nics) = new_nics("lan, dmz,mac=0A:00:00:00:00:07,wan").unwrap();
        let read: Vec<_> = nics.iter().map(|nic| (nic.network.as_str(), nic.mac.as_str())).collect();
        assert_eq!(read, [("lan", ""), ("dmz", "0a:00:00:00:00:07"), ("wan", "")]);
        let v1::NicChange { nic, network, mac, .. } = change("lan,mac=0a:00:00:00:00:07,net=dmz").unwrap();
        assert_eq!([nic, network, mac], ["lan", "dmz", "0a:00:00:00:00:07"]);
    }

    #[test]
    fn lists_continue_after_a_comma_and_are_printed_as_written() {
        let text = "lan,ip=10.0.0.5,also=10.0.0.8/30,fd00::1,vlans=10,20-29,allow=router,any-mac,rate=1MiB,forward=tcp/80,udp/53:5353";
        let NewNics(nics) = new_nics(&format!("{text},dmz")).unwrap();
        assert_eq!(nics.iter().map(format_options).collect::<Vec<_>>(), [Some(text.to_owned()), None]);
        assert_eq!(change("lan,also=none").unwrap().fields, ["also"]);
    }

    #[test]
    fn bad_options_are_refused_with_the_right_form() {
        let cases = [
            (new_nics("mac=0a:00:00:00:00:07").map(drop), "name of a network"),
            (new_nics("lan,net=dmz").map(drop), "use mac=MAC"),
            (new_nics("lan,mac=ff:ff:ff:ff:ff:ff").map(drop), "not a valid unicast MAC address"),
            (change("lan").map(drop), "lan,net=dmz"),
            (change("net=dmz,mac=0a:00:00:00:00:07").map(drop), "name the NIC"),
            (change("lan,dmz").map(drop), "net=NETWORK"),
            (change("lan,net=").map(drop), "one value"),
            (change("lan,net=a,net=b").map(drop), "one value"),
        ];
        for (refused, remedy) in cases {
            let refused = refused.unwrap_err().to_string();
            assert!(refused.contains(remedy), "{refused}");
        }
    }
}

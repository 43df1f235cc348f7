//! Parsers for NIC arguments: a network or NIC, followed by `KEY=VALUE` options.

use crate::reference;
use proto::{MacAddress, net::ParseMacError, v1};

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
    #[error("`{option}` is not an option of a NIC here; use {known}")]
    UnknownOption { option: String, known: &'static str },
    #[error("option {key} needs exactly one value")]
    NotOneValue { key: String },
    #[error(transparent)]
    Mac(#[from] ParseMacError),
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

/// Parses `NETWORK[,mac=MAC][,NETWORK…]`.
///
/// # Errors
/// An option is unknown, is repeated, or has a bad value.
pub fn new_nics(text: &str) -> Result<NewNics, ParseNicError> {
    let mut nics: Vec<v1::Nic> = Vec::new();
    for part in text.split(',').map(str::trim) {
        match part.split_once('=') {
            None => nics.push(v1::Nic { network: name(part), ..v1::Nic::default() }),
            Some((key @ "mac", value)) => {
                set(&mut nics.last_mut().ok_or(ParseNicError::NoNetwork)?.mac, key, mac(value)?)?;
            }
            Some(_) => {
                return Err(ParseNicError::UnknownOption { option: part.to_owned(), known: "mac=MAC" });
            }
        }
    }
    Ok(NewNics(nics))
}

/// Parses `NIC[,net=NETWORK][,mac=MAC]`.
///
/// # Errors
/// There is no option, or one is unknown, is repeated, or has a bad value.
pub fn change(text: &str) -> Result<v1::NicChange, ParseNicError> {
    let named = text.split_once(',').filter(|(nic, _)| !nic.contains('='));
    let (nic, options) = named.ok_or(ParseNicError::NoChange)?;
    let mut change = v1::NicChange { nic: name(nic), ..v1::NicChange::default() };
    for option in options.split(',').map(str::trim) {
        match option.split_once('=') {
            Some((key @ "net", value)) => set(&mut change.network, key, name(value))?,
            Some((key @ "mac", value)) => set(&mut change.mac, key, mac(value)?)?,
            _ => {
                return Err(ParseNicError::UnknownOption {
                    option: option.to_owned(),
                    known: "net=NETWORK or mac=MAC",
                });
            }
        }
    }
    Ok(change)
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
        let v1::NicChange { nic, network, mac } = change("lan,mac=0a:00:00:00:00:07,net=dmz").unwrap();
        assert_eq!([nic, network, mac], ["lan", "dmz", "0a:00:00:00:00:07"]);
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

//! Host addresses: `192.0.2.1:7443`, or without the port if it is the default.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The port used when an address names none.
pub const PORT_DEFAULT: u16 = 7443;

/// The error for a string that is not a valid host address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not the address of a host; write IP:PORT, such as 192.0.2.1:7443 or [2001:db8::1]:7443")]
pub struct ParseEndpointError {
    /// The input that could not be parsed.
    pub text: String,
}

/// Parses a host address.
///
/// # Errors
/// Fails unless the text is an IP address with an optional port; names are not resolved. An IPv6 address without
/// brackets that ends in the default port is rejected as ambiguous.
pub fn parse(text: &str) -> Result<SocketAddr, ParseEndpointError> {
    let trimmed = text.trim();
    let in_brackets = || trimmed.strip_prefix('[')?.strip_suffix(']')?.parse::<Ipv6Addr>().ok();
    let alone = || trimmed.parse::<IpAddr>().ok().or_else(|| in_brackets().map(IpAddr::V6));
    let has_port = |address: &IpAddr| {
        address.is_ipv6()
            && trimmed.strip_suffix(&PORT_DEFAULT.to_string()).is_some_and(|it| it.ends_with(':'))
    };
    let with_default = || alone().filter(|address| !has_port(address)).map(|ip| (ip, PORT_DEFAULT).into());
    let address = trimmed.parse().ok().or_else(with_default);
    address.ok_or_else(|| ParseEndpointError { text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_port_need_not_be_written() {
        for (text, address) in [
            ("192.0.2.1:9000", "192.0.2.1:9000"),
            ("192.0.2.1", "192.0.2.1:7443"),
            (" 192.0.2.1\r", "192.0.2.1:7443"),
            ("::1", "[::1]:7443"),
            ("[::1]", "[::1]:7443"),
            ("[2001:db8::1]:80", "[2001:db8::1]:80"),
        ] {
            assert_eq!(parse(text), Ok(address.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn what_is_no_address_or_has_two_readings_is_refused_with_the_form_to_write() {
        for bad in [
            "",
            "h1:7443",
            "https://192.0.2.1:7443",
            ":7443",
            "::1:7443",
            "192.0.2.1:",
            "192.0.2.1:99999",
            "7443",
        ] {
            let error = parse(bad).unwrap_err().to_string();
            assert!(error.contains(&format!("`{bad}`")) && error.contains("192.0.2.1:7443"), "{error}");
        }
    }
}

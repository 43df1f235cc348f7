//! The options of a NIC.

use crate::traffic::{IpPrefix, NumberRange, Service, SyntaxError, protocol_name};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The options of a NIC. All but `manual_ip` take effect at once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NicOptions {
    /// The user chose the address, so the pool never changes it.
    pub fixed_ip: bool,
    /// A container's agent runs no DHCP client on the NIC.
    pub manual_ip: bool,
    /// Further addresses from which the guest may send.
    pub also: Vec<IpPrefix>,
    /// VLAN tags that pass.
    pub vlans: Vec<NumberRange>,
    pub allow: Vec<Exemption>,
    pub guard_off: bool,
    /// The limit in each direction, or 0 for none.
    pub rate_bytes_per_s: u64,
    pub forwards: Vec<Forward>,
    /// Further names of the VM on the NIC's network.
    pub aliases: Vec<String>,
}

impl NicOptions {
    pub const NONE: Self = Self {
        fixed_ip: false,
        manual_ip: false,
        also: Vec::new(),
        vlans: Vec::new(),
        allow: Vec::new(),
        guard_off: false,
        rate_bytes_per_s: 0,
        forwards: Vec::new(),
        aliases: Vec::new(),
    };

    /// Returns the options that the VM's process enforces.
    #[must_use]
    pub fn enforced(&self) -> Self {
        Self { fixed_ip: false, manual_ip: false, forwards: Vec::new(), aliases: Vec::new(), ..self.clone() }
    }

    /// Returns the options of a copy of the NIC, which gets none of its addresses, names and privileges.
    #[must_use]
    pub fn of_copy(&self) -> Self {
        Self { manual_ip: self.manual_ip, rate_bytes_per_s: self.rate_bytes_per_s, ..Self::NONE }
    }
}

/// A rule of the anti-spoofing guard that an admin has lifted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exemption {
    DhcpServer,
    /// IP packets from any address, router advertisements and redirects.
    Router,
    AnyMac,
}

impl fmt::Display for Exemption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DhcpServer => "dhcp-server",
            Self::Router => "router",
            Self::AnyMac => "any-mac",
        })
    }
}

impl FromStr for Exemption {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let known =
            [Self::DhcpServer, Self::Router, Self::AnyMac].into_iter().find(|it| it.to_string() == text);
        known.ok_or_else(|| SyntaxError::new(text, "dhcp-server, router or any-mac"))
    }
}

/// A port forward from a network's outside address, written `tcp/443:8443`. A range keeps its port numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    pub protocol: u8,
    pub public: NumberRange,
    pub guest: NumberRange,
}

impl Forward {
    /// Returns whether two forwards need the same outside port.
    #[must_use]
    pub fn collides_with(self, other: Self) -> bool {
        self.protocol == other.protocol && self.public.overlaps(other.public)
    }
}

impl FromStr for Forward {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let invalid = || {
            SyntaxError::new(
                text,
                "a forward such as tcp/80, tcp/443:8443 or udp/5000-5009; a range keeps its ports",
            )
        };
        let (service, guest) =
            text.split_once(':').map_or((text, None), |(service, guest)| (service, Some(guest)));
        let Ok(Service { protocol: Some(protocol), ports: Some(public) }) = service.parse() else {
            return Err(invalid());
        };
        let guest = guest.map_or(Ok(public), str::parse)?;
        let is_valid = guest == public || [guest, public].iter().all(|it| it.first == it.last);
        is_valid.then_some(Self { protocol, public, guest }).ok_or_else(invalid)
    }
}

impl fmt::Display for Forward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", protocol_name(self.protocol), self.public)?;
        if self.guest == self.public { Ok(()) } else { write!(f, ":{}", self.guest) }
    }
}

/// Returns whether a name is one DNS label. A name with dots could shadow a public one.
#[must_use]
pub fn is_dns_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        && !name.eq_ignore_ascii_case("localhost")
}

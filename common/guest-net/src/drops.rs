//! The reasons for which a NIC drops frames.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Malformed,
    SourceMac,
    SourceIp,
    ArpSender,
    DhcpServer,
    RouterMessage,
    Vlan,
    EtherType,
    Ipv6Off,
    FirewallIn,
    FirewallOut,
    TableFull,
}

impl Reason {
    /// Returns the reason's name in the API and the metrics, and the setting that would let the frames pass.
    #[must_use]
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Malformed => ("malformed", ""),
            Self::SourceMac => ("source-mac", "allow=any-mac"),
            Self::SourceIp => ("source-ip", "also=ADDRESS or allow=router"),
            Self::ArpSender => ("arp-sender", "also=ADDRESS"),
            Self::DhcpServer => ("dhcp-server", "allow=dhcp-server"),
            Self::RouterMessage => ("router-advertisement", "allow=router"),
            Self::Vlan => ("vlan", "vlans=ID"),
            Self::EtherType => ("ethertype", "guard=off"),
            Self::Ipv6Off => ("ipv6-off", "net set --ipv6 lan"),
            Self::FirewallIn => ("firewall-in", "an --in rule"),
            Self::FirewallOut => ("firewall-out", "an --out rule"),
            Self::TableFull => ("connection-table-full", "rules for both directions"),
        }
    }
}

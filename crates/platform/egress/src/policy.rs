//! The addresses that a tenant's URL may lead to.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use ipnet::IpNet;

/// The special-purpose networks of RFC 6890 and its successors. Of IPv6, all outside `2000::/3` is special.
static SPECIAL: LazyLock<[IpNet; 22]> = LazyLock::new(|| {
    [
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "168.63.129.16/32", // A public address at which Azure offers services to its machines.
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.88.99.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "198.51.100.0/24",
        "203.0.113.0/24",
        "224.0.0.0/3",
        "::/3",
        "2001::/23",
        "2001:db8::/32",
        "2002::/16",
        "3fff::/20",
        "4000::/2",
        "8000::/1",
    ]
    .map(|text| text.parse().expect("these are networks"))
});

/// The first 96 bits of the addresses by which NAT64 reaches IPv4 (RFC 6052).
const NAT64: u128 = 0x0064_ff9b << 64;

/// Parses a network such as `10.0.0.0/8`, or one address. IPv4 within IPv6 becomes IPv4.
pub fn network(text: &str) -> Option<IpNet> {
    let of_address = || text.parse::<IpAddr>().ok().map(IpNet::from);
    let network = text.parse::<IpNet>().ok().or_else(of_address)?.trunc();
    match network.addr().to_canonical() {
        address if address == network.addr() => Some(network),
        address => IpNet::new(address, network.prefix_len().checked_sub(96)?).ok(),
    }
}

pub(crate) struct Policy {
    allowed: Vec<IpNet>,
}

impl Policy {
    pub(crate) fn allowing(allowed: Vec<IpNet>) -> Self {
        Self { allowed }
    }

    /// Whether the address is public, or in a network that the operator allows. `is_own` tells whether it belongs to this
    /// machine, whose public address leads behind its firewall.
    pub(crate) fn permits(&self, address: IpAddr, is_own: impl FnOnce() -> bool) -> bool {
        let address = match address.to_canonical() {
            IpAddr::V6(ip) if ip.to_bits() >> 32 == NAT64 => {
                Ipv4Addr::from_bits(ip.to_bits() as u32).into()
            }
            address => address,
        };
        let is_in = |networks: &[IpNet]| networks.iter().any(|it| it.contains(&address));
        is_in(&self.allowed) || !(is_in(&*SPECIAL) || is_own())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_addresses_and_allowed_networks_are_permitted() {
        let policy = Policy::allowing(vec![network("10.1.2.3/16").unwrap()]);
        let permits = |text: &str, is_own| policy.permits(text.parse().unwrap(), || is_own);
        let forbidden = "0.0.0.0 127.0.0.2 10.2.0.1 172.31.0.1 192.168.1.1 169.254.1.1 100.64.0.1 224.0.0.1 \
            255.255.255.255 :: ::1 fe80::1 fd00::1 ff02::1 ::ffff:127.0.0.1 ::127.0.0.1 64:ff9b::10.0.0.1 2002:7f00:1::";
        for address in forbidden.split(' ') {
            assert!(!permits(address, false), "{address}");
        }
        for address in [
            "172.32.0.1",
            "2a00::1",
            "::ffff:11.0.0.1",
            "64:ff9b::11.0.0.1",
        ] {
            assert!(
                permits(address, false) && !permits(address, true),
                "{address}"
            );
        }
        assert!(permits("10.1.255.1", true));
    }

    #[test]
    fn a_network_has_one_spelling() {
        assert_eq!(network("::ffff:10.1.2.3/112"), "10.1.0.0/16".parse().ok());
        assert_eq!(network("::1"), "::1/128".parse().ok());
        assert_eq!(network("10.0.0.0/33"), None);
    }
}

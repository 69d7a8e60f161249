//! The host of an ACL: an IP address, or a range in CIDR notation (RFC 4632, RFC 4291).

use std::net::IpAddr;

/// The addresses that begin with the same bits. A single address is a range of one.
#[derive(Debug, Clone, Copy)]
pub struct AddressRange {
    network: IpAddr,
    /// How many trailing bits may differ from `network`.
    host_bits: u32,
}

impl AddressRange {
    /// Parses `ADDRESS` or `ADDRESS/PREFIX_LENGTH`. Bits after the prefix are ignored, as in Kafka.
    pub fn parse(text: &str) -> Option<Self> {
        let Some((address, prefix)) = text.split_once('/') else {
            return Some(Self {
                network: text.parse::<IpAddr>().ok()?.to_canonical(),
                host_bits: 0,
            });
        };
        let network: IpAddr = address.parse().ok()?;
        // `parse` alone would accept a sign.
        let prefix = prefix.parse().ok().filter(|_| !prefix.starts_with('+'))?;
        let address_bits: u32 = if network.is_ipv4() { 32 } else { 128 };
        let host_bits = address_bits.checked_sub(prefix)?;
        // IPv4 clients of an IPv6 listener are compared by their IPv4 address, so a range of
        // IPv4-mapped addresses must be converted too.
        let network = if host_bits <= 32 { network.to_canonical() } else { network };
        Some(Self { network, host_bits })
    }

    fn contains(self, address: IpAddr) -> bool {
        let different = match (self.network, address.to_canonical()) {
            (IpAddr::V4(ours), IpAddr::V4(other)) => u128::from(ours.to_bits() ^ other.to_bits()),
            (IpAddr::V6(ours), IpAddr::V6(other)) => ours.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        different.unbounded_shr(self.host_bits) == 0
    }
}

/// Whether the host of an ACL covers a client's address.
pub(super) fn matches(acl_host: &str, client: &str) -> bool {
    // An IPv4 address has only one spelling, so most ACLs need no parsing.
    acl_host == client
        || acl_host.contains(['/', ':'])
            && AddressRange::parse(acl_host)
                .is_some_and(|range| client.parse().is_ok_and(|client| range.contains(client)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_covers_exactly_the_addresses_with_its_prefix() {
        for (range, inside, outside) in [
            ("10.1.0.0/16", ["10.1.0.0", "10.1.255.255"], ["10.0.255.255", "10.2.0.0"]),
            ("10.1.2.3/23", ["10.1.2.0", "::ffff:10.1.3.255"], ["10.1.1.255", "10.1.4.0"]),
            ("10.1.2.3/32", ["10.1.2.3", "::ffff:10.1.2.3"], ["10.1.2.2", "::10.1.2.3"]),
            ("0.0.0.0/0", ["0.0.0.0", "255.255.255.255"], ["::1", ""]),
            (
                "2001:db8::/33",
                ["2001:db8::", "2001:db8:7fff::1"],
                ["2001:db8:8000::", "32.1.13.184"],
            ),
            ("0:0:0:0:0:0:0:1/128", ["::1", "0::1"], ["::", "0.0.0.1"]),
            ("::/0", ["::", "ffff::1"], ["10.0.0.1", "::ffff:10.0.0.1"]),
            ("::ffff:10.0.0.0/104", ["10.0.0.0", "10.255.0.1"], ["11.0.0.0", "::10.0.0.1"]),
        ] {
            assert!(inside.iter().all(|client| matches(range, client)), "{range}");
            assert!(!outside.iter().any(|client| matches(range, client)), "{range}");
        }
    }

    #[test]
    fn only_addresses_and_ranges_are_parsed() {
        let malformed = "10.0.0.0/33 ::/129 10.0.0.0/ /8 10.0.0.0/+8 10.0.0.0/-1 10.0.0.0/8/8 10/8 \
                         10.0.0.* 010.0.0.1 localhost [::1] fe80::1%eth0 10.0.0.1:9092 */0";
        for text in malformed.split(' ') {
            assert!(AddressRange::parse(text).is_none(), "{text}");
        }
    }
}

//! Detects two brokers that advertise the same address. Clients would reach only one of them.

use std::net::IpAddr;

use metadata::Endpoint;
use metadata::record::BrokerRecord;

/// Returns an endpoint of `new` that `other` also advertises.
///
/// Brokers on different machines may each have a listener for local clients on the same loopback
/// port. They are recognized by their other endpoints, which are not on loopback.
pub(crate) fn shared_endpoint<'a>(
    new: &'a BrokerRecord,
    other: &BrokerRecord,
) -> Option<&'a Endpoint> {
    let is_remote = |broker: &BrokerRecord| broker.endpoints.iter().any(|it| !is_loopback(it));
    let on_different_machines = is_remote(new) && is_remote(other);
    new.endpoints.iter().find(|own| {
        let is_same =
            |it: &Endpoint| it.port == own.port && it.host.eq_ignore_ascii_case(&own.host);
        other.endpoints.iter().any(is_same) && !(on_different_machines && is_loopback(own))
    })
}

fn is_loopback(endpoint: &Endpoint) -> bool {
    endpoint.host.eq_ignore_ascii_case("localhost")
        || endpoint.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use protocol::{BrokerId, BrokerState};

    use super::*;

    fn broker(addresses: &str) -> BrokerRecord {
        let endpoint = |address: &str| {
            let (host, port) = address.split_once(':').unwrap();
            Endpoint { listener: "L".into(), host: host.into(), port: port.parse().unwrap() }
        };
        BrokerRecord {
            broker: BrokerId::new(1).unwrap(),
            directory: [0; 16],
            endpoints: addresses.split(' ').map(endpoint).collect(),
            rack: None,
            epoch: 0,
            state: BrokerState::Serving,
            served: 0,
        }
    }

    #[test]
    fn only_loopback_listeners_of_different_machines_may_be_equal() {
        for (new, other, shared_port) in [
            ("a:1 a:2", "b:1 b:2", None),
            ("a:1 a:2", "A:2 a:3", Some(2)),
            ("127.0.0.1:1 a:2", "127.0.0.1:1 b:2", None),
            ("localhost:1 localhost:2", "localhost:1 localhost:3", Some(1)),
        ] {
            let found = shared_endpoint(&broker(new), &broker(other)).map(|it| it.port);
            assert_eq!(found, shared_port, "{new} and {other}");
        }
    }
}

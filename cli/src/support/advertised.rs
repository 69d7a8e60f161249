//! Rejects advertised addresses to which no client or broker can connect.

use std::net::{IpAddr, SocketAddr};

use broker::config::{BrokerConfig, WireProtocol};

use crate::support::error::CliError;

/// Checks the advertised address of every listener. A wildcard listener without one is advertised
/// as `localhost`, which is an error only if `is_in_cluster`.
pub(crate) fn check(config: &BrokerConfig, is_in_cluster: bool) -> Result<(), CliError> {
    let built_in = [("--kafka", config.kafka), ("--native", config.native)];
    let built_in = built_in.map(|(name, address)| (name.to_owned(), address, None));
    let others = config.listeners.iter().filter(|it| it.wire_protocol != WireProtocol::Admin);
    let others =
        others.map(|it| (format!("listener {}", it.name), it.address, it.advertise.as_ref()));
    for (name, address, own) in built_in.into_iter().chain(others) {
        if let Some(problem) =
            problem(&name, address, own.or(config.advertise.as_ref()), is_in_cluster)
        {
            return Err(CliError::Usage(problem));
        }
    }
    Ok(())
}

fn problem(
    name: &str,
    address: SocketAddr,
    advertised: Option<&(String, u16)>,
    is_in_cluster: bool,
) -> Option<String> {
    let Some((host, port)) = advertised else {
        return (is_in_cluster && address.ip().is_unspecified()).then(|| {
            format!(
                "{name} {address} listens on every interface, so clients and other brokers need a \
                 host name for it: set --advertise HOST:PORT"
            )
        });
    };
    let is_wildcard = host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    (is_wildcard || *port == 0 || host.contains([' ', '/', ','])).then(|| {
        format!(
            "clients cannot connect to the advertised address {host}:{port}; advertise this \
             machine's host name and port, such as broker-1.example.com:9092"
        )
    })
}

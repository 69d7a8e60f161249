//! The broker and coordinator ids that an inter-broker certificate is valid for.
//!
//! They are listed as subject alternative names, such as `broker-1.corelog-member`. A certificate
//! without such names is valid for any node, so that a set of pods can share one.

use std::fmt;
use std::str::FromStr;

use rustls::pki_types::CertificateDer;

use crate::tls::MEMBER;

/// A broker or coordinator id, written as `broker-1` or `coordinator-1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Node {
    /// A broker, by its `node.id`.
    Broker(i32),
    /// A coordinator, by its configured id.
    Coordinator(u32),
}

impl Node {
    /// Returns the DNS name that identifies this node in a certificate.
    pub fn dns_name(self) -> String {
        format!("{self}.{MEMBER}")
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker(id) => write!(f, "broker-{id}"),
            Self::Coordinator(id) => write!(f, "coordinator-{id}"),
        }
    }
}

impl FromStr for Node {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let node = match text.split_once('-') {
            Some(("broker", id)) => id.parse().ok().filter(|id| *id >= 0).map(Self::Broker),
            Some(("coordinator", id)) => id.parse().ok().map(Self::Coordinator),
            _ => None,
        };
        node.ok_or_else(|| format!("{text:?} is neither broker-ID nor coordinator-ID"))
    }
}

/// The node ids that a peer may claim. The default allows any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedNodes(Option<Vec<Node>>);

impl AllowedNodes {
    /// Reads the allowed nodes from a certificate. An unrecognized name under [`MEMBER`] also
    /// restricts the certificate but allows no node.
    pub fn of(certificate: Option<&CertificateDer<'_>>) -> Self {
        let Some(certificate) = certificate else { return Self::default() };
        match webpki::EndEntityCert::try_from(certificate) {
            Ok(certificate) => Self::named(certificate.valid_dns_names()),
            Err(_) => Self(Some(Vec::new())),
        }
    }

    fn named<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let names = names.map(str::to_ascii_lowercase);
        let node = |name: String| Some(name.strip_suffix(MEMBER)?.strip_suffix('.')?.parse().ok());
        let nodes: Vec<Option<Node>> = names.filter_map(node).collect();
        Self((!nodes.is_empty()).then(|| nodes.into_iter().flatten().collect()))
    }

    /// Checks that the peer may act as `node`.
    ///
    /// # Errors
    /// Fails with a one-line message if the certificate names only other nodes.
    pub fn check(&self, node: Node) -> Result<(), String> {
        self.check_any(&node, |named| *named == node)
    }

    /// Checks that the peer may act as some coordinator.
    ///
    /// # Errors
    /// Fails with a one-line message if the certificate is restricted and names no coordinator.
    pub fn check_coordinator(&self) -> Result<(), String> {
        self.check_any(&"a coordinator", |named| matches!(named, Node::Coordinator(_)))
    }

    fn check_any(
        &self,
        wanted: &dyn fmt::Display,
        fits: impl Fn(&Node) -> bool,
    ) -> Result<(), String> {
        let Some(nodes) = self.0.as_ref().filter(|nodes| !nodes.iter().any(fits)) else {
            return Ok(());
        };
        let names: Vec<String> = nodes.iter().map(Node::to_string).collect();
        let names = if names.is_empty() { "no known node".to_owned() } else { names.join(" and ") };
        Err(format!("the certificate is for {names}, not for {wanted}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_allows_its_named_nodes_or_any_if_none() {
        let requested = [Node::Broker(1), Node::Broker(11), Node::Coordinator(1)];
        for (names, expected) in [
            ("corelog-member localhost broker-1 my-corelog-member", [true, true, true]),
            ("corelog-member broker-1.corelog-member", [true, false, false]),
            ("Broker-11.Corelog-Member coordinator-1.corelog-member", [false, true, true]),
            ("corelog-member witness-1.corelog-member", [false, false, false]),
        ] {
            let nodes = AllowedNodes::named(names.split(' '));
            assert_eq!(requested.map(|node| nodes.check(node).is_ok()), expected, "{names}");
            assert_eq!(nodes.check_coordinator().is_ok(), expected[2], "{names}");
        }
    }
}

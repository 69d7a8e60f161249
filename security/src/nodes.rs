//! Which brokers and coordinators a member's certificate is for.
//!
//! They stand among its subject alternative names, as `broker-1.corelog-member`. A certificate that names none is for any: a set of
//! pods, say, shares one.

use std::fmt;
use std::str::FromStr;

use rustls::pki_types::CertificateDer;

use crate::tls::MEMBER;

/// A broker or a coordinator, by its id. Written `broker-1`, `coordinator-1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Node {
    /// What Kafka calls `node.id`.
    Broker(i32),
    /// The number it is started with.
    Coordinator(u32),
}

impl Node {
    /// How a certificate names it.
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

/// As whom somebody may speak. By default as anybody.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Nodes(Option<Vec<Node>>);

impl Nodes {
    /// What a certificate says. A name below [`MEMBER`] that is not understood binds it, too, and allows nothing.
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

    /// Whether its holder may speak as `node`.
    ///
    /// # Errors
    /// Why not, in one line.
    pub fn check(&self, node: Node) -> Result<(), String> {
        self.check_any(&node, |named| *named == node)
    }

    /// Whether its holder may speak as a coordinator at all.
    ///
    /// # Errors
    /// Why not, in one line.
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
    fn a_certificate_is_for_the_nodes_that_it_names_or_for_any() {
        let asked = [Node::Broker(1), Node::Broker(11), Node::Coordinator(1)];
        for (names, expected) in [
            ("corelog-member localhost broker-1 my-corelog-member", [true, true, true]),
            ("corelog-member broker-1.corelog-member", [true, false, false]),
            ("Broker-11.Corelog-Member coordinator-1.corelog-member", [false, true, true]),
            ("corelog-member witness-1.corelog-member", [false, false, false]),
        ] {
            let nodes = Nodes::named(names.split(' '));
            assert_eq!(asked.map(|node| nodes.check(node).is_ok()), expected, "{names}");
            assert_eq!(nodes.check_coordinator().is_ok(), expected[2], "{names}");
        }
    }
}

//! The identity in a certificate: a node or a client of a cluster.
//!
//! A node is `duractor://CLUSTER/node/N`, and a client is `duractor://CLUSTER/client/NAME`. Links
//! address both as a [`Member`], so all code that sends frames works for both. Numbers from
//! [`FIRST_CLIENT`] upwards belong to clients, and each client process draws a random one. A
//! certificate of one kind is never accepted as the other.

use duractor_journal::{Member, NodeId, env::Entropy};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The lowest client number. Nodes have the numbers below it.
pub const FIRST_CLIENT: u32 = 1 << 31;

/// Returns whether this is a client, which is not a member, joins no group and stores nothing.
pub(crate) fn is_client(member: Member) -> bool {
    member.node.0 >= FIRST_CLIENT
}

/// The incarnation used by a process that is asking to join. It has no incarnation yet, so it uses
/// the highest value.
pub(crate) const JOINING_INCARNATION: u32 = Member::JOINING;

/// Generates a unique client id with 62 random bits. Among 10,000 clients, the probability of a
/// collision is about 1 in 10^11.
pub(crate) fn random_client_id(entropy: &dyn Entropy) -> Member {
    let drawn = entropy.next_u64();
    let number = (drawn >> 32) as u32;
    let incarnation = drawn as u32;
    // An incarnation is at least 1, and the highest value is reserved for joining nodes.
    Member::new(number | FIRST_CLIENT, (incarnation >> 1) + 1)
}

/// Returns whether this is a valid cluster or client name, which must fit in a certificate.
pub(crate) fn is_name(name: &str) -> bool {
    let ok = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    (1..=64).contains(&name.len()) && name.bytes().all(ok)
}

/// An identity within a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Principal {
    /// The node with this number.
    Node(NodeId),
    /// A client with this name, which any number of processes may share.
    Client(String),
}

/// The identity in a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Certified {
    pub(crate) cluster: String,
    pub(crate) who: Principal,
}

impl Certified {
    pub(crate) fn node(cluster: &str, node: NodeId) -> Self {
        Self { cluster: cluster.to_owned(), who: Principal::Node(node) }
    }

    pub(crate) fn client(cluster: &str, name: &str) -> Self {
        Self { cluster: cluster.to_owned(), who: Principal::Client(name.to_owned()) }
    }

    /// Returns the URI in the certificate.
    pub(crate) fn uri(&self) -> String {
        match &self.who {
            Principal::Node(node) => format!("duractor://{}/node/{node}", self.cluster),
            Principal::Client(name) => format!("duractor://{}/client/{name}", self.cluster),
        }
    }

    /// Returns whether the certificate's holder may claim to be `member`.
    pub(crate) fn may_be(&self, member: Member) -> bool {
        match &self.who {
            Principal::Node(node) => !is_client(member) && *node == member.node,
            Principal::Client(_) => is_client(member),
        }
    }

    /// Returns whether this is a client's certificate.
    pub(crate) fn is_client_certificate(&self) -> bool {
        matches!(self.who, Principal::Client(_))
    }

    fn parse(uri: &str) -> Option<Self> {
        let (cluster, rest) = uri.strip_prefix("duractor://")?.split_once('/')?;
        let certified = match rest.split_once('/')? {
            ("node", number) => Self::node(cluster, NodeId(number.parse().ok()?)),
            ("client", name) if is_name(name) => Self::client(cluster, name),
            _ => return None,
        };
        // Accept only the canonical form, without leading zeros or a plus sign.
        (certified.uri() == uri).then_some(certified)
    }

    /// Returns the identity in the first of a peer's certificates, or `None` unless it has exactly
    /// one.
    pub(crate) fn of(certificates: Option<&[CertificateDer<'_>]>) -> Option<Self> {
        let der = certificates?.first()?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let mut found = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) if uri.starts_with("duractor:") => Some(Self::parse(uri)),
            _ => None,
        });
        let first = found.next()??;
        found.next().is_none().then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_names_parse() {
        let of = Certified::parse;
        assert_eq!(of("duractor://shop/node/2"), Some(Certified::node("shop", NodeId(2))));
        assert_eq!(of("duractor://shop/client/web-1"), Some(Certified::client("shop", "web-1")));
        for wrong in [
            "duractor://shop/node/02",
            "duractor://shop/node/+2",
            "duractor://shop/node/2/",
            "duractor://shop/node/",
            "duractor://shop",
            "https://shop/node/2",
            "duractor://shop/client/",
            "duractor://shop/client/a/b",
            "duractor://shop/Client/a",
        ] {
            assert_eq!(of(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn node_and_client_identities_are_disjoint() {
        let (node, client) = (Member::new(2, 1), Member::new(FIRST_CLIENT + 2, 1));
        let certified = Certified::node("shop", NodeId(2));
        assert!(certified.may_be(node) && !certified.may_be(client));
        let high = Certified::node("shop", client.node);
        assert!(!high.may_be(client), "a node's certificate with a client's number");
        let certified = Certified::client("shop", "web");
        assert!(certified.may_be(client) && !certified.may_be(node));
    }
}

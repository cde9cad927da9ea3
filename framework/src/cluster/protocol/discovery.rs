//! Node discovery, from a fixed list or a DNS name.

use std::{collections::BTreeSet, sync::Arc};

use duractor_journal::Transport;
use futures_util::future::BoxFuture;

use super::peer_filter::PeerFilter;
use crate::config::Config;

/// An error from a discovery source. The lookup is retried later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{source_name}: {reason}")]
pub struct DiscoveryError {
    /// The discovery source that failed.
    pub source_name: String,
    /// The cause of the failure.
    pub reason: String,
}

/// A source of other nodes' addresses. It is polled repeatedly, so its results can change.
pub trait Discovery: Send + Sync + 'static {
    /// Returns addresses in the form `HOST:PORT`, which may include this node's own.
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>>;
}

/// A fixed list of addresses.
pub struct Fixed(pub Vec<String>);

impl Discovery for Fixed {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        let seeds = self.0.clone();
        Box::pin(async move { Ok(seeds) })
    }
}

/// A DNS resolver, injected into [`Dns`].
pub trait Resolve: Send + Sync + 'static {
    /// Returns the IP addresses of a host, from its A and AAAA records, as strings.
    fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>>;

    /// Returns the host and port of each target of an SRV record, in priority order.
    fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>>;
}

/// DNS-based discovery. The name is either `HOST:PORT`, where every address of the host is a node,
/// or the name of an SRV record.
pub struct Dns {
    name: String,
    resolver: Arc<dyn Resolve>,
}

impl Dns {
    /// Creates a source that looks up this name.
    #[must_use]
    pub fn new(name: impl Into<String>, resolver: Arc<dyn Resolve>) -> Self {
        Self { name: name.into(), resolver }
    }
}

impl Discovery for Dns {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        let (name, resolver) = (self.name.clone(), self.resolver.clone());
        Box::pin(async move {
            let found = match name.rsplit_once(':') {
                Some((host, port)) => {
                    let ips = resolver.addresses(host.to_owned()).await;
                    ips.map(|ips| ips.iter().map(|ip| join(ip, port)).collect())
                }
                None => {
                    let targets = resolver.services(name.clone()).await;
                    let text = |(host, port): &(String, u16)| join(host, &port.to_string());
                    targets.map(|targets| targets.iter().map(text).collect())
                }
            };
            found.map_err(|reason| DiscoveryError {
                source_name: format!("the DNS name {name}"),
                reason,
            })
        })
    }
}

fn join(host: &str, port: &str) -> String {
    let host = host.trim_end_matches('.');
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(feature = "dns")]
mod hickory {
    use futures_util::future::BoxFuture;
    use hickory_resolver::{Resolver, TokioResolver, proto::rr::RData};

    use super::Resolve;

    /// A resolver that uses the operating system's DNS configuration. It does not cache: every call
    /// is a new lookup.
    pub struct SystemResolver;

    fn resolver() -> Result<TokioResolver, String> {
        let builder = Resolver::builder_tokio().map_err(|error| error.to_string())?;
        builder.build().map_err(|error| error.to_string())
    }

    impl Resolve for SystemResolver {
        fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>> {
            Box::pin(async move {
                let found = resolver()?.lookup_ip(host).await.map_err(|error| error.to_string())?;
                Ok(found.iter().map(|ip| ip.to_string()).collect())
            })
        }

        fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>> {
            Box::pin(async move {
                let found =
                    resolver()?.srv_lookup(name).await.map_err(|error| error.to_string())?;
                let mut rows = Vec::new();
                for record in found.answers() {
                    if let RData::SRV(srv) = &record.data {
                        rows.push((srv.priority, srv.target.to_string(), srv.port));
                    }
                }
                rows.sort();
                Ok(rows.into_iter().map(|(_, host, port)| (host, port)).collect())
            })
        }
    }
}

#[cfg(feature = "dns")]
pub use hickory::SystemResolver;

/// Returns the discovery sources that a configuration specifies.
#[must_use]
pub fn configured(config: &Config) -> Vec<Arc<dyn Discovery>> {
    let discovery = &config.discovery;
    let seeds: Arc<dyn Discovery> = Arc::new(Fixed(discovery.seeds.clone()));
    #[cfg(feature = "dns")]
    if !discovery.dns.is_empty() {
        return vec![seeds, Arc::new(Dns::new(discovery.dns.clone(), Arc::new(SystemResolver)))];
    }
    vec![seeds]
}

/// Queries all sources. A failing source does not affect the others.
pub(crate) async fn find_all(
    sources: &[Arc<dyn Discovery>],
) -> (BTreeSet<String>, Vec<DiscoveryError>) {
    let (mut found, mut errors) = (BTreeSet::new(), Vec::new());
    for source in sources {
        match source.find().await {
            Ok(addresses) => found.extend(addresses),
            Err(error) => errors.push(error),
        }
    }
    (found, errors)
}

/// The discovered addresses that are being dialled.
#[derive(Default)]
pub(crate) struct Dialled(pub(crate) BTreeSet<String>);

impl Dialled {
    /// Dials the discovered addresses, and stops dialling those that are no longer discovered and
    /// are unreachable.
    ///
    /// Nodes behind a DNS name return with new addresses, and the old ones would otherwise be
    /// dialled forever. Members' addresses are always dialled.
    pub(crate) fn follow(
        &mut self,
        found: BTreeSet<String>,
        gate: &PeerFilter,
        is_unreachable: impl Fn(&str) -> bool,
        is_member: impl Fn(&str) -> bool,
    ) {
        for address in &found {
            gate.reach(address);
        }
        self.0.retain(|address| {
            let keep = found.contains(address) || is_member(address) || !is_unreachable(address);
            if !keep {
                gate.forget(address);
                // It may have just become a member's address, in which case that code saw it as
                // already dialled.
                if is_member(address) {
                    gate.reach(address);
                }
            }
            keep
        });
        self.0.extend(found);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::net::mock_transport::{MockTransport, Wire};

    /// The addresses being dialled.
    #[derive(Default)]
    struct Dials(Mutex<BTreeSet<String>>);

    impl MockTransport for Dials {
        fn reach(&self, address: &str) {
            self.0.lock().unwrap().insert(address.to_owned());
        }

        fn forget(&self, address: &str) {
            self.0.lock().unwrap().remove(address);
        }
    }

    /// Cause: any address that a DNS name had once returned was dialled for the life of the
    /// process. Consequence: each node that came back with a new address left a dead one behind.
    /// Fix: such addresses are dropped.
    #[test]
    fn vanished_addresses_are_no_longer_dialled() {
        let (dials, mut dialled) = (Wire::new(Dials::default()), Dialled::default());
        let gate = PeerFilter::new(dials.clone());
        let of = |names: &str| names.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
        let is_member = |address: &str| address == "member";
        for (found, linked, left) in [
            ("gone here linked member", "", "gone here linked member"),
            ("here", "linked", "here linked member"),
            ("here", "", "here member"),
        ] {
            dialled.follow(of(found), &gate, |address| address != linked, is_member);
            assert_eq!(*dials.0.lock().unwrap(), of(left));
        }
    }

    struct Names;

    impl Resolve for Names {
        fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>> {
            Box::pin(async move {
                match host.as_str() {
                    "nodes.test" => Ok(vec!["10.0.0.1".into(), "fd00::2".into()]),
                    _ => Err("no such name".into()),
                }
            })
        }

        fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>> {
            assert_eq!(name, "_raft._tcp.test");
            Box::pin(async { Ok(vec![("a.test.".into(), 1), ("b.test.".into(), 2)]) })
        }
    }

    #[tokio::test]
    async fn dns_discovery_returns_all_addresses() {
        let find = |name: &str| Dns::new(name, Arc::new(Names)).find();
        assert_eq!(find("nodes.test:7").await.expect("known"), ["10.0.0.1:7", "[fd00::2]:7"]);
        assert_eq!(find("_raft._tcp.test").await.expect("known"), ["a.test:1", "b.test:2"]);
        let error = find("other.test:7").await.expect_err("unknown").to_string();
        assert_eq!(error, "the DNS name other.test:7: no such name");
    }

    #[tokio::test]
    async fn failing_source_does_not_affect_others() {
        let sources: Vec<Arc<dyn Discovery>> = vec![
            Arc::new(Dns::new("other.test:7", Arc::new(Names))),
            Arc::new(Fixed(vec!["a:1".into(), "b:2".into()])),
        ];
        let (found, errors) = find_all(&sources).await;
        assert_eq!((found.len(), errors.len()), (2, 1));
    }
}

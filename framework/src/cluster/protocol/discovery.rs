//! Finding other nodes: a list, a DNS name.

use std::{collections::BTreeSet, sync::Arc};

use duractor_journal::Transport;
use futures_util::future::BoxFuture;

use super::peer_filter::Gate;
use crate::config::Config;

/// Why no nodes were found. Tried again later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{source_name}: {reason}")]
pub struct DiscoveryError {
    /// Where they were looked for.
    pub source_name: String,
    /// What went wrong.
    pub reason: String,
}

/// A way to find addresses of other nodes. Asked again and again, so it may change its mind.
pub trait Discovery: Send + Sync + 'static {
    /// Addresses as `HOST:PORT`, this node's own possibly among them.
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>>;
}

/// Always the same addresses.
pub struct Fixed(pub Vec<String>);

impl Discovery for Fixed {
    fn find(&self) -> BoxFuture<'static, Result<Vec<String>, DiscoveryError>> {
        let seeds = self.0.clone();
        Box::pin(async move { Ok(seeds) })
    }
}

/// Looks names up. The seam between [`Dns`] and a resolver.
pub trait Resolve: Send + Sync + 'static {
    /// The addresses of a host, A and AAAA, as texts.
    fn addresses(&self, host: String) -> BoxFuture<'static, Result<Vec<String>, String>>;

    /// The targets of an SRV record: host and port, best first.
    fn services(&self, name: String) -> BoxFuture<'static, Result<Vec<(String, u16)>, String>>;
}

/// A DNS name: `HOST:PORT`, all of whose addresses are nodes, or the name of an SRV record.
pub struct Dns {
    name: String,
    resolver: Arc<dyn Resolve>,
}

impl Dns {
    /// Nodes under this name.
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

    /// The resolver that the operating system is configured with. Keeps nothing: a name is looked
    /// up anew each time.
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

/// The ways that a configuration names.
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

/// Asks all ways. What one of them cannot find does not keep the others from it.
pub(crate) async fn find_all(
    ways: &[Arc<dyn Discovery>],
) -> (BTreeSet<String>, Vec<DiscoveryError>) {
    let (mut found, mut errors) = (BTreeSet::new(), Vec::new());
    for way in ways {
        match way.find().await {
            Ok(addresses) => found.extend(addresses),
            Err(error) => errors.push(error),
        }
    }
    (found, errors)
}

/// Addresses that were found, and are dialled for that.
#[derive(Default)]
pub(crate) struct Dialled(pub(crate) BTreeSet<String>);

impl Dialled {
    /// Dials who is found now. Who is not any more is given up where nobody is there: behind a DNS name,
    /// nodes come with new addresses, and the old ones would be dialled for ever. Members are dialled in any
    /// case.
    pub(crate) fn follow(
        &mut self,
        found: BTreeSet<String>,
        gate: &Gate,
        is_away: impl Fn(&str) -> bool,
        is_member: impl Fn(&str) -> bool,
    ) {
        for address in &found {
            gate.reach(address);
        }
        self.0.retain(|address| {
            let keep = found.contains(address) || is_member(address) || !is_away(address);
            if !keep {
                gate.forget(address);
                // It may have become a member's just now, and whoever saw that found it dialled.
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
    use crate::net::mock_transport::{StandIn, Wire};

    /// Who is dialled.
    #[derive(Default)]
    struct Dials(Mutex<BTreeSet<String>>);

    impl StandIn for Dials {
        fn reach(&self, address: &str) {
            self.0.lock().unwrap().insert(address.to_owned());
        }

        fn forget(&self, address: &str) {
            self.0.lock().unwrap().remove(address);
        }
    }

    /// Cause: what a DNS name had once named was dialled for as long as the process ran. Consequence: where
    /// nodes come back with new addresses, each of them left one at which nobody is. Fix: it is given up.
    #[test]
    fn who_is_gone_for_good_is_dialled_no_more() {
        let (dials, mut dialled) = (Wire::new(Dials::default()), Dialled::default());
        let gate = Gate::new(dials.clone());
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
    async fn names_give_all_their_addresses() {
        let find = |name: &str| Dns::new(name, Arc::new(Names)).find();
        assert_eq!(find("nodes.test:7").await.expect("known"), ["10.0.0.1:7", "[fd00::2]:7"]);
        assert_eq!(find("_raft._tcp.test").await.expect("known"), ["a.test:1", "b.test:2"]);
        let error = find("other.test:7").await.expect_err("unknown").to_string();
        assert_eq!(error, "the DNS name other.test:7: no such name");
    }

    #[tokio::test]
    async fn one_way_that_fails_leaves_the_others() {
        let ways: Vec<Arc<dyn Discovery>> = vec![
            Arc::new(Dns::new("other.test:7", Arc::new(Names))),
            Arc::new(Fixed(vec!["a:1".into(), "b:2".into()])),
        ];
        let (found, errors) = find_all(&ways).await;
        assert_eq!((found.len(), errors.len()), (2, 1));
    }
}

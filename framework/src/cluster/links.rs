//! The TCP implementation of a cluster node's links.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use duractor_journal::{Env, Member, Timestamp, Transport};
use futures_util::future::BoxFuture;

use super::{
    controller::context::ClusterContext,
    model::error::ClusterError,
    protocol::connect::{Connect, NoNetwork},
};
use crate::{
    config::Config,
    net::{
        host::{Host, system_resolver},
        link::{LinkConfig, Links, Security, TlsFiles},
    },
};

/// A certificate is reported as a problem if it expires within this many days.
const EXPIRY_WARNING_DAYS: u64 = 30;
const DAY_MS: u64 = 86_400_000;
/// The interval between certificate expiry checks.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// A transport factory for the configured TCP links.
pub(super) struct TcpConnector {
    config: Config,
    env: Env,
    /// The listen address, which may be a host name.
    listen: tokio::sync::Mutex<Host>,
    now: Mutex<Option<Arc<Links>>>,
}

/// Returns the configured transport factory: mutual TLS, or no links if there are neither
/// certificates nor other nodes.
pub(super) fn configured(config: &Config, env: &Env) -> Result<Arc<dyn Connect>, ClusterError> {
    let no_files = config.tls.key.as_os_str().is_empty();
    match (no_files && !config.net.insecure, is_alone(config)) {
        (true, true) => Ok(Arc::new(NoNetwork)),
        (true, false) => Err(ClusterError::Links {
            reason: "set tls.ca, tls.cert and tls.key; or, only for nodes on a single machine, \
                     net.insecure"
                .into(),
        }),
        (false, _) => {
            let (config, env) = (config.clone(), env.clone());
            let listen = Host::new(&config.net.listen, system_resolver()).into();
            Ok(Arc::new(TcpConnector { config, env, listen, now: Mutex::default() }))
        }
    }
}

/// Returns whether the configuration names no other nodes.
pub(super) fn is_alone(config: &Config) -> bool {
    let discovery = &config.discovery;
    discovery.seeds.is_empty() && discovery.dns.is_empty()
}

impl TcpConnector {
    fn now(&self) -> Option<Arc<Links>> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn start(&self, me: Member) -> Result<Arc<dyn Transport>, ClusterError> {
        let links_error = |reason: String| ClusterError::Links { reason };
        let found = self.listen.lock().await.addresses().await;
        let name = &self.config.net.listen;
        let listen =
            found.map_err(|error| links_error(format!("net.listen = {name}: {error}")))?[0];
        let security = if self.config.net.insecure {
            Security::Insecure
        } else {
            Security::Tls(TlsFiles {
                ca: self.config.tls.ca.clone(),
                certificate: self.config.tls.cert.clone(),
                key: self.config.tls.key.clone(),
            })
        };
        let mut links = LinkConfig::new(me, self.config.cluster.name.clone(), listen, security);
        links.env = self.env.clone();
        links.silence_ms = self.config.timing.peer_timeout_ms;
        links.max_clients = self.config.net.max_clients;
        links.heartbeat_ms = (links.silence_ms / 5).clamp(1, 24_000);
        let links = Links::start(links).await.map_err(|error| links_error(error.to_string()))?;
        *self.now.lock().unwrap_or_else(PoisonError::into_inner) = Some(links.clone());
        Ok(links)
    }
}

impl Connect for TcpConnector {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        Box::pin(async move {
            self.disconnect().await;
            self.start(me).await
        })
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let links = self.now.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(links) = links {
                links.shutdown().await;
            }
        })
    }

    fn address(&self) -> Option<String> {
        self.now().map(|links| links.address().to_string())
    }

    fn valid_until(&self) -> Option<Timestamp> {
        self.now()?.valid_until()
    }

    fn unreached(&self, address: &str) -> Option<String> {
        self.now()?.unreached(address)
    }

    fn is_resolving(&self, address: &str) -> bool {
        self.now().is_some_and(|links| links.is_resolving(address))
    }
}

/// Reports this node's certificate expiry once a day, starting a month in advance. Established
/// links survive expiry, so it would otherwise show only when a node starts or a link breaks.
pub(super) async fn watch_certificate(shared: Arc<ClusterContext>, connect: Arc<dyn Connect>) {
    let Some(until) = connect.valid_until() else { return };
    loop {
        shared.problem("the certificate", expiry(until, shared.env.clock.now()));
        tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
    }
}

/// Describes the problem, if any, with a certificate that is valid until the given time.
fn expiry(until: Timestamp, now: Timestamp) -> Option<String> {
    let days = now.0.abs_diff(until.0) / DAY_MS;
    match now < until {
        true if days >= EXPIRY_WARNING_DAYS => None,
        true => Some(format!("it expires in {days} days")),
        false => Some(format!("it expired {days} days ago, so no new links can be established")),
    }
}

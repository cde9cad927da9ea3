//! Loading certificates, and changing the policy of running links.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Links,
    config::{LinkConfig, LinkError},
    policy::DenyList,
    tls::{self, Pem, Tls, TlsError, TlsFiles},
    traffic::LinkTraffic,
    validity::Certificates,
};

/// Loads the files. Returns `current` if their contents are the same.
pub(super) async fn load(
    config: &LinkConfig,
    files: TlsFiles,
    current: Option<Arc<Tls>>,
) -> Result<Arc<Tls>, LinkError> {
    let cluster = config.cluster.clone();
    let me = config.me;
    let clock = config.env.clock.clone();
    let load = move || -> Result<_, TlsError> {
        let pem = Pem::read(&files)?;
        if let Some(current) = current.as_ref().filter(|current| current.pem == pem) {
            return Ok(current.clone());
        }
        let new = tls::load((&files, pem), (&cluster, me), clock)?;
        // Keep a certificate that works, rather than take one that peers would reject.
        if let Err(error) = new.verify_own(me)
            && current.is_some_and(|current| current.verify_own(me).is_ok())
        {
            return Err(TlsError::File { path: files.certificate, reason: explain(error) });
        }
        tls::warn_if_readable(&files.key);
        Ok(Arc::new(new))
    };
    let stopped = || LinkError::Actor { reason: "the runtime is shutting down".to_owned() };
    Ok(config.env.offload(load).await.ok_or_else(stopped)??)
}

/// Describes why a certificate is not accepted, in words that do not change with the time.
pub(super) fn explain(error: rustls::Error) -> String {
    use rustls::{CertificateError as Why, Error::InvalidCertificate};
    match error {
        InvalidCertificate(Why::Expired | Why::ExpiredContext { .. }) => {
            "the certificate has expired".to_owned()
        }
        InvalidCertificate(Why::NotValidYet | Why::NotValidYetContext { .. }) => {
            "the certificate is not valid yet".to_owned()
        }
        InvalidCertificate(Why::UnknownIssuer | Why::BadSignature) => {
            "no CA in tls.ca has issued the certificate".to_owned()
        }
        error => error.to_string(),
    }
}

impl Links {
    /// Returns the certificates in use, or `None` for insecure links.
    #[must_use]
    pub fn certificates(&self) -> Option<Certificates> {
        Some(self.core.policy.get().tls?.certificates.clone())
    }

    /// Returns the bytes exchanged with each peer that has ever been connected.
    #[must_use]
    pub fn traffic(&self) -> Vec<LinkTraffic> {
        self.core.traffic.totals()
    }

    /// Reads the files, and uses them from now on if they have changed. After an error, the
    /// previous ones stay in use. Has no effect on insecure links.
    pub(crate) async fn reload_certificates(&self, files: TlsFiles) -> Result<(), LinkError> {
        let Some(current) = self.core.policy.get().tls else { return Ok(()) };
        let new = load(&self.core.config, files, Some(current.clone())).await?;
        if !Arc::ptr_eq(&new, &current) {
            let me = self.core.config.me;
            let Certificates { fingerprint, trusted, .. } = &new.certificates;
            tracing::info!(%me, fingerprint, trusted = trusted.join(","), "reloaded the certificates");
            self.core.policy.update(|policy| policy.tls = Some(new));
        }
        Ok(())
    }

    /// Closes the links of denied peers, and rejects them from now on. Clients beyond the limit
    /// stay connected.
    pub(crate) fn restrict(&self, deny: DenyList, max_clients: usize) {
        let deny = Arc::new(deny);
        self.core.policy.update(|policy| (policy.deny, policy.max_clients) = (deny, max_clients));
    }

    /// Returns the problems with connected peers' certificates, by the name in the certificate.
    pub(crate) fn peer_problems(&self) -> BTreeMap<String, String> {
        self.core.links().iter().filter_map(|link| link.problem()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use duractor_journal::Transport;
    use tempfile::TempDir;

    use super::*;
    use crate::net::link::{Security, dev::DevCa, fixtures::config, peer::Link, renewal::Renewal};

    fn ca(home: &TempDir, name: &str) -> DevCa {
        DevCa::create(home.path().join(name), "shop").unwrap()
    }

    async fn until(what: &str, done: impl Fn() -> bool) {
        for _ in 0..6_000 {
            if done() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("timed out waiting for {what}");
    }

    async fn start(ca: &DevCa, node: u32) -> Arc<Links> {
        let mut config = config(node, Security::Tls(ca.node(node).unwrap()));
        (config.heartbeat_ms, config.silence_ms) = (20_000, 60_000);
        (config.handshake_ms, config.backoff_max_ms) = (30_000, 50);
        Links::start(config).await.unwrap()
    }

    /// Starts two nodes, of which the first dials the second. Returns each with its end of the link.
    async fn pair(ca: &DevCa) -> [(Arc<Links>, Arc<Link>); 2] {
        let (one, two) = (start(ca, 1).await, start(ca, 2).await);
        one.reach(&two.address().to_string());
        until("the link", || one.peers().len() + two.peers().len() == 2).await;
        let ends = (one.core.link(two.me()).unwrap(), two.core.link(one.me()).unwrap());
        [(one, ends.0), (two, ends.1)]
    }

    #[tokio::test]
    async fn unusable_files_keep_the_previous_certificate() {
        let home = tempfile::tempdir().unwrap();
        let (ours, other) = (ca(&home, "ours"), ca(&home, "other"));
        let links = start(&ours, 1).await;
        let before = links.certificates();
        let (good, half) = (ours.node(1).unwrap(), home.path().join("half"));
        fs::write(&half, &fs::read(&good.certificate).unwrap()[..200]).unwrap();
        let foreign = DevCa::create(home.path().join("ours"), "bank").unwrap().node(3).unwrap();
        for (files, expected) in [
            (TlsFiles { certificate: half.clone(), ..good.clone() }, "incomplete"),
            (TlsFiles { ca: half.clone(), ..good.clone() }, "incomplete"),
            (TlsFiles { key: half, ..good.clone() }, "no unencrypted PEM private key"),
            (TlsFiles { key: home.path().join("none"), ..good.clone() }, "none: No such file"),
            (TlsFiles { key: ours.node(2).unwrap().key, ..good.clone() }, "does not belong"),
            (ours.node(2).unwrap(), "names duractor://shop/node/2, but"),
            (foreign, "names duractor://bank/node/3, but"),
            (TlsFiles { ca: good.ca.clone(), ..other.node(1).unwrap() }, "no CA in tls.ca"),
        ] {
            let error = links.reload_certificates(files).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(links.certificates(), before);
        }
        links.reload_certificates(good).await.unwrap();
        assert_ne!(links.certificates(), before);
        links.shutdown().await;
    }

    #[tokio::test]
    async fn link_outlives_its_ca_only_if_the_peer_renews_in_time() {
        let home = tempfile::tempdir().unwrap();
        let [old, new, next] = ["old", "new", "next"].map(|name| ca(&home, name));
        let [(one, dialled), (two, accepted)] = pair(&old).await;
        let problems = || one.peer_problems().len() + two.peer_problems().len();
        // Neither side ever trusts both CAs.
        one.reload_certificates(new.node(1).unwrap()).await.unwrap();
        until("both sides to report the other", || problems() == 2).await;
        two.reload_certificates(new.node(2).unwrap()).await.unwrap();
        until("both renewals", || problems() == 0).await;
        assert!(dialled.is_up() && accepted.is_up());

        two.core.policy.update(|policy| policy.grace = Duration::from_millis(1));
        two.reload_certificates(next.node(2).unwrap()).await.unwrap();
        until("the link to end", || !accepted.is_up()).await;
        assert_eq!(accepted.close_reason(), Some("the peer's certificate is no longer trusted"));
        one.shutdown().await;
        two.shutdown().await;
    }

    #[tokio::test]
    async fn renewal_needs_the_key_the_connection_and_the_same_identity() {
        let home = tempfile::tempdir().unwrap();
        let ca = ca(&home, "ca");
        let third = start(&ca, 3).await;
        for wrong in ["connection", "identity", "encoding"] {
            let [(one, dialled), (two, accepted)] = pair(&ca).await;
            let binding = dialled.credentials.as_ref().unwrap().binding;
            let sign = |by: &Links, binding| {
                let tls = by.core.policy.get().tls.unwrap();
                Renewal::sign(&tls, &binding).unwrap().encode().unwrap()
            };
            dialled.send_renewal(&match wrong {
                "connection" => sign(&one, [0; 32]),
                "identity" => sign(&third, binding),
                _ => vec![9],
            });
            until(wrong, || {
                two.core.policy.changed.notify_waiters();
                !accepted.is_up()
            })
            .await;
            assert_eq!(accepted.close_reason(), Some("the peer presented an invalid certificate"));
            one.shutdown().await;
            two.shutdown().await;
        }
        third.shutdown().await;
    }

    #[tokio::test]
    async fn either_side_can_deny_a_node_or_a_certificate() {
        let home = tempfile::tempdir().unwrap();
        let [(one, _), (two, _)] = pair(&ca(&home, "ca")).await;
        for (denier, denied) in [(&one, &two), (&two, &one)] {
            let (node, fingerprint) =
                (denied.me().node, denied.certificates().unwrap().fingerprint);
            let by_node = DenyList { nodes: [node].into(), ..DenyList::default() };
            let by_hash =
                DenyList { certificates: [fingerprint.clone()].into(), ..DenyList::default() };
            for (deny, reason) in [
                (by_node, format!("denied: deny.nodes lists node {node}")),
                (by_hash, format!("denied: deny.certificates lists {fingerprint}")),
            ] {
                let link = denier.core.link(denied.me()).unwrap();
                denier.restrict(deny, 0);
                let unreached = || one.unreached(&two.address().to_string()).unwrap_or_default();
                until(&reason, || unreached().ends_with(&reason)).await;
                assert_eq!(link.close_reason(), Some("the peer is denied"));
                denier.restrict(DenyList::default(), 0);
                until("a new link", || one.peers().len() + two.peers().len() == 2).await;
            }
        }
        one.shutdown().await;
        two.shutdown().await;
    }
}

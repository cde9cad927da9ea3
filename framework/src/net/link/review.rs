//! Keeping an established link in line with the current certificates and deny lists.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout};

use super::{
    peer::Link,
    peer_identity::Certified,
    policy::{CurrentPolicy, Policy},
    renewal::{Credentials, Renewal},
    tls::{Chain, Tls},
};
use crate::support::task::spawn;

/// The interval between reviews while the policy is unchanged. It also limits how often a peer can
/// make this node verify a signature.
const INTERVAL: Duration = Duration::from_secs(1);

/// The reason for closing a link.
struct Verdict {
    reason: &'static str,
    detail: String,
}

/// Reviews a link until it ends, and closes it if its peer is denied or no longer trusted.
pub(crate) fn start(policy: Arc<CurrentPolicy>, link: &Arc<Link>) {
    let watched = link.clone();
    let task = spawn(Box::pin(async move {
        let link = &*watched;
        let peer = watched.peer;
        let mut review = link.credentials.clone().map(Review::new);
        loop {
            let changed = policy.changed.notified();
            if let Err(Verdict { reason, detail }) = check(link, review.as_mut(), &policy.get()) {
                tracing::warn!(%peer, reason, detail, "closing a link");
                return link.close(reason);
            }
            let _ = timeout(INTERVAL, changed).await;
        }
    }));
    link.own_task(task.abort_handle());
}

fn check(link: &Link, review: Option<&mut Review>, policy: &Policy) -> Result<(), Verdict> {
    let check_denied = |chain: &[_]| {
        let checked = policy.deny.check(link.peer, chain);
        checked.map_err(|denial| Verdict { reason: "the peer is denied", detail: denial.detail })
    };
    let (Some(review), Some(tls)) = (review, &policy.tls) else { return check_denied(&[]) };
    review.present_ours(link, tls);
    review.receive_theirs(link, tls)?;
    let pending = review.accept_offered(link, tls).err();
    check_denied(&review.proved.theirs)?;
    check_denied(review.offered.as_deref().unwrap_or_default())?;
    review.verify_again(link, tls);
    let problem = match (&review.distrusted, pending) {
        (Some((since, error)), _) if since.elapsed() >= policy.grace => {
            let reason = "the peer's certificate is no longer trusted";
            return Err(Verdict { reason, detail: error.to_string() });
        }
        (Some((_, error)), _) => Some(format!(
            "its certificate is no longer trusted ({error}); the link will be closed after {} s \
             unless it gets a certificate from a CA in tls.ca",
            policy.grace.as_secs()
        )),
        // Not the error itself, whose text can contain the current time.
        (None, Some(_)) => Some(
            "its new certificate is not valid now or not from a CA in tls.ca, so it could not \
             reconnect"
                .to_owned(),
        ),
        (None, None) => None,
    };
    link.set_problem(problem.map(|problem| (review.name(), problem)));
    Ok(())
}

/// What is known about the certificates on one link.
struct Review {
    proved: Credentials,
    /// A newer chain whose key the peer holds, but which this node does not trust yet.
    offered: Option<Chain>,
    /// The files against which the peer's chain was last verified.
    verified_with: Option<Arc<Tls>>,
    /// Since when and why that verification has been failing.
    distrusted: Option<(Instant, rustls::Error)>,
}

impl Review {
    fn new(proved: Credentials) -> Self {
        Self { proved, offered: None, verified_with: None, distrusted: None }
    }

    fn name(&self) -> String {
        Certified::of(Some(&self.proved.theirs)).map(|name| name.uri()).unwrap_or_default()
    }

    /// Sends this side's certificate if it has changed.
    fn present_ours(&mut self, link: &Link, tls: &Tls) {
        if self.proved.ours == tls.own.cert {
            return;
        }
        self.proved.ours.clone_from(&tls.own.cert);
        match Renewal::sign(tls, &self.proved.binding).and_then(|renewal| renewal.encode()) {
            Some(record) => link.send_renewal(&record),
            None => tracing::warn!(peer = %link.peer, "cannot sign with the new certificate's key"),
        }
    }

    fn receive_theirs(&mut self, link: &Link, tls: &Tls) -> Result<(), Verdict> {
        let Some(record) = link.take_renewal() else { return Ok(()) };
        let invalid = |detail: &str| Verdict {
            reason: "the peer presented an invalid certificate",
            detail: detail.to_owned(),
        };
        let chain = Renewal::decode(&record).and_then(|it| it.verify(tls, &self.proved.binding));
        let chain = chain.ok_or_else(|| invalid("the peer did not prove that it holds the key"))?;
        let names = Certified::of(Some(&chain)).zip(Certified::of(Some(&self.proved.theirs)));
        if !names.is_some_and(|(new, old)| new.cluster == old.cluster && new.may_be(link.peer)) {
            return Err(invalid("the certificate names another node or cluster"));
        }
        self.offered = Some(chain);
        Ok(())
    }

    /// Replaces the peer's chain with the one that it has offered, once that is trusted.
    fn accept_offered(&mut self, link: &Link, tls: &Tls) -> Result<(), rustls::Error> {
        let (Some(chain), now) = (&self.offered, tls.now()) else { return Ok(()) };
        tls.verify(chain, link.dialled, now)?;
        (self.proved.theirs, self.proved.accepted) = (chain.clone(), now);
        (self.offered, self.distrusted) = (None, None);
        tracing::info!(peer = %link.peer, "a peer has renewed its certificate");
        Ok(())
    }

    /// Verifies the peer's chain if this node's files have changed. It is verified as of the time
    /// when it was accepted, so that neither a late renewal nor a wrong clock ends a working link.
    fn verify_again(&mut self, link: &Link, tls: &Arc<Tls>) {
        if self.verified_with.replace(tls.clone()).is_some_and(|last| Arc::ptr_eq(&last, tls)) {
            return;
        }
        let since = self.distrusted.take().map_or_else(Instant::now, |(since, _)| since);
        let verified = tls.verify(&self.proved.theirs, link.dialled, self.proved.accepted);
        self.distrusted = verified.err().map(|error| (since, error));
    }
}

//! Tests of peers connecting, disconnecting and reconnecting: which notifications supervisors and
//! subscribers get, and how quickly.

use duractor_journal::transport::{Event, Receiver};
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};

use crate::{
    common::*,
    link_kit::{EventRecorder, Proxy, Site, pace_paused_clock, wait_until},
};

async fn record_events(links: &Links) -> Arc<EventRecorder> {
    let recorder = Arc::new(EventRecorder::default());
    links.listen(Channel::Cluster, recorder.clone());
    recorder
}

/// Starts two nodes that are not linked yet. Their certificates last as long as the site.
async fn two_nodes(site: Site) -> (Site, Arc<Links>, Arc<Links>) {
    let one = site.start(1).await;
    let two = site.start(2).await;
    (site, one, two)
}

async fn stop(all: impl IntoIterator<Item = Arc<Links>>) {
    for links in all {
        links.shutdown().await;
    }
}

async fn until_down(recorder: &EventRecorder, peer: Member, session: u64) {
    recorder.until(|events| events.contains(&Event::Down { peer, session }).then_some(())).await;
}

/// An actor that forwards the terminations it is notified of.
struct Supervisor(mpsc::UnboundedSender<ractor::ActorId>);

struct Nothing;
impl ractor::Message for Nothing {}

impl Actor for Supervisor {
    type Msg = Nothing;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Nothing>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Nothing>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorTerminated(actor, ..)
        | SupervisionEvent::ActorFailed(actor, _) = event
        {
            self.0.send(actor.get_id())?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supervisor_is_notified_of_peer_loss() {
    let (_site, one, two) = two_nodes(Site::tls()).await;
    let (sender, mut ends) = mpsc::unbounded_channel();
    let (supervisor, _) = Actor::spawn(None, Supervisor(sender), ()).await.unwrap();
    assert!(one.monitor(two.me(), &supervisor.get_cell()).is_none(), "there is no link yet");
    let recorder = record_events(&one).await;
    one.reach(&two.address().to_string());
    let session = recorder.up(two.me()).await;

    let gateway = one.monitor(two.me(), &supervisor.get_cell()).unwrap();
    assert!(!gateway.get_id().is_local(), "the gateway belongs to the peer");
    two.shutdown().await;
    assert_eq!(ends.recv().await, Some(gateway.get_id()));
    until_down(&recorder, two.me(), session).await;
    supervisor.stop(None);
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_see_peer_up_unreachable_and_back() {
    let (site, one, two) = two_nodes(Site::tls()).await;
    let (peer, address) = (two.me(), two.address());
    let mut membership = one.membership();
    one.reach(&address.to_string());
    assert_eq!(membership.next().await, Some(Membership::PeerUp { peer }));
    let mut later = one.membership();
    assert_eq!(later.next().await, Some(Membership::PeerUp { peer }));
    two.shutdown().await;
    assert_eq!(membership.next().await, Some(Membership::PeerUnreachable { peer }));
    let mut config = site.config(2);
    config.listen = address;
    let again = Links::start(config).await.unwrap();
    assert_eq!(membership.next().await, Some(Membership::PeerBack { peer }));
    again.shutdown().await;
    one.shutdown().await;
    assert_eq!(membership.next().await, Some(Membership::PeerUnreachable { peer }));
    assert_eq!(membership.next().await, None);
}

/// The peer is silent, but its connections stay open.
#[tokio::test(start_paused = true)]
async fn silent_peer_is_marked_down_within_timeout() {
    pace_paused_clock();
    let site = Site::tls();
    let one = Links::start(site.default_config(1)).await.unwrap();
    let two = Links::start(site.default_config(2)).await.unwrap();
    let recorder = record_events(&two).await;
    let proxy = Proxy::start(two.address()).await;
    one.reach(&proxy.address.to_string());
    let session = recorder.up(one.me()).await;
    // Wait longer than the silence limit: a live link stays up.
    sleep(millis(1500)).await;
    assert_eq!(recorder.events.lock().unwrap().len(), 1, "the link went down");
    proxy.hold(true);
    let begun = Instant::now();
    until_down(&recorder, one.me(), session).await;
    let took = begun.elapsed();
    assert!((300..=600).contains(&took.as_millis()), "{took:?}");
    proxy.hold(false);
    wait_until("the peer has reconnected", || two.peers() == [one.me()]).await;
    stop([one, two]).await;
}

/// A link goes down if any of its connections breaks, and reconnects automatically.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_link_reconnects() {
    let (_site, one, two) = two_nodes(Site::tls()).await;
    let recorder = record_events(&one).await;
    let proxy = Proxy::start(two.address()).await;
    one.reach(&proxy.address.to_string());
    let mut session = recorder.up(two.me()).await;
    for _ in 0..5 {
        proxy.cut();
        let before = session;
        session = recorder
            .until(|events| match events.last() {
                Some(Event::Up { session, .. }) if *session != before => Some(*session),
                _ => None,
            })
            .await;
    }
    stop([one, two]).await;
}

/// A node that restarts while its peer still holds the old session replaces that session
/// immediately, without waiting for the peer to detect the failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_peer_replaces_its_stale_session() {
    let site = Site::tls();
    let one = site.start(1).await;
    let recorder = record_events(&one).await;
    let two = site.start(2).await;
    let proxy = Proxy::start(one.address()).await;
    two.reach(&proxy.address.to_string());
    let stale = recorder.up(two.me()).await;
    // The old process is cut off silently and keeps running, so its connections never close.
    proxy.hold(true);
    let again = site.start(2).await;
    let begun = Instant::now();
    again.reach(&one.address().to_string());
    let fresh = recorder
        .until(|events| match events {
            [.., Event::Down { session, .. }, Event::Up { session: fresh, .. }]
                if *session == stale =>
            {
                Some(*fresh)
            }
            _ => None,
        })
        .await;
    println!("replaced after {:?}", begun.elapsed());
    assert_ne!(fresh, stale);
    assert_eq!(one.peers(), [two.me()]);
    stop([again, two, one]).await;
}

/// A process that joins under the number of a live member gets its own link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_process_does_not_take_over_member_link() {
    let site = Site::tls();
    let one = site.start(1).await;
    let recorder = record_events(&one).await;
    let two = site.start(2).await;
    two.reach(&one.address().to_string());
    recorder.up(two.me()).await;
    let joining_config = LinkConfig { me: Member::new(2, u32::MAX), ..site.config(2) };
    let newcomer = Links::start(joining_config).await.unwrap();
    newcomer.reach(&one.address().to_string());
    recorder.up(newcomer.me()).await;
    assert_eq!(one.peers(), [two.me(), newcomer.me()]);
    let down = |event: &Event| matches!(event, Event::Down { .. });
    assert!(!recorder.events.lock().unwrap().iter().any(down));
    stop([newcomer, two, one]).await;
}

/// Each incarnation of a node has its own link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_incarnation_does_not_take_over_member_link() {
    let site = Site::tls();
    let config =
        |node, incarnation| LinkConfig { me: Member::new(node, incarnation), ..site.config(node) };
    let one = Links::start(config(1, 1)).await.unwrap();
    let recorder = record_events(&one).await;
    let new = Links::start(config(2, 2)).await.unwrap();
    new.reach(&one.address().to_string());
    recorder.up(new.me()).await;
    let old = Links::start(config(2, 1)).await.unwrap();
    old.reach(&one.address().to_string());
    recorder.up(old.me()).await;
    assert_eq!(one.peers(), [old.me(), new.me()]);
    let down = |event: &Event| matches!(event, Event::Down { .. });
    assert!(!recorder.events.lock().unwrap().iter().any(down));
    stop([old, new, one]).await;
}

/// The node's own address is among its seeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_does_not_link_to_itself() {
    let one = Site::tls().start(1).await;
    one.reach(&one.address().to_string());
    wait_until("the connection was rejected", || !one.rejections().by_us.is_empty()).await;
    assert!(one.peers().is_empty());
    one.shutdown().await;
}

/// A name for all nodes can resolve to the node itself, so it is dialed again after the maximum
/// backoff.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_that_resolved_to_self_is_redialed() {
    let (_site, one, two) = two_nodes(Site::tls()).await;
    let recorder = record_events(&one).await;
    let name = Proxy::switching(one.address(), two.address()).await;
    one.reach(&name.address.to_string());
    recorder.up(two.me()).await;
    stop([one, two]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reason_for_unreachable_peer_is_recorded() {
    let (one, stranger) = (Site::tls().start(1).await, Site::tls().start(2).await);
    let address = stranger.address().to_string();
    let reason_contains =
        |what: &str| one.unreached(&address).is_some_and(|reason| reason.contains(what));
    assert_eq!(one.unreached(&address), None);
    one.reach(&address);
    wait_until("the foreign certificate is reported", || {
        reason_contains("no certificate from the cluster's CA")
    })
    .await;
    stranger.shutdown().await;
    wait_until("the closed port is reported", || reason_contains("Connection refused")).await;
    one.shutdown().await;
}

/// An actor that peers could send to.
struct Newcomer;

impl Actor for Newcomer {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

/// A link's session unsubscribes from actor events once it has announced the gateway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_are_not_notified_of_every_actor() {
    let (_site, one, two) = two_nodes(Site::insecure()).await;
    let (recorder_of_one, recorder) = (record_events(&one).await, record_events(&two).await);
    one.reach(&two.address().to_string());
    recorder_of_one.up(two.me()).await;
    recorder.up(one.me()).await;
    let (newcomer, _) = Actor::spawn(None, Newcomer, ()).await.unwrap();
    // Any announcement of the new actor would arrive before this frame.
    one.send(two.me(), Channel::Cluster, Priority::Control, Bytes::new()).unwrap();
    let is_frame = |event: &Event| matches!(event, Event::Frame { .. });
    recorder.until(|events| events.iter().any(is_frame).then_some(())).await;
    let gateway = two.monitor(one.me(), &newcomer.get_cell()).unwrap();
    let known = gateway.try_get_supervisor().unwrap().get_children();
    assert!(known.iter().all(|actor| actor.get_id().pid() != newcomer.get_id().pid()));
    newcomer.stop(None);
    stop([one, two]).await;
}

/// A receiver that panics on every frame.
struct Faulty;

impl Receiver for Faulty {
    fn event(&self, event: Event) {
        assert!(!matches!(event, Event::Frame { .. }), "injected panic");
    }
}

/// A node that no longer receives Control frames must not count as up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_failed_gateway_is_down() {
    let (_site, one, two) = two_nodes(Site::insecure()).await;
    let recorder = record_events(&one).await;
    two.listen(Channel::Leader, Arc::new(Faulty));
    one.reach(&two.address().to_string());
    let session = recorder.up(two.me()).await;
    wait_until("the link is up on both sides", || two.peers() == [one.me()]).await;
    one.send(two.me(), Channel::Leader, Priority::Control, Bytes::new()).unwrap();
    until_down(&recorder, two.me(), session).await;
    stop([one, two]).await;
}

//! Entities in a ring, with small outboxes and mailboxes, which pass every command on.
//!
//! Callers may be rejected, but every hop of every accepted command takes effect exactly once.

use super::super::{entities::ASK_TIMEOUT, prelude::*, swarm::DELIVERED_WITHIN};

/// The number of times that a command is passed on.
const HOPS: u32 = 2;

/// The number of a command, and how often it has been passed on.
#[derive(Debug, Clone, Copy, Event)]
pub(super) struct Hopped(u64, u32);

commands! {
    pub(super) struct Hop(u64, u32) -> ();
}

#[derive(Clone)]
pub(super) struct Ring {
    /// The number of entities. A single one delivers to itself.
    size: usize,
    /// The number of deliveries that each command makes.
    fan_out: usize,
    settings: EntitySettings,
    /// The commands that were acknowledged during the last load.
    acked: Arc<Mutex<Vec<u64>>>,
}

impl EventSourced for Ring {
    const KIND: &'static str = "ring";
    type State = ();
    type Event = Hopped;
    type Commands = (Hop,);

    fn apply((): &mut (), _: &Hopped) {}

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }
}

impl Handle<Hop> for Ring {
    fn handle(&self, (): &(), Hop(number, hop): Hop, cx: &Context) -> Effect<Self, ()> {
        let mut effect = Self::persist(Hopped(number, hop));
        let me: usize = cx.key().parse().unwrap_or_default();
        for next in (1..=self.fan_out).filter(|_| hop < HOPS).map(|step| (me + step) % self.size) {
            effect = effect.deliver::<Self, _>(next.to_string(), Hop(number, hop + 1));
        }
        effect.no_reply()
    }
}

impl Ring {
    pub(super) fn draw(run: &Run, rng: &mut Rng) -> Option<Self> {
        let (size, fan_out) = (1 + rng.index(3), 1 + rng.index(2));
        let settings = EntitySettings::default().outbox(fan_out + rng.index(3));
        // Deliveries must take effect once without the deduplication of requests.
        let settings = settings.mailbox(1 + rng.index(6)).dedup_count(0);
        let ring = Self { size, fan_out, settings, acked: Arc::default() };
        run.plan.chooses("ring", 0.25, rng).then_some(ring)
    }

    /// Sends bursts of commands until the load ends.
    pub(super) async fn send(&self, swarm: &Swarm, rng: Rng) {
        self.acked.lock().clear();
        let send = async |key: usize| {
            let number = swarm.number();
            let ask = async |node: &Node| {
                let ask = node.entity::<Self>(&key.to_string())?.ask(Hop(number, 0));
                let asked = swarm.run.checked(ask.timeout(ASK_TIMEOUT).into_future()).await;
                sometimes!(matches!(asked, Err(AskError::Busy { .. })), "ring_commands_rejected");
                asked
            };
            let is_acked = swarm.primary().ask(ask).await.is_ok();
            self.acked.lock().extend(is_acked.then_some(number));
        };
        let mut client = Client::new(swarm, rng);
        while client.pause(8).await {
            let burst = 0..=client.rng.index(4 * self.size);
            join_all(burst.map(|_| send(client.rng.index(self.size)))).await;
        }
    }

    pub(super) async fn check(&self, swarm: &Swarm) -> Checked {
        let acked = if swarm.has_forked() { Vec::new() } else { self.acked.lock().clone() };
        let are_done = async |node: &Node| -> Result<(), BoxError> {
            let mut counts: BTreeMap<u64, [usize; HOPS as usize + 1]> =
                acked.iter().map(|number| (*number, Default::default())).collect();
            for key in 0..self.size {
                for it in node.entity::<Self>(&key.to_string())?.history(Seq(1), u64::MAX).await? {
                    let Hopped(number, hop) = it.event;
                    counts.entry(number).or_default()[hop as usize] += 1;
                }
            }
            let expected = std::array::from_fn(|hop| self.fan_out.pow(hop as u32));
            match counts.iter().find(|(_, counts)| **counts != expected) {
                Some(wrong) => Err(format!("{wrong:?} should have the hops {expected:?}").into()),
                None => Ok(()),
            }
        };
        let world = swarm.primary();
        world.within(DELIVERED_WITHIN, "the ring", async || world.ask(&are_done).await).await
    }
}

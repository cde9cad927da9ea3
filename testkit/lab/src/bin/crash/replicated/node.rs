//! The node process, which executes the parent's requests.

use std::hash::Hasher;

use duractor_journal::{NewEvent, RequestId};
use duractor_lab::process::{Handler, Node, wire::Written};
use xxhash_rust::xxh3::Xxh3Default;

use crate::{
    journal::read_all,
    order::{Image, Order, Stream},
    place::entity,
    prelude::*,
    transfer::host::Bare,
};

/// The sequence number reported for a batch that was never written.
const FAKE_SEQ: u64 = 1 << 40;

/// Serves requests until the parent process exits.
pub(crate) async fn run(config: &str) -> Result {
    process::node::run(config, Arc::new(Worker::default())).await
}

#[derive(Default)]
struct Worker {
    batches: AtomicU64,
    entities: Bare,
}

impl Handler for Worker {
    fn handle(
        self: Arc<Self>,
        node: Arc<Node>,
        request: Value,
    ) -> BoxFuture<'static, Result<Value>> {
        Box::pin(async move {
            Ok(match serde_json::from_value(request)? {
                Order::Write { entity, firsts } => {
                    serde_json::to_value(self.write(&node, entity, firsts).await?)?
                }
                Order::Delete { entity: number, to } => {
                    node.owner.delete(&entity(number)?, Seq(to)).await?;
                    Value::Null
                }
                Order::Transfers(order) => self.entities.perform(&node, order).await?,
                Order::Read { whole } => serde_json::to_value(read(&node, whole).await?)?,
            })
        })
    }
}

impl Worker {
    async fn write(&self, node: &Node, number: usize, firsts: Vec<Mark>) -> Result<Written> {
        let mut batches: Vec<(RequestId, Vec<NewEvent>)> = Vec::new();
        // Each batch's index among those actually written, if it is written.
        let mut places = Vec::new();
        for first in firsts {
            let is_due =
                |_: &Plant| self.batches.fetch_add(1, Ordering::Relaxed) % PLANT_EVERY == 7;
            let planted = plant_of(&node.config).filter(is_due);
            let id = format!("{}-{}", first.run, first.batch);
            if planted == Some(Plant::Lose) {
                places.push(None);
                continue;
            }
            places.push(Some(batches.len()));
            batches.push((RequestId::new(&id)?, first.events()));
            if planted == Some(Plant::Duplicate) {
                batches.push((RequestId::new(&format!("{id}-again"))?, first.events()));
            }
        }
        let written = node.owner.write(&entity(number)?, batches).await;
        let seq_at =
            |place: Option<usize>| place.map_or(Some(FAKE_SEQ), |at| written.first_seqs[at]);
        let first_seqs = places.into_iter().map(seq_at).collect();
        Ok(Written { first_seqs, ..written })
    }
}

/// Reads everything in this replica, once it has all previously committed entries.
async fn read(node: &Node, whole: bool) -> Result<Image> {
    for shard in 0..node.journal.shards() {
        node.journal.barrier(ShardId(shard)).await?;
    }
    let mut hashes: BTreeMap<String, Xxh3Default> = BTreeMap::new();
    let mut findings = Findings::default();
    let each = |record: &EventRecord| {
        let hash = hashes.entry(record.entity.key().to_owned()).or_default();
        // Hash all fields, in a form that is identical on every node.
        hash.update(format!("{record:?}").as_bytes());
    };
    let mut streams = read_all(&node.journal, &mut findings, each).await?;
    let mut digests = Vec::new();
    for (number, stream) in streams.iter().enumerate() {
        let mut hash = hashes.remove(&number.to_string()).unwrap_or_default();
        hash.update(format!("{:?}", stream.head).as_bytes());
        digests.push(hash.finish());
    }
    if plant_of(&node.config) == Some(Plant::Differ) && node.config.me.node.0 == 2 {
        streams[0].events.pop();
        digests[0] ^= 1;
    }
    let streams = if whole { streams.iter().map(Stream::from).collect() } else { Vec::new() };
    debug_assert_eq!(digests.len(), ENTITIES);
    Ok(Image { digests, wrong: findings.notes, streams })
}

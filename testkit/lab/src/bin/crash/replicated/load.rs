//! Writers in the parent process that follow the leaders and record acknowledgements.

use crate::{order::Order, place::entity, prelude::*};

/// One writer, with its own entities.
struct Writer {
    client: Arc<Client>,
    shards: u16,
    task: usize,
    mark: Mark,
    /// Sequence number of each entity's last acknowledged event.
    last: Vec<u64>,
    rng: Rng,
    lines: Vec<Line>,
}

/// The running writers.
pub(crate) struct Load {
    writers: JoinSet<(Vec<Line>, Result)>,
    stop: Arc<Deadline>,
}

impl Load {
    /// Starts the writers of a trial.
    pub(crate) fn start(client: &Arc<Client>, shards: u16, run: u32, rng: &mut Rng) -> Self {
        let (mut writers, stop) = (JoinSet::new(), Arc::new(Deadline::default()));
        for task in 0..TASKS {
            let mut writer = Writer {
                client: client.clone(),
                shards,
                task,
                mark: Mark::start(run, task),
                last: vec![0; ENTITIES_EACH],
                rng: rng.fork(),
                lines: Vec::new(),
            };
            let stop = stop.clone();
            writers.spawn(async move {
                let done = writer.run(&stop).await;
                (writer.lines, done)
            });
        }
        Self { writers, stop }
    }

    /// Makes each writer write once more to each of its entities. Returns the acknowledgements and
    /// the errors of writers that did not finish in time.
    pub(crate) async fn finish(
        mut self,
        longest: std::time::Duration,
    ) -> Result<(Vec<Line>, Vec<String>)> {
        self.stop.set(longest);
        let (mut lines, mut errors) = (Vec::new(), Vec::new());
        while let Some(writer) = self.writers.join_next().await {
            let (written, done) = writer?;
            lines.extend(written);
            errors.extend(done.err().map(|failure| failure.to_string()));
        }
        Ok((lines, errors))
    }
}

impl Writer {
    async fn run(&mut self, stop: &Deadline) -> Result {
        while !stop.is_set() {
            let index = self.rng.index(ENTITIES_EACH);
            if self.rng.chance(0.03) && self.last[index] > 0 {
                self.delete(index, stop).await?;
            } else {
                self.append(index, stop).await?;
            }
        }
        for index in 0..ENTITIES_EACH {
            self.append(index, stop).await?;
        }
        Ok(())
    }

    /// Appends a few pipelined batches.
    async fn append(&mut self, index: usize, stop: &Deadline) -> Result {
        let number = self.task * ENTITIES_EACH + index;
        let batches = 1 + self.rng.index(3);
        let firsts: Vec<Mark> = (0..batches).map(|_| self.mark.next_batch(&mut self.rng)).collect();
        let order = Order::Write { entity: number, firsts: firsts.clone() };
        let (shard, order) = (entity(number)?.shard(self.shards).0, serde_json::to_value(order)?);
        let (first_seqs, trouble) = match self.client.write(shard, order, || stop.is_over()).await {
            Ok(first_seqs) => (first_seqs.into_iter().map(Some).collect(), None),
            Err(unfinished) => (unfinished.first_seqs, Some(unfinished.trouble)),
        };
        for (first_seq, first) in first_seqs.into_iter().zip(firsts) {
            if let Some(first_seq) = first_seq {
                self.last[index] = first_seq + u64::from(first.count) - 1;
                self.lines.push(Line::Appended { entity: number, first_seq, first });
            }
        }
        trouble.map_or(Ok(()), |trouble| {
            Err(format!("entity {number} of shard {shard} accepts no writes: {trouble}").into())
        })
    }

    async fn delete(&mut self, index: usize, stop: &Deadline) -> Result {
        let (number, to) =
            (self.task * ENTITIES_EACH + index, 1 + self.rng.below(self.last[index]));
        let order = serde_json::to_value(Order::Delete { entity: number, to })?;
        let shard = entity(number)?.shard(self.shards).0;
        // Record the intent first, because the deletion may take effect without being acknowledged.
        self.lines.push(Line::Deleting { entity: number, to });
        self.client.repeat(shard, order, || stop.is_over()).await?;
        self.lines.push(Line::Deleted { entity: number, to });
        Ok(())
    }
}

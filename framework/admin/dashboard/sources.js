// Sources: the position and lag of each partition, and the dead letters.

const sourcePath = (name) => `/sources/${encodeURIComponent(name)}`;

function sourceAction(name, label, verb, explanation, body, role) {
  const send = async (reason) => (await post(`${sourcePath(name)}/${verb}`, { reason, ...body })).message;
  return action(label, `${label}: ${name}`, explanation, send, role);
}

function sourceCard({ name, topic, paused, error, partitions }) {
  const seek = (partition, label, to, explanation) =>
    sourceAction(name, label, "seek", `Partition ${partition} ${explanation}`, { partition, to }, "admin");
  const rows = partitions.map((it) => [
    it.partition, String(it.position), count(it.lag), count(it.dead_letters),
    it.stopped ? pill("bad", "stopped") : it.error ? pill("bad", "failing") : paused ? pill("warn", "paused") : pill("good", "reading"),
    it.error,
    h("div.row", null,
      it.stopped && seek(it.partition, "Read from the start", "earliest", "executes every record that the broker has."),
      (it.stopped || it.lag > 0) && seek(it.partition, "Skip to the end", "latest", "never executes its unread records.")),
  ]);
  const toggle = paused
    ? sourceAction(name, "Resume", "resume", "The source continues from its position.")
    : sourceAction(name, "Pause", "pause", "The records wait in the broker until you resume the source.");
  return card(name, [topic !== name && h("span.muted", null, `reads ${topic}`), paused && pill("warn", "paused"), toggle],
    error && notice("bad", error),
    table(["Partition", "Position", "Lag", "Dead letters", "State", "Error", ""], rows, "The source has found no partition yet."));
}

function deadRecordCard([name, { dead_letters: letters = [], more, error }]) {
  const retry = (label, record) =>
    sourceAction(name, label, "dead-letters/retry", "The source reads from the broker again. A record that fails stays a dead letter.", { record });
  const rows = letters.map(({ record, since_ms: since, error: reason, retrying }) => [
    record.partition, String(record.offset), time(since), reason,
    retrying ? pill("warn", "retrying") : h("div.row", null, retry("Retry", record),
      sourceAction(name, "Discard", "dead-letters/discard",
        `Offset ${record.offset} of partition ${record.partition} never takes effect.`, { record })),
  ]);
  return [
    error && notice("bad", error),
    card(`Dead letters of ${name}`, [more && h("span.muted", null, `the first ${rows.length}`), retry("Retry all")],
      table(["Partition", "Offset", "Since", "Error", ""], rows, ifComplete({ error }, "None."))),
  ];
}

const sourcesPage = {
  title: "Sources",
  icon: "M3 12h11M10 8l4 4-4 4M14 5h6v14h-6",
  everyMs: 2000,
  async load() {
    const { sources } = await get("/sources");
    const letters = await Promise.all(sources.filter((it) => it.dead_letters > 0).map(async ({ name }) =>
      [name, await attempt(get(`${sourcePath(name)}/dead-letters`, { limit: 25 }))]));
    return { sources, letters };
  },
  render: ({ sources, letters }) => [
    sources.length ? sources.map(sourceCard) : card("Sources", null, empty("This node has no sources.")),
    letters.map(deadRecordCard),
  ],
};

// Sources: the position and lag of each partition, and the dead letters.

const sourcePath = (name) => `/sources/${encodeURIComponent(name)}`;

const sourceAction = (name, route, { body, ...dialog }) =>
  action({ ...dialog, run: (reason) => post(`${sourcePath(name)}/${route}`, { reason, ...body }) });

/** Returns the remedies for a partition, with the least destructive first. */
function partitionButtons({ name, paused }, { partition, stopped, lag }) {
  const seek = (label, to, explanation) => sourceAction(name, "seek",
    { label, title: `${label} of partition ${partition} of ${name}`, explanation, body: { partition, to }, role: "admin" });
  return h("div.buttons", null,
    stopped && !paused && sourceAction(name, "resume",
      { label: "Check again", title: `Check the positions of ${name} again`, explanation: "No record is skipped or repeated." }),
    stopped && seek("Read from the start", "earliest", "The partition executes every record that the broker has."),
    (stopped || lag > 0) && seek("Skip to the end", "latest", "The partition never executes its unread records."));
}

function sourceCard(source) {
  const { name, topic, paused, error, partitions } = source;
  const rows = rowsOfPage(`partitions.${name}`, partitions).map((it) => {
    const isFailing = (error ?? it.error) != null;
    return [
      // A reader that fails may not know where its partition ends.
      it.partition, String(it.position), total(it.lag, !isFailing), count(it.dead_letters),
      it.stopped ? pill("bad", "stopped") : isFailing ? pill("bad", "failing") : paused ? pill("warn", "paused") : pill("good", "reading"),
      it.error, partitionButtons(source, it),
    ];
  });
  const [label, explanation] = paused ? ["Resume", "The source continues from its position."]
    : ["Pause", "The records wait in the broker until you resume the source."];
  const toggle = sourceAction(name, label.toLowerCase(), { label, title: `${label} the source ${name}`, explanation });
  return pagedCard(name, [topic !== name && muted(`reads ${topic}`), paused && pill("warn", "paused"), toggle],
    numberedPages(`partitions.${name}`, partitions.length),
    h("div.notices", null, error && notice("bad", error)),
    table(["Partition", "Position", "Lag", "Dead letters", "State", "Error", ""], rows, "The source has found no partition yet."));
}

function deadRecordCard({ name, dead_letters: all }) {
  const cursor = `letters.${name}`;
  const button = (label, verb, explanation, record) => sourceAction(name, `dead-letters/${verb}`, {
    label, explanation, body: { record },
    title: `${label} ${record ? `offset ${record.offset} in partition ${record.partition}` : "dead letters"} of ${name}`,
  });
  const retry = (label, record) =>
    button(label, "retry", "The source reads from the broker again. A record that fails stays a dead letter.", record);
  const cells = ({ record, since_ms: since, error, retrying }) => [
    record.partition, String(record.offset), time(since), error,
    retrying ? pill("warn", "retrying") : h("div.buttons", null, retry("Retry", record),
      button("Discard", "discard", "If the cause can be fixed, retry instead. A discarded record never takes effect.", record)),
  ];
  return dataCard(`Dead letters of ${name}`, read(`${sourcePath(name)}/dead-letters`, skipAndLimit(cursor), 2000), {
    extra: () => [pill("bad", count(all)), retry("Retry all")],
    pages: ({ more }) => numberedPages(cursor, more),
    body: (page) => table(["Partition", "Offset", "Since", "Error", ""], page.dead_letters.map(cells), ifComplete(page, "None.", cursor)),
  });
}

const sourcesPage = {
  title: "Sources",
  icon: "M3 12h11M10 8l4 4-4 4M14 5h6v14h-6",
  render: () => view(read("/sources", {}, 2000), ({ sources }) => [
    sources.length ? sources.map(sourceCard) : card("Sources", null, empty("This node has no sources.")),
    sources.filter((it) => it.dead_letters > 0).map(deadRecordCard),
  ]),
};

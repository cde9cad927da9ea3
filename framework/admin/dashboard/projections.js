// Projections: their lag, their failing workers and their dead letters.

const projectionPath = (name) => `/projections/${encodeURIComponent(name)}`;

function projectionState({ phase, paused, incomplete, workers, missing_workers: absent }) {
  if (phase === "retired") return pill("", "retired");
  return [
    pill(phase !== "active" ? "warn" : absent > 0 ? "" : "good", phase),
    paused && pill("warn", "paused"),
    workers.some((it) => it.error != null) && pill("bad", "failing"),
    incomplete && pill("warn", "incomplete"),
    absent > 0 && pill("warn", `${plural(absent, "worker")} missing`),
  ];
}

function projectionButtons({ name, version, phase, paused }) {
  const button = (label, explanation, role) => action({
    label, title: `${label} version ${version} of ${name}`, explanation, role,
    run: (reason) => post(`${projectionPath(name)}/${label.toLowerCase()}`, { reason, version }),
  });
  return phase !== "retired" && h("div.buttons", null,
    paused ? button("Resume", "The projection continues from its position.")
      : button("Pause", "The read model falls behind until you resume the projection."),
    button("Reset", "If only some events have failed, retry their dead letters instead. "
      + "The read model is cleared, and is incomplete until it is rebuilt.", "admin"));
}

function deadLetterCard(projection) {
  const cursor = `letters.${projection}`;
  const button = ({ entity, version, seq }, label, explanation) => action({
    label, title: [`${label} event ${seq} of `, entityName(entity), ` in ${projection}`], explanation,
    run: (reason) => postToEntity(entity, `dead-letter/${label.toLowerCase()}`, { reason, projection, version, seq }),
  });
  const cells = (it) => [
    entityLink(it.entity), it.node == null ? it.version : `${it.version} on node ${it.node}`,
    `${it.seq} ${it.event}`, count(it.events), time(it.since_ms), it.error,
    it.retrying ? pill("warn", "retrying") : h("div.buttons", null,
      button(it, "Retry", "The entity's parked events are delivered again, in order."),
      button(it, "Discard", "If the cause can be fixed, retry instead. The read model never gets this event. The later ones are delivered.")),
  ];
  return dataCard(`Dead letters of ${projection}`, read(`${projectionPath(projection)}/dead-letters`, skipAndLimit(cursor), 2000), {
    extra: () => action({
      label: "Retry all", title: `Retry all dead letters of ${projection}`, explanation: "Events that fail are parked again.",
      run: (reason) => post(`${projectionPath(projection)}/dead-letters/retry`, { reason }),
    }),
    pages: ({ more }) => numberedPages(cursor, more),
    body: (page) => table(["Entity", "Version", "Event", "Waiting", "Since", "Error", ""],
      page.dead_letters.map(cells), ifComplete(page, "None.", cursor)),
  });
}

const projectionsPage = {
  title: "Projections",
  icon: "M4 6h6M4 12h6M4 18h6M14 5h6v14h-6zM14 10h6M14 14h6",
  render: () => view(read("/projections", {}, 2000), ({ projections }) => {
    const rows = projections.map((it) => {
      const isComplete = it.missing_workers === 0;
      return [
        h("b", null, it.name), it.version, h("div.row", null, projectionState(it)), it.kinds.join(", "),
        it.local ? "every node" : "shard owners",
        total(it.lag_events, isComplete), total(it.lag_ms, isComplete, duration), total(it.parked, isComplete),
        projectionButtons(it),
      ];
    });
    const failing = projections.flatMap(({ name, version, workers }) =>
      workers.filter((it) => it.error != null).map((it) => [name, version, it.shard, it.node, it.error]));
    return [
      card("Projections", null,
        table(["Name", "Version", "State", "Kinds", "Runs on", "Events behind", "Lag", "Parked", ""], rows,
          "This node has no projections.")),
      failing.length > 0 && pagedCard("Failing workers", null, numberedPages("workers", failing.length),
        table(["Projection", "Version", "Shard", "Node", "Error"], rowsOfPage("workers", failing), "There are no more.")),
      [...new Set(projections.filter((it) => it.parked > 0).map((it) => it.name))].map(deadLetterCard),
    ];
  }),
};

// Projections: their lag, their failing workers and their dead letters.

const projectionPath = (name) => `/projections/${encodeURIComponent(name)}`;

function projectionState({ phase, paused, incomplete, workers, missing_workers: absent }) {
  if (phase === "retired") return pill("", "retired");
  return [
    pill(phase === "active" ? "good" : "warn", phase),
    paused && pill("warn", "paused"),
    workers.some((it) => it.error != null) && pill("bad", "failing"),
    incomplete && pill("warn", "incomplete"),
    absent > 0 && pill("warn", `${plural(absent, "worker")} missing`),
  ];
}

function projectionButtons({ name, version, phase, paused }) {
  const button = (label, verb, explanation, role) =>
    action(label, `${label} version ${version} of ${name}`, explanation, async (reason) =>
      (await post(`${projectionPath(name)}/${verb}`, { reason, version })).message, role);
  return phase !== "retired" && h("div.row", null,
    paused ? button("Resume", "resume", "The projection continues from its position.")
      : button("Pause", "pause", "The read model falls behind until you resume the projection."),
    button("Reset", "reset", "The read model is cleared, and is incomplete until it is rebuilt.", "admin"));
}

function deadLetterCard([projection, { dead_letters: letters = [], more, error }]) {
  const button = ({ entity: { kind, ...rest }, version, seq }, label, verb, explanation) =>
    action(label, `${label} event ${seq} of ${kind}/${rest.key}`, explanation, async (reason) => {
      const query = new URLSearchParams(Object.entries(rest).filter(([, it]) => it != null));
      const path = `${entityPath(kind)}/dead-letter/${verb}?${query}`;
      return (await post(path, { reason, projection, version, seq })).message;
    });
  const rows = letters.map((it) => [
    entityLink(it.entity), it.node == null ? it.version : `${it.version} on node ${it.node}`,
    `${it.seq} ${it.event}`, count(it.events), time(it.since_ms), it.error,
    it.retrying ? pill("warn", "retrying") : h("div.row", null,
      button(it, "Retry", "retry", "The entity's parked events are delivered again, in order."),
      button(it, "Discard", "discard", "The read model never gets this event. The later ones are delivered.")),
  ]);
  const retryAll = action("Retry all", `Retry all dead letters of ${projection}`,
    "Events that fail are parked again.", async (reason) =>
      (await post(`${projectionPath(projection)}/dead-letters/retry`, { reason })).message);
  return [
    error && notice("bad", error),
    card(`Dead letters of ${projection}`, [more && h("span.muted", null, `the first ${rows.length}`), retryAll],
      table(["Entity", "Version", "Event", "Waiting", "Since", "Error", ""], rows, ifComplete({ error }, "None."))),
  ];
}

const projectionsPage = {
  title: "Projections",
  icon: "M4 6h6M4 12h6M4 18h6M14 5h6v14h-6zM14 10h6M14 14h6",
  everyMs: 2000,
  async load() {
    const { projections } = await get("/projections");
    const names = new Set(projections.filter((it) => it.parked > 0).map((it) => it.name));
    const letters = await Promise.all([...names].map(async (name) =>
      [name, await attempt(get(`${projectionPath(name)}/dead-letters`, { limit: 25 }))]));
    return { projections, letters };
  },
  render({ projections, letters }) {
    const rows = projections.map((it) => [
      h("b", null, it.name), it.version, h("div.row", null, projectionState(it)), it.kinds.join(", "),
      it.local ? "every node" : "shard owners", count(it.lag_events), duration(it.lag_ms), count(it.parked),
      projectionButtons(it),
    ]);
    const failing = projections.flatMap(({ name, version, workers }) =>
      workers.filter((it) => it.error != null).map((it) => [name, version, it.shard, it.node, it.error]));
    return [
      card("Projections", null,
        table(["Name", "Version", "State", "Kinds", "Runs on", "Events behind", "Lag", "Parked", ""], rows,
          "This node has no projections.")),
      failing.length > 0 && card("Failing workers", null, table(["Projection", "Version", "Shard", "Node", "Error"], failing)),
      letters.map(deadLetterCard),
    ];
  },
};

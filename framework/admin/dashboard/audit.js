// The audit logs of all nodes, and the cluster's history.

const OUTCOME_TONES = { requested: "", succeeded: "good", failed: "bad", unknown: "warn" };

/** Leaves out each request whose outcome is in the list too. */
function completed(entries) {
  const open = new Map();
  const shown = new Set(entries);
  for (const entry of entries) {
    const id = JSON.stringify([entry.user, entry.action, entry.parameters, entry.reason]);
    if (entry.outcome === "requested") open.set(id, [...(open.get(id) ?? []), entry]);
    else shown.delete(open.get(id)?.pop());
  }
  return [...shown];
}

const auditPage = {
  title: "Audit log",
  icon: "M6 3h12v18H6zM9 8h6M9 12h6M9 16h3",
  everyMs: 3000,
  async load() {
    const [logs, history] = await Promise.all([get("/audit"), attempt(get("/cluster/history"))]);
    return { logs, history };
  },
  render({ logs, history }) {
    const entries = logs.nodes.flatMap((log) => completed(log.entries)).sort((a, b) => b.at_ms - a.at_ms);
    const rows = entries.map((it) => [
      time(it.at_ms), pill("", it.user), h("code", null, it.action, " ", h("span.muted", null, it.parameters)),
      it.reason, it.node, pill(OUTCOME_TONES[it.outcome] ?? "", it.outcome),
    ]);
    const damaged = logs.nodes.filter((log) => log.invalid_lines.length);
    const changes = (history.changes ?? []).toReversed().map((it) => [time(it.at_ms), it.what, it.reason]);
    return [
      missing(logs.unreachable),
      damaged.map((log) => notice("bad", `The audit log of node ${log.node} has invalid lines.`)),
      card("Changes by operators",
        h("span.muted", null, "Check the hash chain with ", h("code", null, "duractor audit verify")),
        table(["When", "Who", "What", "Why", "Node", "Outcome"], rows, "No changes have been made.")),
      card("Cluster history", null, table(["When", "What", "Why"], changes, history.error ?? "No changes.")),
    ];
  },
};

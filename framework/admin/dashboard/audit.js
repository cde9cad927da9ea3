// The audit logs of all nodes, and the cluster's history.

const OUTCOME_TONES = { requested: "", succeeded: "good", failed: "bad", unknown: "warn" };
/** The lines of each node's log that an older page goes back. */
const AUDIT_LINES = 80;
/** An older page also reads this many later lines, which can have the outcomes of its requests. */
const AUDIT_OVERLAP = 20;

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

/** Reads the part of a node's log around the entry `before`. */
async function auditAround(get, node, before) {
  const log = { node, entries: [], invalid_lines: [] };
  let from = Math.max(1, before - AUDIT_LINES);
  while (from != null && !(log.entries.at(-1)?.seq >= before + AUDIT_OVERLAP - 1)) {
    const { nodes: [page], unreachable } = await get("/audit", { node, from });
    if (!page) throw new Error(`Node ${node}: ${unreachable[0].message}`);
    log.entries.push(...page.entries);
    log.invalid_lines.push(...page.invalid_lines);
    from = page.next;
  }
  return log;
}

/**
 * Merges one page from the nodes' logs, newest first. A cursor such as `1.120-2.7` has each node's
 * number, and that of its oldest entry on the earlier pages.
 */
async function auditEntries(get, cursor = "") {
  const ends = new Map(cursor.split("-").filter(Boolean).map((it) => it.split(".").map(Number)));
  const { nodes, unreachable } = await get("/audit");
  const logs = await Promise.all(nodes.map((log) => (ends.has(log.node) ? auditAround(get, log.node, ends.get(log.node)) : log)));
  const queues = logs.map(({ node, entries }) => {
    const rest = completed(entries).filter((it) => !(it.seq >= ends.get(node)));
    if (!ends.has(node)) ends.set(node, (entries.at(-1)?.seq ?? 0) + 1);
    return { rest, hasOlder: rest.length > 0 && entries[0].seq > 1 };
  });
  const entries = [];
  // The page ends where a log has unread entries, which could be the next in time.
  while (entries.length < PAGE_ROWS && !queues.some((it) => it.hasOlder && !it.rest.length)) {
    const [newest] = queues.filter((it) => it.rest.length).sort((a, b) => b.rest.at(-1).at_ms - a.rest.at(-1).at_ms);
    if (!newest) break;
    const entry = newest.rest.pop();
    entries.push(entry);
    ends.set(entry.node, entry.seq);
  }
  const older = queues.some((it) => it.hasOlder || it.rest.length) ? [...ends].map((it) => it.join(".")).join("-") : null;
  return { entries, older, unreachable, damaged: logs.filter((log) => log.invalid_lines.length).map((log) => log.node) };
}

const auditCard = (before) => dataCard("Changes by operators", load(["audit", before], ({ get }) => auditEntries(get, before), before ? null : 3000), {
  extra: () => muted("Check the hash chain with ", h("code", null, "duractor audit verify")),
  pages: ({ older }) => cursorPages("before", older, ["Newest", "Older"]),
  body: (page) => [
    h("div.notices", null, page.damaged.map((node) => notice("bad", `The audit log of node ${node} has invalid lines.`))),
    table(["When", "Who", "What", "Why", "Node", "Outcome"], page.entries.map((it) => [
      time(it.at_ms), pill("", it.user), h("code", null, it.action, " ", muted(it.parameters)),
      it.reason, it.node, pill(OUTCOME_TONES[it.outcome] ?? "", it.outcome),
    ]), ifComplete(page, "No changes have been made.", "before")),
  ],
});

/** Shows the cluster's changes before the revision `end`, or the newest. */
function historyCard(end) {
  const from = end && Math.max(1, end - PAGE_ROWS);
  return dataCard("Cluster history", read("/cluster/history", { from, limit: end ? end - from : PAGE_ROWS }, 3000), {
    pages: ({ changes }) => cursorPages("history", changes?.[0]?.revision > 1 ? changes[0].revision : null, ["Newest", "Older"]),
    body: ({ changes }) => table(["When", "What", "Why"],
      changes.toReversed().map((it) => [time(it.at_ms), it.what, it.reason]), ifComplete({}, "No changes.", "history")),
  });
}

const auditPage = {
  title: "Audit log",
  icon: "M6 3h12v18H6zM9 8h6M9 12h6M9 16h3",
  render: ({ before, history }) => [auditCard(before), historyCard(history)],
};

// Erasing an entity, and the progress of erasures.

const eraseButton = (entity) => action({
  label: "Erase", title: ["Erase ", entityName(entity)], role: "admin",
  explanation: "This destroys the entity's data on every node, and its key can never be used again. It cannot be undone. "
    + "If it has pending deliveries or calls, let them complete first.",
  fields: () => h("label.check", null, h("input", { name: "force", type: "checkbox" }),
    "Force: discard its pending deliveries and calls, which may or may not have been executed"),
  async run(reason, { force }) {
    await postToEntity(entity, "erase", { reason, force: force != null });
    return "The entity is erased. The nodes are removing its data.";
  },
});

/** Lists what holds up an erasure. Nodes that are down come first, because they also stall the rest. */
function erasureObstacles({ pending_nodes: pending, waiting_for: other, stage }) {
  const nodes = session.user.tenant ? [] : cluster().current?.status.nodes ?? [];
  const isDown = ({ node }) => nodes.some((it) => it.node === node && !it.up);
  return [
    ...pending.filter(isDown).map(({ node }) =>
      h("b", null, `Node ${node} is down. Start it, or remove it if it is lost for good.`)),
    other,
    // No node begins while the erasure is being prepared.
    ...pending.filter((it) => stage !== "preparing" && !isDown(it)).map(({ node, message }) => `Node ${node}: ${message}`),
  ].map((it) => h("div", null, it));
}

const ERASURE_COLUMNS = ["Stage", "Requested", "Purged", "Waiting for"];

const erasureCells = (it) => [
  it.overdue ? pill("bad", `${it.stage}, overdue`) : pill(it.stage === "complete" ? "good" : "warn", it.stage),
  time(it.requested_ms), it.purged_ms == null ? "not yet" : time(it.purged_ms), erasureObstacles(it),
];

const erasuresCard = () => dataCard("Pending erasures", read("/erasures", skipAndLimit("erasures"), 3000), {
  extra: (it) => it.total > 0 && pill("warn", total(it.total, !it.unreachable.length)),
  pages: (it) => numberedPages("erasures", it.total),
  body: (page) => [
    page.erasures.length > 0
      && h("p.body.muted", null, "An erased key is not kept, so these show its digest. Open the key under Entities to follow one."),
    table(["Digest", ...ERASURE_COLUMNS],
      page.erasures.map((it) => [h("code", { title: it.id }, it.id.slice(0, 12)), ...erasureCells(it)]),
      ifComplete(page, "None.", "erasures")),
  ],
});

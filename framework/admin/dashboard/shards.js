// The map of nodes and shards, with draining and resuming.

/** A replica that is less far behind than this is merely receiving the current writes. */
const LAGGING_MS = 1000;

const isLagging = (replica) => replica?.lag_ms >= LAGGING_MS;

const describeLag = ({ lag_entries: entries, lag_ms: ms }) =>
  entries == null ? "lag unknown" : entries === 0 ? "in sync" : `${count(entries)} behind, ${duration(ms)}`;

function chip(shard, node, moves) {
  const replica = shard.replicas.find((it) => it.node === node.node);
  const role = !replica ? "" : shard.leader === node.node ? "leader" : replica.voter ? "follower" : "learner";
  const isMoving = moves.some((move) => move.shard === shard.shard && move.to === node.node);
  const title = `Shard ${shard.shard}: ${replica ? `${role}, ${describeLag(replica)}` : "no replica"}`;
  const classes = [role, isLagging(replica) ? "lagging" : "", isMoving ? "moving" : ""];
  return h(`span.chip.${classes.join(".")}`, { title }, shard.shard);
}

function drainButton({ node, drain }) {
  const path = `/cluster/nodes/${node}`;
  if (drain) {
    return action("Resume", `Resume node ${node}`, "The node gets its share of shards again.",
      async (reason) => (await post(`${path}/resume`, { reason })).message);
  }
  const explanation = "Its leaderships move to other nodes until you resume it. It keeps its replicas.";
  return action("Drain", `Drain node ${node}`, explanation, async (reason) => {
    const progress = await post(`${path}/drain`, { reason, wait_ms: 500 });
    return `Node ${node} is ${progress.safe_to_stop ? "drained and safe to stop" : "draining"}.`;
  });
}

const shardsPage = {
  title: "Nodes and shards",
  icon: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z",
  render() {
    const { nodes, shards, rebalance, cluster_id: clusterId } = state.status;
    const moves = rebalance?.moves ?? [];
    const nodeCard = (node) => h(`section.card.node.${node.up ? "" : "down"}`, { "data-node": node.node },
      h("header.row", null, h("h2", null, `Node ${node.node}`), nodeState(node),
        h("span.muted.end", null, [node.zone, node.address].filter(Boolean).join(" · "))),
      h("div.body", null,
        h("div.chips", null, shards.map((shard) => chip(shard, node, moves))),
        h("div.row", null,
          h("span.muted", null, `Leads ${node.leads} of its ${plural(node.replicas, "shard")}`),
          h("span.end", null, clusterId && drainButton(node)))));
    const legend = ["leader", "follower", "learner", "lagging", "moving"]
      .map((kind) => [h(`span.chip.${kind}`), h("span", null, kind)]);
    const loads = [...state.stats.values()].flatMap((stats) => stats.shards);
    const shardRows = shards.map(({ shard, leader, term, applied_index: applied, replicas }) => {
      const others = replicas.filter((replica) => replica.node !== leader);
      const worst = others.toSorted((a, b) => (b.lag_entries ?? 1e15) - (a.lag_entries ?? 1e15))[0];
      const lag = worst ? describeLag(worst) : "–";
      return [
        h("b", null, shard), leader == null ? pill("bad", "none") : `Node ${leader}`, term, applied ?? "–",
        count(sum(loads.filter((load) => load.shard === shard), (load) => load.commands_per_s)),
        isLagging(worst) || (worst && worst.lag_entries == null) ? pill("warn", `node ${worst.node}: ${lag}`) : h("span.muted", null, lag),
      ];
    });
    const moveRows = moves.map((move) => [
      h("b", null, move.shard), move.leadership ? "Leadership" : "Replica",
      `${move.from ?? "?"} → ${move.to ?? "–"}`,
      move.copied_bytes ? bytes(move.copied_bytes) : `${count(move.lag_entries)} behind`,
    ]);
    const waiting = rebalance?.waiting.length > 0 && pill("", `${rebalance.waiting.length} waiting`);
    return [
      h("div.nodes", null, nodes.map(nodeCard)),
      h("div.row.legend", null, legend),
      h("div.split", null,
        card("Shards", null, table(["Shard", "Leader", "Term", "Applied", "Commands/s", "Lag"], shardRows)),
        h("div.stack", null,
          card("Moves", waiting,
            rebalance?.suspended && h("div.body", null, notice("warn", `Rebalancing is suspended: ${rebalance.suspended}`)),
            table(["Shard", "What", "Nodes", "Progress"], moveRows, "No shard is moving.")),
          eventFeed())),
    ];
  },
};

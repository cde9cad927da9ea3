// The map of nodes and shards, with draining and resuming.

/** A replica that is less far behind than this is merely receiving the current writes. */
const LAGGING_MS = 1000;

const isLagging = (replica) => replica?.lag_ms >= LAGGING_MS;

const describeLag = ({ lag_entries: entries, lag_ms: ms }) =>
  entries == null ? "lag unknown" : entries === 0 ? "in sync" : `${count(entries)} behind, ${duration(ms)}`;

/** Describes the replica that is furthest behind its leader. */
function worstLag({ leader, replicas }, nodes) {
  if (leader == null) return unknown();
  const others = replicas.filter((replica) => replica.node !== leader);
  // While a shard is idle, a replica that is down lacks nothing.
  const down = others.find(({ node }) => nodes.some((it) => it.node === node && !it.up));
  if (down) return pill("warn", `node ${down.node}: down`);
  const [worst] = others.toSorted((a, b) => (b.lag_entries ?? 1e15) - (a.lag_entries ?? 1e15));
  if (!worst) return "–";
  return isLagging(worst) || worst.lag_entries == null ? pill("warn", `node ${worst.node}: ${describeLag(worst)}`) : muted(describeLag(worst));
}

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
    return action({
      label: "Resume", title: `Resume node ${node}`, explanation: "The node gets its share of shards again.",
      run: (reason) => post(`${path}/resume`, { reason }),
    });
  }
  return action({
    label: "Drain", title: `Drain node ${node}`,
    explanation: "Its leaderships move to other nodes until you resume it. It keeps its replicas.",
    async run(reason) {
      await post(`${path}/drain`, { reason, wait_ms: 500 });
      return `The drain of node ${node} has begun. Its card says when it is safe to stop.`;
    },
  });
}

/** Says why a drained node must keep running. */
function drainNotice(node) {
  const { tone, why } = drainVerdict(node);
  return why && notice(tone, why);
}

const shardsPage = {
  title: "Nodes and shards",
  icon: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z",
  render: () => view(cluster(), ({ status, stats }) => {
    const { nodes, shards, rebalance, cluster_id: clusterId } = status;
    const moves = rebalance?.moves ?? [];
    const nodeCard = (node) => h(`section.card.node.${node.up ? "" : "down"}`, { "data-node": node.node },
      h("header.row", null, h("h2", null, `Node ${node.node}`), nodeState(node),
        h("span.muted.end", null, [node.zone, node.address].filter(Boolean).join(" · "))),
      h("div.body", null,
        node.up && node.drain && drainNotice(node),
        h("div.chips", null, shards.map((shard) => chip(shard, node, moves))),
        h("div.row", null,
          muted(`Leads ${node.leads} of its ${plural(node.replicas, "shard")}`),
          h("span.end", null, clusterId && drainButton(node)))));
    const legend = ["leader", "follower", "learner", "lagging", "moving"]
      .map((kind) => [h(`span.chip.${kind}`), h("span", null, kind)]);
    const loads = [...stats.values()].flatMap((it) => it.shards);
    const shardRows = rowsOfPage("skip", shards).map((it) => [
      h("b", null, it.shard), it.leader == null ? pill("bad", "none") : h("span.nowrap", null, `Node ${it.leader}`),
      it.term, it.applied_index ?? unknown(),
      total(sum(loads.filter((load) => load.shard === it.shard), (load) => load.commands_per_s), stats.has(it.leader)),
      worstLag(it, nodes),
    ]);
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
        pagedCard("Shards", null, numberedPages("skip", shards.length),
          table(["Shard", "Leader", "Term", "Applied", "Commands/s", "Lag"], shardRows, "There are no more.")),
        h("div.stack", null,
          card("Moves", waiting,
            rebalance?.suspended && h("div.body", null, notice("warn", `Rebalancing is suspended: ${rebalance.suspended}`)),
            table(["Shard", "What", "Nodes", "Progress"], moveRows,
              rebalance || !clusterId ? "No shard is moving." : "Unknown: no cluster leader has answered.")),
          eventFeed())),
    ];
  }),
};

// What several pages show of the cluster: its status, its statistics and its events.

const POLL_MS = 1000;
const HISTORY_MS = 120_000;
const FEED_EVENTS = 100;

/** Estimates a quantile in milliseconds from a histogram's buckets. */
function quantile(bounds, counts, share) {
  let rank = share * sum(counts, Number);
  if (rank === 0) return null;
  for (const [at, inBucket] of counts.entries()) {
    if (rank <= inBucket) {
      const low = bounds[at - 1] ?? 0;
      return (low + ((bounds[at] ?? low) - low) * (rank / inBucket)) / 1000;
    }
    rank -= inBucket;
  }
  return null;
}

/** Turns the difference between each node's earlier statistics and these into rates and latencies. */
function pointBetween(earlier, nodes) {
  const point = { at: Date.now(), commands: 0, errors: 0, byNode: new Map() };
  const counts = [];
  for (const now of nodes) {
    const before = earlier?.get(now.node);
    const seconds = (now.at_ms - before?.at_ms) / 1000;
    // Totals start again when a node restarts.
    if (!(seconds > 0) || now.commands_total < before.commands_total) continue;
    const rate = (name) => Math.max(0, now[name] - before[name]) / seconds;
    point.byNode.set(now.node, rate("commands_total"));
    point.commands += rate("commands_total");
    point.errors += rate("rejected_total");
    now.command_latency.counts.forEach((inBucket, at) => {
      counts[at] = (counts[at] ?? 0) + Math.max(0, inBucket - before.command_latency.counts[at]);
    });
  }
  const bounds = nodes[0]?.command_latency.bounds_us;
  [point.p50, point.p99] = [0.5, 0.99].map((share) => quantile(bounds, counts, share));
  return point;
}

/** Returns the data of the cluster's `status`, the `stats` by node number, and the recent `points`. */
const cluster = () => load("cluster", async ({ get, previous }) => {
  const [status, { nodes }] = await Promise.all([get("/cluster/status"), get("/cluster/stats")]);
  const point = pointBetween(previous?.stats, nodes);
  const points = [...(previous?.points ?? []), point].filter((it) => it.byNode.size && it.at > point.at - HISTORY_MS);
  return { status, stats: new Map(nodes.map((it) => [it.node, it])), points };
}, POLL_MS);

/** Returns a drained node's `tone`, whether it is safe to stop as `text`, and `why` it may not be. */
function drainVerdict({ node, drain }) {
  const { current, error } = read(`/cluster/nodes/${node}/drain`, {}, POLL_MS);
  if (!current) {
    const why = `Keep it running until the cluster leader says that it is safe to stop${error ? `: ${error.message}` : "."}`;
    return { tone: "warn", text: "unknown if safe to stop", why };
  }
  const [running, done] = drain === "decommission" ? ["decommissioning", "decommissioned"] : ["draining", "drained"];
  if (current.safe_to_stop) return { tone: "good", text: `${done}, safe to stop` };
  const text = `${current.done ? done : running}, not safe to stop`;
  return { tone: current.done ? "bad" : "warn", text, why: `Keep it running: ${current.why}` };
}

function nodeState(node) {
  if (!node.up) return pill("bad", "down");
  if (node.disk === "full") return pill("bad", "disk full");
  if (node.phase !== "joined") return pill("warn", node.phase);
  if (node.drain) {
    const { tone, text } = drainVerdict(node);
    return pill(tone, text);
  }
  if (!node.ready) return pill("warn", node.ready === false ? "not ready" : "no answer");
  if (node.directory === "copy") return pill("warn", "copied directory");
  return node.disk === "low" ? pill("warn", "disk low") : pill("good", "up");
}

const siteRole = ({ name, role }) => pill({ primary: "good", fenced: "bad" }[role] ?? "warn", `${name}: ${role}`);

/** The events that this tab has seen. They and the stream's position outlast a reload. */
const storedFeed = () => JSON.parse(sessionStorage.getItem("feed")) ?? { since: Date.now(), events: [] };
let isFeedConnected = false;

/** Reads the event stream until it ends. `EventSource` cannot send a token. */
async function followEvents() {
  const { id } = storedFeed();
  const response = await send("/events", { headers: id && { "last-event-id": id } }, (it) => it);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  isFeedConnected = true;
  try {
    let rest = "";
    for (let chunk; !(chunk = await reader.read()).done;) {
      const [feed, lines] = [storedFeed(), (rest + chunk.value).split("\n")];
      rest = lines.pop();
      for (const line of lines) {
        if (line.startsWith("id:")) feed.id = line.slice(3).trim();
        if (line.startsWith("data:")) feed.events = [JSON.parse(line.slice(5)), ...feed.events].slice(0, FEED_EVENTS);
      }
      sessionStorage.setItem("feed", JSON.stringify(feed));
    }
  } finally {
    isFeedConnected = false;
  }
}

function eventFeed() {
  const { since, events } = storedFeed();
  const items = events.map((event) => h("li", null, time(event.at_ms), h("span", null, event.message)));
  const period = events.length < FEED_EVENTS ? muted("since ", time(since)) : muted(`the last ${FEED_EVENTS}`);
  return card("Events", [period, !isFeedConnected && pill("warn", "not connected")], items.length
    ? h("ul.feed", null, items)
    : empty("Leader changes, failures and quarantines appear here as they happen."));
}

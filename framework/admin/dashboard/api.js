// Calls the admin API, and holds what the pages show.

const BASE = location.pathname.replace(/\/+(dashboard)?$/, "").replace(/^\/+/, "/");
const HISTORY_MS = 120_000;

const state = {
  user: null,
  /** Why the last sign-in or poll failed. */
  error: null,
  status: null,
  /** The latest statistics by node number. */
  stats: new Map(),
  /** One point for each poll: rates and latencies. */
  points: [],
  events: [],
  /** The current page's own data. */
  data: {},
};

/** Keeps integers exact that a JavaScript number cannot hold. */
const exact = (_, value, context) =>
  !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source) ? BigInt(context.source) : value;

async function send(path, options) {
  const token = sessionStorage.getItem("token");
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const response = await fetch(`${BASE}/api/v1${path}`, { headers, ...options });
  if (response.ok) return response;
  if (response.status === 401) state.user = null;
  const body = await response.json().catch(() => null);
  throw new Error(body?.message ?? `the server responded with status ${response.status}`);
}

/** Encodes the parameters that have a value. */
const search = (parameters) => new URLSearchParams(Object.entries(parameters).filter(([, it]) => it != null));

async function get(path, parameters = {}) {
  const response = await send(`${path}?${search(parameters)}`, { signal: AbortSignal.timeout(10_000) });
  return JSON.parse(await response.text(), exact);
}

const post = async (path, body) =>
  (await send(path, { method: "POST", body: JSON.stringify(body) })).json();

/** Returns the path of an entity's routes. The key is a parameter, since `..` cannot be in a path. */
const entityPath = (kind) => `/entities/${encodeURIComponent(kind)}/-`;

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

/** Turns the difference between the previous statistics and these into a point. */
function addStats(nodes) {
  const point = { at: Date.now(), commands: 0, errors: 0, byNode: new Map() };
  const counts = [];
  for (const now of nodes) {
    const before = state.stats.get(now.node);
    const seconds = (now.at_ms - before?.at_ms) / 1000;
    // Totals start again when a node restarts.
    if (!(seconds > 0) || now.commands_total < before.commands_total) continue;
    const rate = (total) => Math.max(0, now[total] - before[total]) / seconds;
    point.byNode.set(now.node, rate("commands_total"));
    point.commands += rate("commands_total");
    point.errors += rate("rejected_total");
    now.command_latency.counts.forEach((total, at) => {
      counts[at] = (counts[at] ?? 0) + Math.max(0, total - before.command_latency.counts[at]);
    });
  }
  const bounds = nodes[0]?.command_latency.bounds_us;
  [point.p50, point.p99] = [0.5, 0.99].map((share) => quantile(bounds, counts, share));
  state.stats = new Map(nodes.map((stats) => [stats.node, stats]));
  state.points = state.points.filter((old) => old.at > point.at - HISTORY_MS);
  if (point.byNode.size) state.points.push(point);
}

/** Reads the event stream until it ends. `EventSource` cannot send a token. */
async function followEvents(onEvent) {
  const response = await send("/events");
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; !(chunk = await reader.read()).done;) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    for (const line of lines) if (line.startsWith("data:")) onEvent(JSON.parse(line.slice(5)));
  }
}

/** Returns a button that asks for a reason and then makes a change. It needs `role` or admin. */
function action(label, title, explanation, run, role = "operator") {
  const isAllowed = [role, "admin"].includes(state.user.role);
  const onclick = () => {
    const dialog = document.getElementById("dialog");
    const reason = h("input", { name: "reason", required: true, maxlength: 1000, autocomplete: "off" });
    const [submit, error] = [h("button.primary", null, label), h("div")];
    const onsubmit = async (event) => {
      event.preventDefault();
      submit.disabled = true;
      try {
        toast(await run(reason.value));
        dialog.close();
        dispatchEvent(new Event("changed"));
      } catch (failure) {
        error.replaceChildren(notice("bad", failure.message));
        submit.disabled = false;
      }
    };
    const cancel = h("button.end", { type: "button", onclick: () => dialog.close() }, "Cancel");
    dialog.replaceChildren(h("form", { onsubmit },
      h("h1", null, title), h("p.muted", null, explanation),
      h("label", null, "Reason, for the audit log", reason), error, h("div.row", null, cancel, submit)));
    dialog.showModal();
  };
  const hint = isAllowed ? title : `This needs the ${role} role`;
  return h("button", { onclick, disabled: !isAllowed, title: hint }, label);
}

function toast(message) {
  const text = h("span", null, message);
  document.getElementById("toast").replaceChildren(text);
  setTimeout(() => text.remove(), 6000);
}

const link = (page, parameters) => `#${page}?${search(parameters)}`;

const entityName = ({ tenant, kind, key }) => `${tenant ? `/${tenant}/` : ""}${kind}/${key}`;

const entityLink = ({ tenant, kind, key }) =>
  h("a", { href: link("entities", { tenant, kind, key }) }, h("code", null, entityName({ tenant, kind, key })));

/** Lists the nodes or shards that are missing from a result. */
const missing = (list = []) => list.map(({ node, shard, message }) =>
  notice("warn", `${shard == null ? `Node ${node}` : `Shard ${shard}`} did not reply: ${message}`));

/** Returns the text for an empty list, unless the list is incomplete. */
const ifComplete = (result, text) => (result.error || result.unreachable?.length ? "Unknown: the list is incomplete." : text);

function nodeState(node) {
  if (!node.up) return pill("bad", "down");
  if (node.disk === "full") return pill("bad", "disk full");
  if (node.phase !== "joined") return pill("warn", node.phase);
  if (node.drain) return pill("warn", node.drain === "decommission" ? "decommissioned" : "drained");
  if (!node.ready) return pill("warn", node.ready === false ? "not ready" : "no answer");
  if (node.directory === "copy") return pill("warn", "copied directory");
  return node.disk === "low" ? pill("warn", "disk low") : pill("good", "up");
}

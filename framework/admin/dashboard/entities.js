// The entity browser: keys, and one entity's state, events and pending work.

/** Returns a request's result, or `{ error }`, so that one failure does not hide the rest. */
const attempt = (request) => request.catch((error) => ({ error: error.message }));

const releaseButton = ({ tenant, kind, key }) =>
  action("Release", `Release ${entityName({ tenant, kind, key })}`,
    "The entity tries to recover again. If the cause remains, it is quarantined again.",
    async (reason) =>
      (await post(`${entityPath(kind)}/release?${search({ tenant, key })}`, { reason })).message);

const deleteButton = ({ tenant, kind, key }) =>
  action("Delete", `Delete ${entityName({ tenant, kind, key })}`,
    "The entity loses its state and reminders, and leaves the list of keys. This cannot be undone.",
    async (reason) =>
      (await post(`${entityPath(kind)}/delete?${search({ tenant, key })}`, { reason })).message);

const eraseButton = ({ tenant, kind, key }) => action("Erase", `Erase ${entityName({ tenant, kind, key })}`,
  "This destroys the entity's data on every node, and its key can never be used again. It cannot be undone.",
  async (reason) => {
    await post(`${entityPath(kind)}/erase?${search({ tenant, key })}`, { reason });
    return "The entity is erased. The nodes are removing its data.";
  }, "admin");

/** Shows erasures with their stage and what they wait for. */
const erasureTable = (erasures, ifEmpty) => table(["Erasure", "Stage", "Requested", "Purged", "Waiting for"],
  erasures.map((it) => [
    h("code", { title: it.id }, it.id.slice(0, 12)),
    it.overdue ? pill("bad", "overdue") : pill(it.stage === "complete" ? "good" : "warn", it.stage),
    time(it.requested_ms),
    it.purged_ms != null && time(it.purged_ms),
    it.waiting_for ?? it.pending_nodes.map(({ node, message }) => h("div", null, `Node ${node}: ${message}`)),
  ]), ifEmpty);

/** Returns a button that downloads a tenant's events of a kind. */
function exportButton(tenant, kind) {
  const download = async () => {
    const file = await (await send(`/export?${search({ tenant: tenant ?? state.user.tenant ?? "default", kind })}`)).blob();
    if (!(await file.slice(-64).text()).includes('{"export":"end"')) throw new Error("it is incomplete");
    const href = URL.createObjectURL(file);
    h("a", { href, download: `${kind}.jsonl` }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  };
  const onclick = () => {
    toast(`Exporting ${kind}…`);
    download().catch((error) => toast(`The export failed: ${error.message}`));
  };
  return h("button", { onclick, title: `Download all events of ${kind} as JSON lines` }, "Export");
}

function keyList({ kinds, kind, keys }, parameters) {
  const { tenant } = parameters;
  const to = (target) => link("entities", { tenant, ...target });
  const open = (target) => { location.hash = to(target); };
  const onsubmit = (event) => {
    event.preventDefault();
    open({ kind, key: event.target.elements.key.value });
  };
  const options = kinds.map((it) => h("option", { selected: it.kind === kind }, it.kind));
  const page = parameters.after ? { kind, after: parameters.after } : { kind };
  const links = (keys.keys ?? []).map((key) => h("a", {
    href: to({ ...page, key }), title: key, "aria-current": key === parameters.key && "true",
  }, key));
  const paging = [
    parameters.after && h("a", { href: to({ kind }) }, "First"),
    keys.next != null && h("a", { href: to({ kind, after: keys.next }) }, "Next"),
    kind != null && state.user.payloads && exportButton(tenant, kind),
  ];
  return card("Keys", paging,
    h("form.body", { onsubmit },
      tenant && h("span.muted", null, "Tenant ", h("code", null, tenant), " · ", h("a", { href: "#tenants" }, "Change")),
      h("select", { "aria-label": "Kind", onchange: (e) => open({ kind: kinds[e.target.selectedIndex].kind }) }, options),
      h("input", { name: "key", required: true, placeholder: "Go to key", "aria-label": "Key", autocomplete: "off" }),
      keys.error && notice("bad", keys.error)),
    links.length ? h("div.keys", null, links) : empty("No entities."));
}

function timeline({ events = [], previous, error }, parameters) {
  const item = (event) => h(`li.${event.system ? "" : "accent"}`, null,
    h("div.row", null, h("b", null, event.name), h("span.muted", null, `#${event.seq} · v${event.version}`),
      event.request_id && h("code.muted", { title: "Request id" }, event.request_id),
      h("span.end", null, time(event.at_ms))),
    event.payload !== undefined && json(event.payload),
    Object.entries(event.metadata ?? {}).map(([name, value]) => h("code.muted", null, `${name}: ${value}`)),
    event.error && !event.system && notice("warn", event.error));
  const { before, ...newest } = parameters;
  const paging = [
    before && h("a", { href: link("entities", newest) }, "Newest"),
    previous != null && h("a", { href: link("entities", { ...newest, before: previous }) }, "Older"),
  ];
  return card("Events", paging, error ? h("div.body", null, notice("bad", error))
    : events.length ? h("div.body", null, h("ol.timeline", null, events.toReversed().map(item)))
    : empty("No events are stored."));
}

/** Returns a form that shows the state as of a sequence number or a time. */
function asOfForm({ seq, at, ...parameters }) {
  const onsubmit = (event) => {
    event.preventDefault();
    const entered = [...new FormData(event.target)].filter(([, value]) => value !== "");
    location.hash = link("entities", { ...parameters, ...Object.fromEntries(entered) });
  };
  return h("form.row", { onsubmit },
    h("label", null, "As of event", h("input", { name: "seq", type: "number", min: 0, value: seq })),
    h("label", null, "or time", h("input", { name: "at", type: "datetime-local", step: 1, value: at })),
    h("button", null, "Show"),
    (seq ?? at) != null && h("a", { href: link("entities", parameters) }, "Current state"));
}

function entityDetail({ entity, current, events }, parameters) {
  const isLoading = state.data.hash !== location.hash;
  if (isLoading) return h("div.card", null, h("header"), empty("Loading…"));
  if (!entity) return h("div.card", null, h("header"), empty("Choose a key to see its state and events."));
  if (entity.erasure?.id) return card("Erased", null, erasureTable([entity.erasure]));
  if (!entity.kind) return notice("bad", entity.error);
  const facts = [`shard ${entity.shard}`, `node ${entity.owner}`, `revision ${entity.revision}`];
  const work = [
    ...entity.deliveries.map((it) =>
      [pill("", "delivery"), it.command, entityLink(it.to), time(it.since_ms), it.last_error ?? ""]),
    ...entity.abandoned.map((it) =>
      [pill("bad", "abandoned"), it.command, entityLink(it.to), time(it.since_ms), it.reason]),
    ...entity.reminders.map((it) => [pill("", "reminder"), it.command, it.name, time(it.due_ms), ""]),
  ];
  return h("div.stack", null,
    card(h("code", null, entityName(entity)),
      [facts.map((fact) => pill("", fact)), entity.active && pill("good", "in memory"),
        entity.quarantine && releaseButton(entity),
        entity.deleted ? pill("warn", "deleted") : entity.registered && deleteButton(entity), eraseButton(entity)],
      h("div.body.stack", null,
        entity.quarantine && notice("bad", `Quarantined: ${entity.quarantine.reason}`),
        [entity.error, current?.error].filter(Boolean).map((error) => notice("warn", error)),
        !current && h("p.muted", null, "Reading states and payloads needs the payloads permission."),
        current?.state !== undefined && json(current.state),
        current && asOfForm(parameters))),
    work.length > 0 && card("Pending work", null, table(["Type", "Command", "For", "Time", "Last error"], work)),
    timeline(events, parameters));
}

const entitiesPage = {
  title: "Entities",
  icon: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  // Listing keys scans shards and reading a state loads the entity, so this page does not poll.
  async load(parameters) {
    const { kinds } = await get("/entities");
    const busiest = kinds.toSorted((a, b) => b.active - a.active)[0];
    const { tenant, kind = busiest?.kind, key, after, before, seq, at } = parameters;
    if (kind == null) return { kinds, keys: {} };
    const [path, { payloads }, isChosen] = [entityPath(kind), state.user, key != null];
    const page = { tenant, key, limit: 50, ...(before ? { before } : { newest: true }) };
    const [keys, entity, current, events] = await Promise.all([
      attempt(get(`/entities/${encodeURIComponent(kind)}`, { tenant, after })),
      isChosen && attempt(get(path, { tenant, key })),
      isChosen && payloads && attempt(get(`${path}/state`, { tenant, key, seq, at_ms: millis(at) })),
      isChosen && attempt(get(`${path}/${payloads ? "events" : "timeline"}`, page)),
    ]);
    if (entity && !entity.kind) entity.erasure = await attempt(get(`${path}/erasure`, { tenant, key }));
    return { kinds, kind, keys, entity, current, events };
  },
  render: (data, parameters) =>
    h("div.browser", null, keyList(data, parameters), entityDetail(data, parameters)),
};

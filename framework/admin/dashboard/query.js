// The events of many entities, in pages or live.

const QUERY_FIELDS = { kind: "Kind", tag: "Tag", key: "Key", key_prefix: "Key prefix" };
const QUERY_TIMES = { since: "From", until: "Before" };
const MAX_LIVE_EVENTS = 200;

function queryForm(kinds, parameters) {
  const onsubmit = (event) => {
    event.preventDefault();
    const entered = [...new FormData(event.target)].filter(([, value]) => value !== "");
    const mode = event.submitter?.name === "live" ? { live: "true" } : {};
    location.hash = link("events", { tenant: parameters.tenant, ...Object.fromEntries(entered), ...mode });
  };
  const field = (name) => (name === "kind"
    ? h("select", { name }, h("option", { value: "" }, "All"),
      kinds.map(({ kind }) => h("option", { selected: kind === parameters.kind }, kind)))
    : h("input", { name, value: parameters[name], autocomplete: "off", disabled: name === "tag" && !state.user.payloads }));
  return card("Query", null, h("form.body.row", { onsubmit },
    Object.entries(QUERY_FIELDS).map(([name, label]) => h("label", null, label, field(name))),
    Object.entries(QUERY_TIMES).map(([name, label]) =>
      h("label", null, label, h("input", { name, type: "datetime-local", step: 1, value: parameters[name] }))),
    h("button.primary", null, "Search"), h("button", { name: "live" }, "Follow")));
}

const eventsPage = {
  title: "Events",
  icon: "M4 6h16M4 12h16M4 18h10",
  everyMs: 900,
  async load(parameters, previous) {
    const { hash } = location;
    const known = previous.hash === hash ? previous : {};
    if (known.hash && !parameters.live) return known;
    const { tenant, kind, tag, key, key_prefix, since, until, live } = parameters;
    const after = known.cursor ?? (live ? "now" : parameters.after);
    const [kinds, page] = await Promise.all([
      known.kinds ?? get("/entities").then((it) => it.kinds),
      attempt(get(`/query/${state.user.payloads ? "events" : "timeline"}`,
        { tenant, kind, tag, key, key_prefix, since_ms: millis(since), until_ms: millis(until), after })),
    ]);
    const found = page.events ?? [];
    const events = live ? [...found.toReversed(), ...(known.events ?? [])].slice(0, MAX_LIVE_EVENTS) : found;
    return { hash, kinds, cursor: known.cursor, ...page, events };
  },
  render({ kinds, events, cursor, more, error }, parameters) {
    const { after, live, ...query } = parameters;
    const rows = events.map((it) => [
      time(it.at_ms), entityLink(it), it.seq,
      it.system ? pill("warn", "deleted") : [h("b", null, it.name), h("span.muted", null, ` v${it.version}`)],
      (it.tags ?? []).map((tag) => pill("", tag)),
      !it.system && (it.error ?? (it.payload === undefined ? bytes(it.payload_bytes) : json(it.payload))),
    ]);
    const paging = live ? [pill(more ? "warn" : "good", more ? "behind" : "live"), h("a", { href: link("events", query) }, "Stop")]
      : [after && h("a", { href: link("events", query) }, "First"),
        more && h("a", { href: link("events", { ...query, after: cursor }) }, "Next")];
    return [queryForm(kinds, parameters), error && notice("bad", error),
      card(live ? "Newest first" : "Oldest first", paging,
        table(["When", "Entity", "Seq", "Event", "Tags", "Payload"], rows, live ? "Waiting for events." : "No events."))];
  },
};

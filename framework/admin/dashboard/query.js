// The events of many entities, in pages or live.

const MAX_LIVE_EVENTS = 200;

const queryForm = () => card("Query", null, h("div.body", null, urlForm(["after"],
  selectField("Kind", "kind", kindNames().value ?? [], { any: "All" }),
  textField("Tenant", "tenant", { size: 12 }), textField("Tag", "tag", { size: 12, disabled: !session.user.payloads }),
  textField("Key", "key"), textField("Key prefix", "key_prefix", { size: 12 }),
  timeField("From", "since"), timeField("Before", "until"),
  h("button.primary", null, "Search"), h("button", { name: "live", value: "true" }, "Follow"))));

function queryEvents(get, { tenant, kind, tag, key, key_prefix, since, until }, after) {
  if (key != null && key_prefix != null) throw new Error("Enter a key or a key prefix, but not both.");
  return get(`/query/${session.user.payloads ? "events" : "timeline"}`,
    { tenant, kind, tag, key, key_prefix, since_ms: millis(since), until_ms: millis(until), after });
}

const eventTable = ({ events, gap }, ifEmpty) => [
  gap && h("div.notices", null, notice("warn", "Some matching events may have been deleted, and are left out.")),
  table(["When", "Entity", "Seq", "Event", "Tags", "Payload"], events.map((it) => [
    time(it.at_ms), entityLink(it), it.seq,
    it.system ? pill("warn", "deleted") : [h("b", null, it.name), muted(` v${it.version}`)],
    (it.tags ?? []).map((tag) => pill("", tag)),
    !it.system && (it.error ?? (it.payload === undefined ? bytes(it.payload_bytes) : json(it.payload))),
  ]), ifEmpty),
];

function searchCard(query) {
  const next = (page) => (page.more ? page.cursor : null);
  return dataCard("Oldest first", load(["events", query], ({ get }) => queryEvents(get, query, query.after)), {
    pages: (page) => cursorPages("after", next(page)),
    body: (page) => eventTable(page, ifComplete({ next: next(page) }, "No events match.", "after")),
  });
}

function liveCard(query) {
  const feed = load(["live", query], async ({ get, previous }) => {
    const page = await queryEvents(get, query, previous?.cursor ?? "now");
    const events = [...page.events.toReversed(), ...(previous?.events ?? [])].slice(0, MAX_LIVE_EVENTS);
    return { ...page, events, gap: page.gap || previous?.gap };
  }, 900);
  const { current, value } = feed;
  const state = current ? (current.more ? pill("warn", "behind") : pill("good", "live"))
    : feed.error || feed.isSlow ? pill("bad", "interrupted") : pill("", "connecting");
  return card("Newest first",
    [value?.events.length === MAX_LIVE_EVENTS && muted(`the last ${MAX_LIVE_EVENTS}`), state, pageLink("Stop", { live: null })],
    view(feed, (page) => eventTable(page, current ? "Waiting for events." : "None had arrived by then.")));
}

const eventsPage = {
  title: "Events",
  icon: "M4 6h16M4 12h16M4 18h10",
  render: (query) => [queryForm(), query.live ? liveCard(query) : searchCard(query)],
};

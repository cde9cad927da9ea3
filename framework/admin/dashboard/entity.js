// One entity: its state, pending work and events.

const deleteButton = (entity) => action({
  label: "Delete", title: ["Delete ", entityName(entity)],
  explanation: "The entity loses its state and reminders, and leaves the list of keys. This cannot be undone.",
  run: (reason) => postToEntity(entity, "delete", { reason }),
});

/** Says that a card shows less than the entity has now. */
const newerNotice = (shown, { revision }) => shown < revision
  && h("p.body.muted", null, `The entity is now at revision ${revision}. `, h("a", { href: location.hash }, "Refresh"));

function stateCard(entity, { tenant, kind, key, seq, at }) {
  if (!session.user.payloads) return card("State", null, empty("Reading states and payloads needs the payloads permission."));
  const isEarlier = (seq ?? at) != null;
  const state = load(["state", tenant, kind, key, seq, at], ({ get }) => {
    if (seq != null && at != null) throw new Error("Enter an event's number or a time, but not both.");
    return get(`${entityPath(kind)}/state`, { tenant, key, seq, at_ms: millis(at) });
  });
  return dataCard(isEarlier ? "Earlier state" : "State", state, {
    extra: (it) => pill(it.revision < entity.revision ? "warn" : "", `at revision ${it.revision}`),
    controls: urlForm([], textField("As of event", "seq", { type: "number", min: 0 }), timeField("or time", "at"),
      h("button", null, "Show"), isEarlier && pageLink("Current state", { seq: null, at: null })),
    body: (it) => [
      !isEarlier && !it.error && newerNotice(it.revision, entity),
      h("div.body.stack", null, it.error && notice("warn", it.error), !(it.error && it.state === null) && json(it.state)),
    ],
  });
}

function workCard({ calls, deliveries, pending_total: pending, abandoned, reminders }) {
  const rows = [
    ...calls.map((it) => [
      pill(it.failures ? "bad" : "", "call"), it.activity, "", time(it.since_ms),
      it.failures > 0 && `${plural(it.failures, "failure")}: ${it.last_error}`, callButtons(it),
    ]),
    ...abandoned.map((it) =>
      [pill("bad", "abandoned"), it.command, entityLink(it.to), time(it.since_ms), it.reason, retryDeliveryButton(it)]),
    ...deliveries.map((it) => [pill("", "delivery"), it.command, entityLink(it.to), time(it.since_ms), it.last_error, ""]),
    ...reminders.map((it) => [pill("", "reminder"), it.command, identifier(it.name), time(it.due_ms), "", ""]),
  ];
  const isCut = pending > deliveries.length || [calls, reminders].some((list) => list.length >= MAX_LISTED);
  return rows.length > 0 && pagedCard("Pending work", isCut && muted(`the first ${count(MAX_LISTED)} of each type`), numberedPages("work", rows.length),
    table(["Type", "Command", "For", "Time", "Last error", ""], rowsOfPage("work", rows), "There is no more."));
}

function eventsCard(entity, { tenant, kind, key, before, internal }) {
  const item = (event) => h(`li.${event.system ? "" : "accent"}`, null,
    h("div.row", null, h("b", null, event.name), muted(`#${event.seq} · v${event.version}`),
      event.request_id && h("code.muted", { title: "Request id" }, event.request_id),
      h("span.end", null, time(event.at_ms))),
    event.payload !== undefined && json(event.payload),
    Object.entries(event.metadata ?? {}).map(([name, value]) => h("code.muted", null, `${name}: ${value}`)),
    event.error && !event.system && notice("warn", event.error));
  const path = `${entityPath(kind)}/${session.user.payloads ? "events" : "timeline"}`;
  return dataCard("Events", read(path, { tenant, key, internal, limit: 50, ...(before ? { before } : { newest: true }) }), {
    controls: urlForm(["before"], checkField("Show the framework's own records", "internal")),
    pages: (it) => cursorPages("before", it.previous, ["Newest", "Older"]),
    body: ({ events, previous, revision, deleted_to: deleted }) => [
      !before && newerNotice(revision, entity),
      events.length ? h("div.body", null, h("ol.timeline", null, events.toReversed().map(item)))
        : empty(ifComplete({ next: previous }, internal ? "No events are stored." : "None of the application's events are stored.", "before")),
      deleted > 0 && previous == null && h("p.body.muted", null, `The events up to ${deleted} are deleted.`),
    ],
  });
}

function entityCards(entity, parameters) {
  const facts = [`shard ${entity.shard}`, `node ${entity.owner}`, `newest revision ${entity.revision}`];
  return [
    card(entityName(entity),
      [facts.map((fact) => pill("", fact)), entity.active && pill("good", "in memory"),
        entity.quarantine && releaseButton(entity),
        entity.deleted ? pill("warn", "deleted") : entity.registered && [sendButton(entity), deleteButton(entity)], eraseButton(entity)],
      h("div.notices", null,
        entity.quarantine && notice("bad", `Quarantined: ${entity.quarantine.reason}`),
        entity.error && notice("warn", `The pending work is unknown: ${entity.error}`))),
    workCard(entity), stateCard(entity, parameters), eventsCard(entity, parameters),
  ];
}

/** Shows the entity that the URL names. Only its summary is polled, because reading a state loads the entity. */
function entityDetail(parameters) {
  const { tenant, kind, key } = parameters;
  const found = load(["entity", tenant, kind, key], async ({ get }) => {
    const entity = await get(entityPath(kind), { tenant, key }).catch(nullIfAbsent);
    return { entity, erasure: !entity && await get(`${entityPath(kind)}/erasure`, { tenant, key }).catch(nullIfAbsent) };
  }, 2000);
  return view(found, ({ entity, erasure }) => (entity ? entityCards(entity, parameters)
    : erasure ? card([entityName(parameters), " is erased"], null, table(ERASURE_COLUMNS, [erasureCells(erasure)]))
    : card(entityName(parameters), null, empty("Nothing is stored for this entity. Check its kind, key and tenant."))));
}

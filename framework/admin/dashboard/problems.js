// Problems, quarantined entities, pending erasures, pending calls and abandoned deliveries.

/**
 * Returns a card for a scan of all entities, which runs only if the URL has its `cursor`. The scan
 * is not polled. Instead, `listOf(entity)` of the entities that it has found keeps its rows current.
 */
function scanCard(title, { cursor, path, field, listOf, headings, cells }) {
  const after = urlParameters()[cursor];
  if (after == null) {
    return card(title, pageLink("Scan", { [cursor]: "" }), empty("Not scanned. A scan reads every entity."));
  }
  const scan = load([path, after], async ({ get, previous, isRefresh }) => {
    if (!previous || isRefresh) {
      const page = await get(path, { after: after || null, limit: PAGE_ROWS });
      return { ...page, rows: page[field], scanned: Date.now() };
    }
    const rows = [];
    for (const found of Map.groupBy(previous.rows, (it) => JSON.stringify(it.from)).values()) {
      const { tenant, kind, key } = found[0].from;
      const entity = await get(entityPath(kind), { tenant, key }).catch(nullIfAbsent);
      if (entity?.error) throw new Error(entity.error);
      const now = entity ? listOf(entity) : [];
      const isBeyond = (it) => now.length >= MAX_LISTED && it.number > now.at(-1).number;
      rows.push(...found.flatMap((it) => (isBeyond(it) ? it : now.filter(({ number }) => number === it.number))));
    }
    return { ...previous, rows };
  }, 3000);
  return dataCard(title, scan, {
    extra: ({ scanned }) => [muted("Found at ", time(scanned)), h("a", { href: location.hash }, "Scan again")],
    pages: ({ next }) => [after !== "" && pageLink("First", { [cursor]: "" }), next != null && pageLink("Next", { [cursor]: next })],
    body: (page) => table(headings, page.rows.map(cells),
      page[field].length ? "All that this scan found have ended." : ifComplete(page, after ? "There are no more." : "None found.")),
  });
}

const problemsPage = {
  title: "Problems",
  icon: "M12 4l9 16H3zM12 10v4M12 17v.1",
  render: ({ after }) => [
    dataCard("Nodes", cluster(), {
      pages: ({ status }) => numberedPages("problems", status?.problems.length),
      body: ({ status }) => table(["Node", "Problem"],
        rowsOfPage("problems", status.problems).map((it) => [h("b", null, it.node), it.message]),
        ifComplete({}, "No node reports a problem.", "problems")),
    }),
    dataCard("Quarantined entities", read("/quarantine", { after, limit: PAGE_ROWS }, 3000), {
      extra: (it) => it.total > 0 && pill("bad", total(it.total, !it.unreachable.length)),
      pages: (it) => cursorPages("after", it.next),
      body: (page) => table(["Entity", "Node", "Since", "Reason", ""],
        page.entities.map((it) => [entityLink(it), it.node, time(it.since_ms), it.reason, releaseButton(it)]),
        ifComplete(page, "None.", "after")),
    }),
    erasuresCard(),
    scanCard("Abandoned deliveries", {
      cursor: "scan", path: "/deliveries/abandoned", field: "deliveries", listOf: (entity) => entity.abandoned,
      headings: ["From", "To", "Command", "Reason", ""],
      cells: (it) => [entityLink(it.from), entityLink(it.to), it.command, it.reason, retryDeliveryButton(it)],
    }),
    scanCard("Pending calls to activities", {
      cursor: "calls", path: "/calls", field: "calls", listOf: (entity) => entity.calls,
      headings: ["Entity", "Activity", "Since", "Failures", "Last error", ""],
      cells: (it) => [entityLink(it.from), it.activity, time(it.since_ms), count(it.failures), it.last_error, callButtons(it)],
    }),
  ],
};

// The entity browser: the keys of a kind, beside their states or one entity.

/** The URL parameters that belong to the chosen entity. */
const ENTITY_PARAMETERS = ["seq", "at", "before", "work"];

/** Returns a button that downloads a tenant's events of a kind. */
function exportButton(tenant, kind) {
  const download = async () => {
    const file = await send(`/export?${search({ tenant: tenant ?? session.user.tenant ?? "default", kind })}`, {}, (it) => it.blob());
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

/** Names the tenant that the URL selects. */
const tenantNote = (tenant) => tenant && muted("Tenant ", identifier(tenant), " · ", h("a", { href: "#tenants" }, "Change"));

// Listing keys scans shards, so it is not polled.
const keysCard = (kinds, { tenant, kind, key: chosen, after, internal }) =>
  dataCard("Keys", read(`/entities/${encodeURIComponent(kind)}`, { tenant, after }), {
    extra: () => session.user.payloads && exportButton(tenant, kind),
    controls: [
      tenantNote(tenant),
      chosen != null && session.user.payloads && h("a", { href: link("entities", { tenant, kind }) }, "All states"),
      urlForm(["key", "after", ...ENTITY_PARAMETERS, ...STATES_PARAMETERS], selectField("Kind", "kind", kinds, { initial: kind })),
      urlForm(ENTITY_PARAMETERS, h("input", { name: "kind", type: "hidden", value: kind }),
        textField("Go to key", "key", { required: true }), h("button", null, "Open")),
    ],
    pages: (it) => cursorPages("after", it.next),
    body: (page) => (page.keys.length
      ? h("div.keys", null, page.keys.map((key) => h("a", {
        href: link("entities", { tenant, kind, after, internal, key }), title: key, "aria-current": key === chosen && "true",
      }, identifier(key))))
      : empty(ifComplete(page, `No entities in the tenant ${tenant ?? session.user.tenant ?? "default"}.`, "after"))),
  });

/** Returns the data of the kinds' names, with those that a node has registered first. */
const kindNames = () => load("kinds", async ({ get }) =>
  (await get("/entities")).kinds.toSorted((a, b) => b.registered - a.registered).map((it) => it.kind));

const entitiesPage = {
  title: "Entities",
  icon: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  render: (url) => view(kindNames(), (kinds) => {
    const parameters = { kind: kinds[0], ...url };
    if (parameters.kind == null) return card("Keys", null, empty("The application has no kinds of entity."));
    return h("div.browser", null, keysCard(kinds, parameters),
      url.key != null ? entityDetail(parameters) : session.user.payloads ? statesCard(parameters)
        : h("div.card", null, h("header"), empty("Choose a key to see its events.")));
  }),
};

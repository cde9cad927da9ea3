// The tenants, each with a link to its entities.

const tenantPath = (tenant) => `/tenants/${encodeURIComponent(tenant)}`;

const eraseTenantButton = (tenant) => action({
  label: "Erase", title: ["Erase the tenant ", identifier(tenant)], role: "admin",
  explanation: "This destroys all of its entities on every node, and their keys can never be used again. It cannot be undone.",
  async run(reason) {
    let step;
    do step = await post(`${tenantPath(tenant)}/erase`, { reason }); while (!step.finished);
    if (pageName() === "tenants") go(here({ erased: tenant, committed: step.committed_ms }));
    return `The tenant ${tenant} is erased. The nodes are removing its data.`;
  },
});

/** Follows the erasure of a tenant, which is no longer in the list. */
const purgeCard = (tenant, committed) =>
  dataCard(["Erasure of the tenant ", identifier(tenant)], read(`${tenantPath(tenant)}/purge`, { committed_ms: committed }, 2000), {
    extra: ({ purged }) => (purged ? pill("good", "purged") : pill("warn", "purging")),
    body: ({ purged }) => h("p.body", null, purged
      ? "Its data is gone from every node. Earlier backups have it until they expire."
      : ["Its entities are erased, but the nodes still have some of their data. ",
        !session.user.tenant && h("a", { href: "#problems" }, "See what the erasures wait for.")]),
  });

const tenantsPage = {
  title: "Tenants",
  icon: "M4 20V9h7v11M11 20V4h9v16M3 20h18M15 8h1M15 12h1",
  render: ({ erased, committed }) => [
    erased && purgeCard(erased, committed),
    // Counting entities is a scan, so it is not polled.
    dataCard("Tenants", read("/tenants"), {
      pages: ({ tenants }) => numberedPages("skip", tenants?.length),
      body: (list) => table(["Tenant", "Entities", ""], rowsOfPage("skip", list.tenants).map(({ tenant, entities }) => [
        h("a", { href: link("entities", { tenant }) }, identifier(tenant)),
        total(entities, !list.unreachable.length), tenant !== "default" && eraseTenantButton(tenant),
      ]), ifComplete(list, "No tenant has entities.", "skip")),
    }),
  ],
};

// The tenants, each with a link to its entities.

const eraseTenantButton = ({ tenant, entities }) => action("Erase", `Erase the tenant ${tenant}`,
  `This destroys its entities (${count(entities)}) on every node, and their keys can never be used again. It cannot be undone.`,
  async (reason) => {
    while (!(await post(`/tenants/${encodeURIComponent(tenant)}/erase`, { reason })).finished);
    return "The tenant is erased. The nodes are removing its data.";
  }, "admin");

const tenantsPage = {
  title: "Tenants",
  icon: "M4 20V9h7v11M11 20V4h9v16M3 20h18M15 8h1M15 12h1",
  // Counting entities is a scan, so this page does not poll.
  load: () => get("/tenants"),
  render({ tenants, unreachable }) {
    const rows = tenants.map((it) => [
      h("a", { href: link("entities", { tenant: it.tenant }) }, h("code", null, it.tenant)),
      count(it.entities),
      it.tenant !== "default" && eraseTenantButton(it),
    ]);
    return [missing(unreachable), card("Tenants", null, table(["Tenant", "Entities", ""], rows, "No tenant has entities."))];
  },
};

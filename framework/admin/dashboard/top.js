// The busiest, slowest and most failing entities, commands, kinds and tenants.

const SUBJECTS = [
  ["entity", "Entities", "Entity", entityLink],
  ["command", "Commands", "Command", ({ kind, name }) => [muted(`${kind} `), name]],
  ["kind", "Kinds", "Kind", String],
  ["tenant", "Tenants", "Tenant", identifier],
];

const topPage = {
  title: "Top",
  icon: "M4 6h16M4 12h11M4 18h6",
  render: () => view(read("/cluster/top", {}, 2000), (top) => {
    const cards = SUBJECTS.map(([type, title, heading, show]) => {
      const rows = top.rows.filter((row) => type in row.subject).map((row) => [
        show(row.subject[type]), count(row.per_s), duration(row.mean_us / 1000), duration(row.max_us / 1000),
        row.failure ? pill("bad", `${count(Math.max(row.failed_per_s, 0.1))}/s ${row.failure}`) : "–",
      ]);
      return card(title, null,
        table([heading, "Commands/s", "Mean", "Slowest", "Failures"], rows, ifComplete(top, "No recent commands.")));
    });
    const method = "The five busiest, slowest and most failing of each, estimated from the last 10 to 20 seconds.";
    return [h("p.muted", null, method), cards];
  }),
};

// The overview: key figures, live charts, nodes and events.

const CHART_GAP_MS = 10_000;

/** Draws the recent points. Each series is `[label, field, tone]`. */
function chart(points, title, format, series) {
  const [width, height, left, top, bottom] = [380, 170, 52, 8, 20];
  const peak = Math.max(0, ...points.flatMap((point) => series.map(([, field]) => point[field] ?? 0)));
  const unit = 10 ** Math.floor(Math.log10(peak || 1));
  const max = [1, 2, 4, 6, 8, 10].map((step) => step * unit).find((it) => it >= peak);
  const now = points.at(-1)?.at ?? 0;
  // The window grows with the data, so that a new page does not show an almost empty chart.
  const span = [30_000, 60_000].find((it) => now - (points[0]?.at ?? 0) <= it) ?? HISTORY_MS;
  const x = (at) => (width - 6 - ((now - at) / span) * (width - 6 - left)).toFixed(1);
  const y = (value) => top + (1 - value / max) * (height - top - bottom);
  const grid = [0, max / 2, max].map((value) => [
    h("line", { x1: left, x2: width - 6, y1: y(value), y2: y(value) }),
    h("text", { x: left - 8, y: y(value) + 4, "text-anchor": "end" }, format(value)),
  ]);
  const lines = series.map(([, field, tone]) => {
    // A line ends where nothing is known, such as while the node did not answer.
    const runs = [[]];
    points.forEach((point, at) => {
      if (point[field] == null || point.at - points[at - 1]?.at > CHART_GAP_MS) runs.push([]);
      if (point[field] != null) runs.at(-1).push(point);
    });
    const paths = runs.filter((run) => run.length > 1).map((run) =>
      [`M${run.map((point) => `${x(point.at)},${y(point[field]).toFixed(1)}`).join("L")}`, `V${y(0)}H${x(run[0].at)}Z`]);
    return paths.length > 0 && [
      h(`path.area.${tone}`, { d: paths.flat().join("") }), h(`path.line.${tone}`, { d: paths.map(([line]) => line).join("") }),
    ];
  });
  const keys = series.map(([label, field, tone]) =>
    h(`span.key.${tone}`, null, `${label} ${format(points.at(-1)?.[field])}`));
  return card(title, keys,
    h("svg.chart", { viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": title }, grid, lines,
      h("text", { x: left, y: height - 3 }, `${span / 1000} s ago`),
      h("text", { x: width - 6, y: height - 3, "text-anchor": "end" }, "now")));
}

/** Describes a restore or a forced cluster, and offers to resume the work that is paused. */
function lineageCard({ number, began_ms: began, restore_point_ms: point, work_paused: isRestorePaused,
  imported_work_paused: isImportPaused, site_role: role }) {
  const isPaused = isRestorePaused || isImportPaused;
  if (!number && !isPaused) return null;
  const resume = action({
    label: "Resume work", title: "Resume the cluster's deliveries, reminders and schedules",
    explanation: "Those that the source of the restore or import has run since then run again. They cannot be paused again.",
    run: (reason) => post("/cluster/work/resume", { reason }),
  });
  const work = role !== "primary" ? pill("warn", "only at the primary")
    : isPaused ? pill("warn", isRestorePaused ? "paused" : "paused in imported entities") : pill("good", "running");
  const origin = !number ? "Original" : point == null ? "Forced, or a change of site" : ["Restored to ", time(point)];
  return card("Lineage", isPaused && resume,
    table(["Number", "Began", "Origin", "Deliveries, reminders and schedules"],
      [[number, number ? time(began) : "", origin, work]]));
}

/** Says that a site is not the primary, and which splits and erasures are in progress. */
function progressNotices({ site, splitting, pending_erasures: erasures }) {
  const lag = site?.lag_ms == null ? "has no complete copy yet" : `is ${duration(site.lag_ms)} behind`;
  return [
    site?.role === "standby" && notice("warn", `This site is a standby of ${site.primary ?? "another"}, and ${lag}.`),
    site?.role === "fenced" && notice("bad", "This site is fenced, because another was promoted."),
    site?.problems.map((problem) => notice("bad", problem)),
    splitting != null && notice("warn", `Shard ${splitting} is being split.`),
    erasures > 0 && notice("warn", [h("a", { href: "#problems" }, plural(erasures, "erasure")), " in progress."]),
  ];
}

const overviewPage = {
  title: "Overview",
  icon: "M3 12h4l3-8 4 16 3-8h4",
  render: () => view(cluster(), ({ status, stats, points }) => {
    const { nodes, shards, failures_survived: spare, cluster_id: clusterId } = status;
    const last = points.at(-1);
    // A node that this one cannot reach may still be serving.
    const silent = nodes.map(({ node }) => node).filter((node) => !stats.has(node));
    const share = (items, label, isGood) => {
      const good = items.filter(isGood).length;
      return tile(`${good} / ${items.length}`, label, good < items.length ? "bad" : "");
    };
    const rows = nodes.map((node) => [
      [h("b", null, node.node), " ", muted(node.address)], nodeState(node),
      node.leads, last?.byNode.has(node.node) ? count(last.byNode.get(node.node)) : unknown(),
      stats.has(node.node) ? h("span.nowrap", null, bytes(stats.get(node.node).disk_used_bytes)) : unknown(),
      [node.version, h("div.muted", { title: node.commit ?? "" }, node.duractor ? `Duractor ${node.duractor}` : "–")],
    ]);
    return [
      progressNotices(status),
      lineageCard(status.lineage),
      silent.length > 0 && notice("warn", `The figures and charts leave out the nodes that do not answer: ${silent.join(", ")}.`),
      h("div.tiles", null,
        share(nodes, "Nodes up", (node) => node.up),
        share(shards, "Shards with a leader", (shard) => shard.leader != null),
        tile(spare, "Node failures survived", spare === 0 && clusterId ? "warn" : ""),
        tile(total(Math.round(last?.commands), last?.byNode.size === nodes.length), "Commands per second"),
        tile(total(sum([...stats.values()], (it) => it.entities_active), !silent.length), "Entities in memory")),
      h("div.charts", null,
        chart(points, "Throughput", count, [["commands/s", "commands", "accent"]]),
        chart(points, "Latency", duration, [["p50", "p50", "accent"], ["p99", "p99", "second"]]),
        chart(points, "Errors", count, [["failed/s", "errors", "bad"]])),
      h("div.split", null,
        card("Nodes", h("a", { href: "#shards" }, "Shard map"),
          table(["Node", "State", "Leads", "Commands/s", "Disk", "Version"], rows)),
        eventFeed()),
    ];
  }),
};

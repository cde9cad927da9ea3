// Each machine's load, and its disk space.

const percent = (value) => `${Math.round(value)}%`;
const MEASURES = [
  ["cpu-percent", "CPU", percent], ["memory-percent", "Memory", percent], ["process-bytes", "Process", bytes],
  ["disk-percent", "Disk", percent], ["fsync-us", "Fsync", (us) => duration(us / 1000)], ["open-files", "Open files", count],
  ["received-bytes-per-s", "Received", (n) => `${bytes(n)}/s`], ["sent-bytes-per-s", "Sent", (n) => `${bytes(n)}/s`],
];

function fullIn({ full_in_ms: ms, shrinking_bytes_per_h: rate }) {
  if (ms == null) return muted(rate == null ? "known after 10 minutes" : "not growing");
  const hours = Number(ms) / 3_600_000;
  const text = `${hours < 48 ? plural(hours, "hour") : plural(Math.round(hours / 24), "day")}, at ${bytes(rate)} per hour`;
  return hours < 24 ? pill("bad", text) : text;
}

const machinesPage = {
  title: "Machines",
  icon: "M4 5h16v6H4zM4 13h16v6H4zM8 8v.1M8 16v.1",
  render: () => view(read("/cluster/machines", {}, 3000), ({ nodes }) => {
    const notices = [];
    const loads = nodes.map(({ node, readings }) => [h("b", null, node), ...MEASURES.map(([measure, label, format]) => {
      const reading = readings.find((it) => it.measure === measure);
      if (!reading) return unknown();
      const normal = [[reading.above_peers, "on the other nodes"], [reading.above_usual, "in its last hour"]]
        .filter(([value]) => value != null).map(([value, where]) => `${format(value)} ${where}`);
      if (!normal.length) return format(reading.value);
      notices.push(notice("warn", `Node ${node} stands out. ${label}: ${format(reading.value)}, but ${normal.join(" and ")}.`));
      return pill("warn", format(reading.value));
    })]);
    const space = nodes.map((it) => [
      h("b", null, it.node), bytes(it.free_bytes), fullIn(it),
      it.space.slice(0, 4).map((entry) => `${entry.name} ${bytes(entry.bytes)}`).join(", "), bytes(it.other_bytes),
    ]);
    return [
      notices,
      card("Load", null, table(["Node", ...MEASURES.map(([, label]) => label)], loads, "No node responded.")),
      card("Disk space", null, table(["Node", "Free", "Full in", "Data directory", "Other files"], space, "No node responded.")),
    ];
  }),
};

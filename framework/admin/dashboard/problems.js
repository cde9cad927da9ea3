// Problems, quarantined entities, pending erasures and abandoned deliveries.

const retryButton = ({ from: { tenant, kind, key }, number, needs_force: risk }) =>
  action("Retry", `Retry delivery ${number}`, risk ?? "The command is delivered again.", async (reason) => {
    const path = `${entityPath(kind)}/deliveries/retry?${search({ tenant, key })}`;
    return (await post(path, { reason, number, force: risk != null })).message;
  });

const problemsPage = {
  title: "Problems",
  icon: "M12 4l9 16H3zM12 10v4M12 17v.1",
  everyMs: 3000,
  async load({ after, scan }, previous) {
    // Finding abandoned deliveries is a scan, so it runs only on request and is not repeated.
    const abandoned = scan == null ? null
      : (state.data.hash === location.hash && previous.abandoned) || await attempt(get("/deliveries/abandoned", { after: scan || null }));
    const [quarantine, erasures] = await Promise.all([get("/quarantine", { after }), get("/erasures")].map(attempt));
    return { quarantine, abandoned, erasures };
  },
  render({ quarantine, abandoned, erasures }) {
    const problems = state.status.problems.map((it) => [h("b", null, it.node), it.message]);
    const entities = (quarantine.entities ?? []).map((it) =>
      [entityLink(it), it.node, time(it.since_ms), it.reason, releaseButton(it)]);
    const deliveries = (abandoned?.deliveries ?? []).map((it) =>
      [entityLink(it.from), entityLink(it.to), it.command, it.reason, retryButton(it)]);
    const more = (parameters, label) => h("a", { href: link("problems", parameters) }, label);
    const failures = (result) => [result?.error && notice("bad", result.error), missing(result?.unreachable)];
    const isScanning = !abandoned || abandoned.next != null;
    return [
      card("Reported by the nodes", null, table(["Node", "Problem"], problems, "No node reports a problem.")),
      failures(quarantine),
      card("Quarantined entities",
        [quarantine.total > 0 && pill("bad", count(quarantine.total)),
          quarantine.next != null && more({ after: quarantine.next }, "Next")],
        table(["Entity", "Node", "Since", "Reason", ""], entities, ifComplete(quarantine, "None found."))),
      failures(erasures),
      card("Pending erasures", erasures.total > 0 && pill("warn", count(erasures.total)),
        erasureTable(erasures.erasures ?? [], ifComplete(erasures, "None."))),
      failures(abandoned),
      card("Abandoned deliveries",
        isScanning && more({ scan: abandoned?.next ?? "" }, abandoned ? "Continue the scan" : "Scan"),
        table(["From", "To", "Command", "Reason", ""], deliveries,
          abandoned ? ifComplete(abandoned, `None found${isScanning ? " so far" : ""}.`) : "Scan the entities to find them.")),
    ];
  },
};

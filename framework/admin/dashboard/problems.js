// Problems, quarantined entities, pending erasures, pending calls and abandoned deliveries.

const retryButton = ({ from: { tenant, kind, key }, number, needs_force: risk }) =>
  action("Retry", `Retry delivery ${number}`, risk ?? "The command is delivered again.", async (reason) => {
    const path = `${entityPath(kind)}/deliveries/retry?${search({ tenant, key })}`;
    return (await post(path, { reason, number, force: risk != null })).message;
  });

const callButtons = ({ from: { tenant, kind, key }, number }) => [
  ["Retry", "retry", "The next attempt is made now."],
  ["Fail", "fail", "The entity receives a failure. The outside system may have executed the call."],
].map(([label, route, explanation]) => action(label, `${label} call ${number}`, explanation, async (reason) =>
  (await post(`${entityPath(kind)}/calls/${route}?${search({ tenant, key })}`, { reason, number })).message));

const problemsPage = {
  title: "Problems",
  icon: "M12 4l9 16H3zM12 10v4M12 17v.1",
  everyMs: 3000,
  async load({ after, scan, calls: callScan }, previous) {
    // A scan runs only on request and is not repeated.
    const scanned = async (from, name, path) => from == null ? null
      : (state.data.hash === location.hash && previous[name]) || await attempt(get(path, { after: from || null }));
    const abandoned = await scanned(scan, "abandoned", "/deliveries/abandoned");
    const pending = await scanned(callScan, "pending", "/calls");
    const [quarantine, erasures] = await Promise.all([get("/quarantine", { after }), get("/erasures")].map(attempt));
    return { quarantine, abandoned, pending, erasures };
  },
  render({ quarantine, abandoned, pending, erasures }) {
    const problems = state.status.problems.map((it) => [h("b", null, it.node), it.message]);
    const entities = (quarantine.entities ?? []).map((it) =>
      [entityLink(it), it.node, time(it.since_ms), it.reason, releaseButton(it)]);
    const deliveries = (abandoned?.deliveries ?? []).map((it) =>
      [entityLink(it.from), entityLink(it.to), it.command, it.reason, retryButton(it)]);
    const calls = (pending?.calls ?? []).map((it) =>
      [entityLink(it.from), it.activity, time(it.since_ms), count(it.failures), it.last_error ?? "", ...callButtons(it)]);
    const more = (parameters, label) => h("a", { href: link("problems", parameters) }, label);
    const failures = (result) => [result?.error && notice("bad", result.error), missing(result?.unreachable)];
    const scanCard = (title, parameter, result, header, rows) => {
      const isScanning = !result || result.next != null;
      return [failures(result), card(title,
        isScanning && more({ [parameter]: result?.next ?? "" }, result ? "Continue the scan" : "Scan"),
        table(header, rows,
          result ? ifComplete(result, `None found${isScanning ? " so far" : ""}.`) : "Scan the entities to find them."))];
    };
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
      ...scanCard("Abandoned deliveries", "scan", abandoned, ["From", "To", "Command", "Reason", ""], deliveries),
      ...scanCard("Pending calls to activities", "calls", pending, ["Entity", "Activity", "Since", "Failures", "Last error", "", ""], calls),
    ];
  },
};

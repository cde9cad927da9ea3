// The runs of workflows, and one run's timeline.

const RUN_TONES = { running: "accent", finished: "good", terminated: "warn", quarantined: "bad", "not-started": "" };
const STEP_TONES = { pending: "accent", completed: "good", failed: "bad", discarded: "warn" };
const ENTRY_TONES = {
  started: "accent", continued: "accent", signal: "second", update: "second", slowed: "warn", finished: "good", cancelled: "warn",
  "call-cancelled": "warn", "child-cancelled": "warn", restarted: "warn", terminated: "bad", stalled: "bad",
};

const runLink = ({ tenant, kind, key }) =>
  h("a", { href: link("workflows", { tenant, kind, key }) }, h("code", null, entityName({ tenant, kind, key })));

const runButtons = ({ entity: { tenant, kind, key }, status }) => [
  status === "quarantined" && ["Restart", "The workflow may repeat what its discarded steps have done."],
  ["running", "quarantined"].includes(status) && ["Terminate", "The workflow and its descendants will not undo their steps."],
].filter(Boolean).map(([label, explanation]) =>
  action(label, `${label} ${entityName({ tenant, kind, key })}`, explanation, async (reason) =>
    (await post(`${entityPath(kind)}/workflow/${label.toLowerCase()}?${search({ tenant, key })}`, { reason })).message));

function runList(page, { after, ...filter }) {
  const select = (name, label, options) => h("select", {
    "aria-label": label,
    onchange: (event) => { location.hash = link("workflows", { ...filter, [name]: event.target.value || null }); },
  }, h("option", { value: "" }, label), options.map((it) => h("option", { value: it, selected: it === filter[name] }, it)));
  const rows = page.runs.map((it) =>
    [runLink(it.entity), pill(RUN_TONES[it.status], it.status), time(it.updated_ms), it.quarantine]);
  return [missing(page.unreachable), card("Runs",
    [after && h("a", { href: link("workflows", filter) }, "First"),
      page.next != null && h("a", { href: link("workflows", { ...filter, after: page.next }) }, "Next"),
      select("kind", "All kinds", page.kinds), select("status", "Any status", Object.keys(RUN_TONES))],
    table(["Run", "Status", "Updated", "Reason"], rows, ifComplete(page, `None found${page.next == null ? "" : " so far"}.`)))];
}

function timelineEntry(it, at, all) {
  const isEmpty = (value) => value == null || (typeof value === "object" && !Object.keys(value).length);
  const value = (label, shown) => !isEmpty(shown) && h("div", null, h("span.muted", null, label), json(shown));
  const tone = it.outcome ? STEP_TONES[it.outcome] : ENTRY_TONES[it.event];
  return h(`li.${tone ?? ""}`, null,
    h("div.row", null,
      h("b", null, it.event[0].toUpperCase() + it.event.slice(1).replace("-", " "), it.event === "continued" && " as new"),
      it.name && h("code", null, it.name),
      it.entity && (it.event === "command" ? entityLink : runLink)(it.entity),
      it.due_ms != null && h("span.muted", null, `for ${duration(Math.max(0, Number(it.due_ms) - it.at_ms))}, until `, time(it.due_ms)),
      it.outcome && pill(tone ?? "", it.outcome),
      it.duration_ms != null && h("span.muted", null, `after ${duration(it.duration_ms)}`),
      it.failures.length > 0 && pill("warn", plural(it.attempts, "attempt")),
      h("span.end.muted", null, it.step != null && `step ${it.step}`),
      h("span.gap.muted", { title: "Since the previous entry" }, it.at_ms > all[at - 1]?.at_ms && `+${duration(it.at_ms - all[at - 1].at_ms)}`),
      time(it.at_ms)),
    !(isEmpty(it.input) && isEmpty(it.result)) && h("div.values", null,
      value("Input", it.input), value(it.event === "progress" ? "Value" : "Result", it.result)),
    it.failures.map(({ at_ms, error }) => h("div.failure.warn", null,
      `Attempt failed after ${duration(Math.max(0, at_ms - it.at_ms))}: `, h("code", null, error))),
    it.message && h(`div.failure.${it.outcome === "failed" ? "bad" : "warn"}`, null, h("code", null, it.message)));
}

function runTimeline({ run, payloads, entries, deleted_to, next, previous }, { tenant, kind, key }) {
  const to = (label, range) => h("a", { href: link("workflows", { tenant, kind, key, ...range }) }, label);
  return card([h("code", null, entityName({ tenant, kind, key })), " ", run ? pill(RUN_TONES[run.status], run.status) : pill("warn", "deleted")],
    [previous != null && [to("Oldest", {}), to("Older", { before: previous })],
      next != null && [to("Newer", { from: next }), to("Newest", { newest: true })],
      h("a", { href: link("entities", { tenant, kind, key }) }, "Events"), run && runButtons(run)],
    h("div.body.stack", null,
      run?.quarantine && notice("bad", `Quarantined: ${run.quarantine}`),
      !payloads && h("p.muted", null, "Reading inputs, results and errors needs the payloads permission."),
      deleted_to > 0 && previous == null && h("p.muted", null, `The events up to ${deleted_to} are deleted.`),
      entries.length ? h("ol.timeline", null, entries.map(timelineEntry)) : empty("Nothing begins on this page.")));
}

const workflowsPage = {
  title: "Workflows",
  icon: "M4 4h6v6H4zM14 14h6v6h-6zM7 10v7h7",
  // Listing runs is a scan, so this page does not poll.
  load: ({ tenant, kind, key, status, after, from, before, newest }) => (key == null
    ? get("/workflows", { tenant, kind, status, after })
    : get(`${entityPath(kind)}/workflow`, { tenant, key, from, before, newest })),
  render(data, parameters) {
    if (state.data.hash !== location.hash) return empty("Loading…");
    return (data.runs ? runList : runTimeline)(data, parameters);
  },
};

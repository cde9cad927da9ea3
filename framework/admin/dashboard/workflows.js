// The runs of workflows, and one run's timeline.

const RUN_TONES = { running: "accent", finished: "good", terminated: "warn", quarantined: "bad", "not-started": "" };
const STEP_TONES = { pending: "accent", completed: "good", failed: "bad", discarded: "warn" };
const ENTRY_TONES = {
  started: "accent", continued: "accent", signal: "second", update: "second", slowed: "warn", finished: "good", cancelled: "warn",
  "call-cancelled": "warn", "child-cancelled": "warn", restarted: "warn", terminated: "bad", stalled: "bad",
};

const runLink = (entity) => entityLink(entity, "workflows");

/** Returns the remedies for a run, with the least destructive first. */
function runButtons({ entity, status }) {
  const button = (label, explanation) => action({
    label, title: [`${label} `, entityName(entity)], explanation,
    run: (reason) => postToEntity(entity, `workflow/${label.toLowerCase()}`, { reason }),
  });
  return [
    status === "quarantined" && [releaseButton(entity),
      button("Restart", "If the code can be fixed, deploy the fix instead. The workflow may repeat what its discarded steps have done.")],
    ["running", "quarantined"].includes(status) && button("Terminate", "The workflow and its descendants will not undo their steps."),
  ];
}

// Listing runs is a scan, so it is not polled.
function runsCard({ tenant, kind, status, after }) {
  const runs = read("/workflows", { tenant, kind, status, after });
  const cells = (it) => [runLink(it.entity), pill(RUN_TONES[it.status], it.status), time(it.updated_ms), it.quarantine];
  return dataCard("Runs", runs, {
    controls: [tenantNote(tenant), urlForm(["after"],
      selectField("Kind", "kind", runs.value?.kinds ?? [], { any: "All" }),
      selectField("Status", "status", Object.keys(RUN_TONES), { any: "Any" }))],
    pages: (page) => cursorPages("after", page.next),
    body: (page) => table(["Run", "Status", "Updated", "Reason"], page.runs.map(cells), ifComplete(page, "None found.", "after")),
  });
}

function timelineEntry(it, at, all) {
  const isEmpty = (value) => value == null || (typeof value === "object" && !Object.keys(value).length);
  const value = (label, shown) => !isEmpty(shown) && h("div", null, muted(label), json(shown));
  const tone = it.outcome ? STEP_TONES[it.outcome] : ENTRY_TONES[it.event];
  return h(`li.${tone ?? ""}`, null,
    h("div.row", null,
      h("b", null, it.event[0].toUpperCase() + it.event.slice(1).replace("-", " "), it.event === "continued" && " as new"),
      it.name && h("code", null, it.name),
      it.entity && (it.event === "command" ? entityLink : runLink)(it.entity),
      it.due_ms != null && muted(`for ${duration(Math.max(0, Number(it.due_ms) - it.at_ms))}, until `, time(it.due_ms)),
      it.outcome && pill(tone ?? "", it.outcome),
      it.duration_ms != null && muted(`after ${duration(it.duration_ms)}`),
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

function runCard({ tenant, kind, key, from, before, newest }) {
  const to = (label, range) => pageLink(label, { from: null, before: null, newest: null, ...range });
  const timeline = read(`${entityPath(kind)}/workflow`, { tenant, key, from, before, newest }, 2000);
  return dataCard(entityName({ tenant, kind, key }), timeline, {
    extra: ({ run }) => [
      run ? pill(RUN_TONES[run.status], run.status) : pill("warn", "deleted"),
      h("a", { href: link("entities", { tenant, kind, key }) }, "Events"), run && runButtons(run),
    ],
    pages: ({ next, previous }) => [
      previous != null && [to("Oldest", {}), to("Older", { before: previous })],
      next != null && [to("Newer", { from: next }), to("Newest", { newest: true })],
    ],
    body: ({ run, payloads, entries, deleted_to, previous }) => h("div.body.stack", null,
      run?.quarantine && notice("bad", `Quarantined: ${run.quarantine}`),
      !payloads && h("p.muted", null, "Reading inputs, results and errors needs the payloads permission."),
      deleted_to > 0 && previous == null && h("p.muted", null, `The events up to ${deleted_to} are deleted.`),
      entries.length ? h("ol.timeline", null, entries.map(timelineEntry)) : empty("Nothing begins on this page.")),
  });
}

const workflowsPage = {
  title: "Workflows",
  icon: "M4 4h6v6H4zM14 14h6v6h-6zM7 10v7h7",
  render: (parameters) => (parameters.key == null ? runsCard(parameters) : runCard(parameters)),
};

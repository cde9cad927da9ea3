// The states of a kind's entities, with a filter on one field.

const COMPARISONS = { equals: "eq", "is not": "ne", "is below": "lt", "is above": "gt", contains: "contains" };
/** The URL parameters of the list. */
const STATES_PARAMETERS = ["field", "is", "value", "rest"];
const MAX_CELL_CHARS = 80;

function stateCell(value) {
  const text = value === undefined ? "" : jsonText(value);
  return h("code", null, text.length > MAX_CELL_CHARS ? `${text.slice(0, MAX_CELL_CHARS)}…` : text);
}

/** Returns a table with a column for each field, or one for states that are not objects. */
function statesTable(page, ifEmpty) {
  const readable = page.states.filter((it) => it.error == null);
  const hasFields = readable.every(({ state }) => state?.constructor === Object);
  const fields = hasFields ? [...new Set(readable.flatMap((it) => Object.keys(it.state)))] : ["State"];
  const cells = ({ state }) => (hasFields ? fields.map((name) => state[name]) : [state]).map(stateCell);
  return [
    h("div.notices", null, page.states.filter((it) => it.error != null)
      .map((it) => notice("bad", [entityLink(it), ` cannot be read: ${it.error}`]))),
    table(["Entity", ...fields], readable.map((it) => [entityLink(it), ...cells(it)]),
      readable.length < page.states.length ? "No readable states on this page." : ifComplete(page, ifEmpty, "rest")),
  ];
}

// Listing states scans shards, so it is not polled.
function statesCard({ tenant, kind, field, is = "equals", value, rest }) {
  const parameters = { tenant, field, is: COMPARISONS[is] ?? is, value, after: rest, limit: PAGE_ROWS };
  return dataCard("States", read(`/states/${encodeURIComponent(kind)}`, parameters), {
    extra: () => (tenant ?? session.user.tenant) == null && pill("", "all tenants"),
    controls: urlForm(["rest"], textField("Field", "field", { placeholder: "balance or address.city" }),
      selectField("Condition", "is", Object.keys(COMPARISONS), { initial: "equals" }), textField("Value", "value"),
      h("button", null, "Filter")),
    pages: (it) => cursorPages("rest", it.next),
    body: (page) => statesTable(page, value == null ? "No entities." : "No state meets the condition."),
  });
}

// The URL holds a page's state. Links, forms and pagers only change the URL.

const pageName = () => location.hash.slice(1).split("?")[0];
const urlParameters = () => Object.fromEntries(new URLSearchParams(location.hash.replace(/^[^?]*/, "")));

const link = (page, parameters) => `#${page}?${search(parameters)}`;

/** Returns a link to the current page with other parameters. Null removes one. */
const here = (changes) => link(pageName(), { ...urlParameters(), ...changes });

/** Opens a link. Opening the current one reads the page's data again. */
function go(href) {
  const sorted = (hash) => hash.split(/[?&]/).filter(Boolean).sort().join();
  if (sorted(href) === sorted(location.hash)) dispatchEvent(new Event("refresh"));
  else location.hash = href;
}

const entityName = ({ tenant, kind, key }) => identifier(`${tenant ? `/${tenant}/` : ""}${kind}/${key}`);

const entityLink = ({ tenant, kind, key }, page = "entities") =>
  h("a", { href: link(page, { tenant, kind, key }) }, entityName({ tenant, kind, key }));

/**
 * Returns a form that copies its fields to the URL, and removes the parameters in `resets`, such as
 * a cursor. A form without a button does that whenever a field changes.
 */
function urlForm(resets, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    const names = [...resets, ...[...event.target.elements].map((it) => it.name).filter(Boolean)];
    const entered = new FormData(event.target, event.submitter);
    go(here(Object.fromEntries(names.map((name) => [name, entered.get(name) || null]))));
  };
  const onchange = ({ currentTarget: form }) => {
    if (!form.querySelector("button")) form.requestSubmit();
  };
  return h("form.row", { onsubmit, onchange }, children);
}

const textField = (label, name, attributes) =>
  h("label", null, label, h("input", { name, value: urlParameters()[name], autocomplete: "off", ...attributes }));

const checkField = (label, name) =>
  h("label.check", null, h("input", { name, type: "checkbox", value: "true", checked: urlParameters()[name] === "true" }), label);

/** Returns a choice of `options`. Without the parameter, it shows the text `any` or the option `initial`. */
function selectField(label, name, options, { any, initial }) {
  const chosen = urlParameters()[name] ?? initial;
  const values = new Set([...options, chosen].filter((it) => it != null));
  return h("label", null, label, h("select", { name }, any && h("option", { value: "" }, any),
    [...values].map((value) => h("option", { value, selected: value === chosen }, value))));
}

/** Returns a field whose text `millis` converts. */
const timeField = (label, name) => textField(label, name, { placeholder: "24h or 2030-01-31 14:00", size: 22 });

const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };

/** Converts an age such as `1h30m`, or a date with an optional time and zone, to a timestamp. */
function millis(entered) {
  if (entered == null) return null;
  const text = entered.trim();
  if (/^(\d+ ?(ms|[smhdw]) ?)+$/.test(text)) {
    return Math.max(0, Date.now() - sum([...text.matchAll(/(\d+) ?(ms|\w)/g)], ([, n, unit]) => n * UNIT_MS[unit]));
  }
  const [, day, clock = "00:00"] = /^(\d{4}-\d\d-\d\d)(?:[T ](.+))?$/.exec(text) ?? [];
  const ms = Date.parse(`${day}T${clock}`);
  // `Date` moves a day that its month lacks into the next month.
  if (ms >= 0 && new Date(day).toISOString().startsWith(day)) return ms;
  throw new Error(`"${text}" is not a time. Enter an age such as 90m, 24h or 7d, or a local time such as 2030-01-31 14:00.`);
}

/** Returns a link to another page of a list. */
const pageLink = (label, changes) => h("a", { href: here(changes) }, label);

/** Returns the links of a list whose cursor is the URL parameter `name`. `next` is null on the last page. */
const cursorPages = (name, next, [first, more] = ["First", "Next"]) =>
  [name in urlParameters() && pageLink(first, { [name]: null }), next != null && pageLink(more, { [name]: next })];

const PAGE_ROWS = 25;

/** Returns how many rows the URL parameter `name` skips. */
const skipped = (name) => Math.max(0, Math.trunc(urlParameters()[name]) || 0);

/** Returns the API parameters for a list that is paged by position. */
const skipAndLimit = (name) => ({ skip: skipped(name) || null, limit: PAGE_ROWS });

/** Returns the rows of the current page, for a list that the API returns whole. */
const rowsOfPage = (name, all) => all.slice(skipped(name), skipped(name) + PAGE_ROWS);

/** Returns the links of a list that is paged by position. `more` is a boolean, or the list's length. */
function numberedPages(name, more) {
  const skip = skipped(name);
  const hasNext = more === true || more > skip + PAGE_ROWS;
  return [
    (skip > 0 || hasNext) && muted(`Page ${Math.floor(skip / PAGE_ROWS) + 1}`),
    skip > PAGE_ROWS && pageLink("First", { [name]: null }),
    skip > 0 && pageLink("Previous", { [name]: skip > PAGE_ROWS ? skip - PAGE_ROWS : null }),
    hasNext && pageLink("Next", { [name]: skip + PAGE_ROWS }),
  ];
}

/** Returns a card with the links to its list's other pages above and below the content. */
function pagedCard(title, extra, links, ...content) {
  const pager = h("span.row.pager", null, links);
  const onclick = (event) => {
    if (event.target.href) event.currentTarget.parentNode.scrollIntoView();
  };
  const isPaged = links.some(Boolean);
  return card(title, [extra, isPaged && pager], content, isPaged && h("footer", { onclick }, pager.cloneNode(true)));
}

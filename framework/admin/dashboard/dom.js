// Builds and updates elements. Strings only ever become text nodes or attribute values.

const SVG_TAGS = new Set(["svg", "path", "line", "text", "circle"]);
const HANDLERS = ["onclick", "onsubmit", "onchange"];

const escaped = (text) => text.replace(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** Makes control characters and bidirectional overrides visible. */
const visible = (text) => text.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, escaped);

/** Creates an element from `tag.class.class`. Null and false attributes and children are not shown. */
function h(selector, attributes, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (value != null && value !== false) element.setAttribute(name, name === "value" ? value : visible(String(value)));
  }
  if (classes.some(Boolean)) element.classList.add(...classes.filter(Boolean));
  for (const child of children.flat(Infinity)) {
    // An absent child keeps its place, so that `patch` does not replace the fields after it.
    element.append(child instanceof Node ? child : child == null || child === false ? "" : visible(String(child)));
  }
  return element;
}

/** Changes `old` to look like `next`, keeping focus, selection and scroll positions. */
function patch(old, next) {
  if (old.nodeName !== next.nodeName) return old.replaceWith(next);
  if (old instanceof Text) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    if (value === null) old.removeAttribute(name);
    else if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of HANDLERS) old[name] = next[name];
  const [before, after] = [[...old.childNodes], [...next.childNodes]];
  after.forEach((child, at) => (before[at] ? patch(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
}

const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const count = (n) => (n == null ? "–" : (n < 10_000 ? numbers : compact).format(n));
const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
const sum = (items, value) => items.reduce((all, item) => all + value(item), 0);

function duration(ms) {
  if (ms == null) return "–";
  if (ms > 0 && ms < 1) return `${Math.round(ms * 1000)} µs`;
  if (ms < 1000) return `${count(ms)} ms`;
  const [size, unit] = [[86_400_000, "days"], [3_600_000, "h"], [60_000, "min"]].find(([it]) => ms >= 2 * it) ?? [1000, "s"];
  return `${count(ms / size)} ${unit}`;
}

function bytes(n) {
  if (n == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(n, 1)) / 10));
  return `${count(n / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Shows a local time, with the date unless that is today. */
function time(ms) {
  const date = new Date(Number(ms));
  if (Number.isNaN(date.getTime())) return h("time", null, ms);
  const text = date.toLocaleString("sv");
  const isToday = date.toDateString() === new Date().toDateString();
  return h("time", { title: date.toISOString() }, isToday ? text.slice(11) : text);
}

/** Shows a key or another name, so that those which differ only in blank characters look different. */
const identifier = (text) => h("code.name", null,
  text.replace(/(?! )[\p{Z}\p{Default_Ignorable_Code_Point}]/gu, escaped).split(/( )/)
    .map((part) => (part === " " ? h("span.space", null, part) : part)));

const pill = (tone, text) => h(`span.pill.${tone}`, null, text);
const notice = (tone, text) => h(`p.notice.${tone}`, null, text);
const empty = (text) => h("p.empty", null, text);
const muted = (...text) => h("span.muted", null, text);
const unknown = () => h("span.unknown", null, "unknown");
const tile = (value, label, tone = "") => h("div.card.tile", null, h("span", null, label), h(`b.${tone}`, null, value));

/** Shows a total, or a lower bound if some of its parts could not be read. */
const total = (value, isComplete, format = count) =>
  (isComplete ? format(value) : value > 0 ? `at least ${format(value)}` : unknown());

function card(title, extra, ...content) {
  const header = h("header.row", null, h("h2", null, title), h("div.row.end", null, extra));
  return h("section.card", null, header, content);
}

function table(headings, rows, ifEmpty) {
  if (!rows.length) return empty(ifEmpty);
  const row = (tag, cells) => h("tr", null, cells.map((cell) => h(tag, null, cell)));
  return h("div.scroll", null, h("table", null,
    h("thead", null, row("th", headings)),
    h("tbody", null, rows.map((cells) => row("td", cells)))));
}

/** Shows a JSON value with colors. Short objects and arrays stay on one line. */
function json(root) {
  const render = (value, indent) => {
    if (typeof value === "string") return h("span.good", null, JSON.stringify(value));
    if (value === null || typeof value !== "object") return h("span.accent", null, String(value));
    const isList = Array.isArray(value);
    const entries = Object.entries(value);
    const isShort = entries.length <= 5 && entries.every(([, it]) => Object(it) !== it);
    const gap = (by) => (isShort ? (entries.length ? " " : "") : new Text(`\n${by}`));
    const items = entries.map(([name, item], at) => [
      at > 0 && ",", gap(`${indent}  `), !isList && `${JSON.stringify(name)}: `,
      render(item, `${indent}  `),
    ]);
    return [isList ? "[" : "{", items, gap(indent), isList ? "]" : "}"];
  };
  return h("pre.json", null, render(root, ""));
}

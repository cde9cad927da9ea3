// The data that pages show. A page names what it needs while it renders, with `read` or `load`.
// Data that a render no longer names is dropped, so it never appears under another URL.

/** After this time without an answer, the previous value counts as stale. */
const SLOW_MS = 3000;
const RETRY_MS = 2000;

const allData = new Map();
const namedData = new Set();

const redraw = () => dispatchEvent(new Event("redraw"));

/** A value that is read in the background. Without `value` and `error`, it is still loading. */
class Data {
  /** The last value that was read, and when. */
  value;
  at;
  /** Why the last attempt failed. */
  error;
  isReading = false;
  isSlow = false;
  #timer;
  #abort;

  constructor(fetchValue, everyMs) {
    Object.assign(this, { fetchValue, everyMs });
    this.update();
  }

  /** The value, unless it may be out of date. */
  get current() {
    return this.error || this.isSlow ? undefined : this.value;
  }

  async update({ isRefresh = false } = {}) {
    this.stop();
    const { signal } = this.#abort = new AbortController();
    this.isReading = true;
    this.#timer = setTimeout(() => {
      this.isSlow = true;
      redraw();
    }, SLOW_MS);
    const context = { get: (path, parameters) => get(path, parameters, signal), previous: this.value, isRefresh };
    const outcome = await Promise.resolve(context).then(this.fetchValue)
      .then((value) => ({ value, at: Date.now(), error: undefined }), (error) => ({ error }));
    if (signal.aborted) return;
    clearTimeout(this.#timer);
    Object.assign(this, outcome, { isReading: false, isSlow: false });
    const delay = this.everyMs ?? (this.error?.isTransient ? RETRY_MS : null);
    if (delay != null) this.#updateAfter(delay, { isRefresh: isRefresh && this.error != null });
    redraw();
  }

  /** A hidden tab does not poll. */
  #updateAfter(delay, options) {
    this.#timer = setTimeout(() => (document.hidden ? this.#updateAfter(200, options) : this.update(options)), delay);
  }

  stop() {
    clearTimeout(this.#timer);
    this.#abort?.abort();
  }
}

/**
 * Returns the data that `fetchValue({ get, previous, isRefresh })` reads. `key` must contain
 * everything that the result depends on. It is read again `everyMs` after each attempt, if that is
 * given, and after a refresh, a change or a transient error.
 */
function load(key, fetchValue, everyMs) {
  const id = JSON.stringify(key);
  if (!allData.has(id)) allData.set(id, new Data(fetchValue, everyMs));
  namedData.add(id);
  return allData.get(id);
}

/** Returns the data of one route. */
const read = (path, parameters = {}, everyMs = null) =>
  load([path, parameters], ({ get }) => get(path, parameters), everyMs);

/** Drops the data that was not named since the last call. */
function dropUnusedData() {
  for (const [id, data] of allData) {
    if (namedData.delete(id)) continue;
    data.stop();
    allData.delete(id);
  }
}

/** Lists the nodes or shards that are missing from a result, with one notice for each cause. */
function missing(list = []) {
  const causes = Map.groupBy(list, (it) => it.message.replace(new RegExp(`\\bshard ${it.shard}\\b`), "the shard"));
  return [...causes].map(([message, all]) => {
    const numbers = [...new Set(all.map((it) => it.shard ?? it.node))];
    const subject = `${all[0].shard == null ? "node" : "shard"}${numbers.length > 1 ? "s" : ""}`;
    return notice("warn", `Incomplete, without ${subject} ${numbers.join(", ")}: ${message}`);
  });
}

/**
 * Returns the text for a page without rows, which is `text` only if the whole list is known to be
 * empty. `cursor` is the URL parameter that selects a later page.
 */
function ifComplete({ unreachable, next }, text, cursor) {
  if (unreachable?.length) return "Unknown: the list is incomplete.";
  return next != null ? "None found so far. Continue on the next page."
    : cursor in urlParameters() ? "There are no more." : text;
}

/** Shows `render(value)`, or that the data is loading or has failed. It marks stale and incomplete values. */
function view(data, render) {
  const { value, error, isSlow, at } = data;
  const state = value === undefined ? (error ? "failed" : "loading") : data.current === undefined ? "stale" : "ready";
  const problem = error?.message ?? "The node has not answered yet.";
  const notices = {
    loading: () => h("p.empty.loading", null, isSlow ? "Still waiting for the node…" : "Loading…"),
    failed: () => notice("bad", [h("b", null, "This could not be read. "), problem]),
    stale: () => notice("warn", [h("b", null, "Out of date: this was read at ", time(at), ". "), problem]),
    ready: () => missing(value?.unreachable),
  };
  return h("div.view", { "data-state": state },
    h("div.notices", null, notices[state]()), h("div.content", null, value !== undefined && render(value)));
}

/**
 * Returns a card that shows `body(value)` in a `view`. `extra(value)` adds to its header, `controls`
 * stay usable in every state, and `pages(value)` returns its links to other pages. That function
 * gets `{}` while there is no value.
 */
function dataCard(title, data, { extra, controls, pages, body }) {
  const { value, at, everyMs, isReading } = data;
  const age = everyMs == null && at != null && muted(isReading ? "Reading again…" : ["Read at ", time(at)]);
  return pagedCard(title, [age, value !== undefined && extra?.(value)], pages?.(value ?? {}) ?? [],
    controls && h("div.body.stack", null, controls), view(data, body));
}

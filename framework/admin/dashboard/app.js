// Sign-in, navigation and polling.

const PAGES = new Map(Object.entries({
  overview: overviewPage, top: topPage, machines: machinesPage, shards: shardsPage, entities: entitiesPage,
  workflows: workflowsPage, events: eventsPage, problems: problemsPage, projections: projectionsPage,
  sources: sourcesPage, tenants: tenantsPage, backups: backupsPage, encryption: encryptionPage, audit: auditPage,
}));
/** The pages of a user who is limited to a tenant. */
const TENANT_PAGES = new Map(Object.entries({ entities: entitiesPage, workflows: workflowsPage, tenants: tenantsPage }));
const HEALTH_TONES = { healthy: "good", degraded: "warn", unavailable: "bad" };
const POLL_MS = 1000;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const pages = () => (state.user?.tenant ? TENANT_PAGES : PAGES);

function route() {
  const [name, query] = location.hash.slice(1).split("?");
  const page = pages().get(name) ?? [...pages().values()][0];
  return { page, parameters: Object.fromEntries(new URLSearchParams(query)) };
}

const brand = () => h("div.brand", null,
  h("svg", { viewBox: "0 0 24 24" }, [[12, 6], [6, 17], [18, 17]].map(([cx, cy]) => h("circle", { cx, cy, r: 5 }))),
  "Duractor");

function signInForm() {
  const onsubmit = (event) => {
    event.preventDefault();
    sessionStorage.setItem("token", event.target.elements.token.value.trim());
    signIn();
  };
  return h("form.card.sign-in", { onsubmit }, brand(),
    h("label", null, "Admin token", h("input", { name: "token", type: "password", required: true, autofocus: true })),
    state.error && sessionStorage.getItem("token") && notice("bad", state.error),
    h("button.primary", null, "Sign in"));
}

function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const root = document.documentElement.dataset;
  root.theme = localStorage.theme = (root.theme ?? system) === "dark" ? "light" : "dark";
}

function signOut() {
  sessionStorage.removeItem("token");
  location.reload();
}

function shell() {
  const { page, parameters } = route();
  const { status, data, user } = state;
  const links = [...pages()].map(([name, it]) => h("a", { href: `#${name}`, "aria-current": it === page && "page" },
    h("svg", { viewBox: "0 0 24 24" }, h("path", { d: it.icon })), it.title,
    it === problemsPage && status?.problems.length > 0 && h("span.end", null, pill("warn", status.problems.length))));
  const footer = h("footer", null, h("span", null, user.name, h("span.muted", null, ` · ${user.role}${user.tenant ? ` of ${user.tenant}` : ""}`)),
    h("div.row", null, h("button", { onclick: toggleTheme }, "Theme"), h("button", { onclick: signOut }, "Sign out")));
  const health = state.error ? pill("bad", "no connection") : status && pill(HEALTH_TONES[status.health], status.health);
  // After a failed poll, the last status would show nodes as up that may be down.
  const isLoaded = ((status && !state.error) || user.tenant) && (!page.load || (data.page === page && data.value));
  return h("div.shell", null, h("aside", null, h("nav", null, brand(), links, footer)),
    h("main", null,
      h("header.row", null, h("h1", null, page.title), h("span.end"),
        status && h("span.muted", null, status.cluster_id ? `${status.cluster} · via node ${status.node}` : "standalone"),
        status?.site && siteRole(status.site), health, page.load && h("button", { onclick: () => load() }, "Refresh")),
      h("div.stack", null,
        [state.error, data.page === page && data.error].filter(Boolean).map((error) => notice("bad", error)),
        isLoaded ? page.render(data.value, parameters) : !state.error && !data.error && empty("Loading…"))));
}

function render() {
  patch(document.getElementById("app"), h("div", { id: "app" }, state.user ? shell() : signInForm()));
}

/** Loads the current page's data. `previous` is passed when the page is merely polled. */
async function load(previous = {}) {
  const [{ page, parameters }, { hash }] = [route(), location];
  if (page.load && state.user) {
    const loaded = await page.load(parameters, previous)
      .then((value) => ({ value }), (error) => ({ error: error.message }));
    if (location.hash === hash) state.data = { page, hash, at: Date.now(), ...loaded };
  }
  render();
}

async function poll() {
  try {
    const [status, stats] = await Promise.all([get("/cluster/status"), get("/cluster/stats")]);
    Object.assign(state, { status, error: null });
    addStats(stats.nodes);
  } catch (error) {
    state.error = error.message;
  }
  const { page, at, value } = state.data;
  if (page === route().page && Date.now() - at > page.everyMs) load(value);
  render();
}

async function signIn() {
  try {
    Object.assign(state, { user: await get("/whoami"), error: null });
  } catch (error) {
    state.error = error.message;
  }
  load();
}

/** Takes a token from the address, which then leaves the address bar and the history. */
function navigate() {
  const token = /^#token=(.+)/.exec(location.hash)?.[1];
  if (token) {
    sessionStorage.setItem("token", token);
    history.replaceState(null, "", location.pathname);
  }
  if (token || !state.user) return signIn();
  render();
  return load();
}

/** Runs `work` again and again while a user who may read the cluster's state can see the page. */
async function repeat(work) {
  for (;;) {
    const isActive = state.user && !state.user.tenant && !document.hidden;
    if (isActive) await work();
    await sleep(isActive ? POLL_MS : 100);
  }
}

if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
addEventListener("hashchange", navigate);
addEventListener("changed", () => load());
navigate();
repeat(poll);
// The status poll reports connection errors.
repeat(() => followEvents((event) => {
  state.events = [event, ...state.events].slice(0, 100);
}).catch(() => {}));

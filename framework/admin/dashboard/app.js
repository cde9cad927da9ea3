// Sign-in, navigation and rendering.

const PAGES = new Map(Object.entries({
  overview: overviewPage, top: topPage, machines: machinesPage, shards: shardsPage, entities: entitiesPage,
  workflows: workflowsPage, events: eventsPage, problems: problemsPage, projections: projectionsPage,
  sources: sourcesPage, tenants: tenantsPage, backups: backupsPage, encryption: encryptionPage, audit: auditPage,
}));
/** The pages of a user who is limited to a tenant. */
const TENANT_PAGES = new Map(Object.entries({ entities: entitiesPage, workflows: workflowsPage, tenants: tenantsPage }));
const HEALTH_TONES = { healthy: "good", degraded: "warn", unavailable: "bad" };

const brand = () => h("div.brand", null,
  h("svg", { viewBox: "0 0 24 24" }, [[12, 6], [6, 17], [18, 17]].map(([cx, cy]) => h("circle", { cx, cy, r: 5 }))),
  "Duractor");

function useToken(token) {
  if (token !== sessionStorage.getItem("token")) sessionStorage.removeItem("feed");
  sessionStorage.setItem("token", token);
  signIn();
}

async function signIn() {
  // The next render drops the previous user's data.
  Object.assign(session, { user: null, error: null });
  render();
  try {
    session.user = await get("/whoami");
  } catch (error) {
    session.error = error.status === 401 && !sessionStorage.getItem("token") ? "" : error.message;
  }
  render();
}

function signInForm() {
  const onsubmit = (event) => {
    event.preventDefault();
    useToken(event.target.elements.token.value.trim());
  };
  return h("form.card.sign-in", { onsubmit }, brand(),
    h("label", null, "Admin token", h("input", { name: "token", type: "password", required: true, autofocus: true })),
    session.error && notice("bad", session.error),
    h("button.primary", null, session.error === null ? "Signing in…" : "Sign in"));
}

function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const root = document.documentElement.dataset;
  root.theme = localStorage.theme = (root.theme ?? system) === "dark" ? "light" : "dark";
}

function signOut() {
  for (const name of ["token", "feed"]) sessionStorage.removeItem(name);
  location.reload();
}

function clusterSummary({ value, current, error, isSlow }) {
  const health = current ? pill(HEALTH_TONES[current.status.health], current.status.health)
    : error ? pill("bad", error.status === 0 ? "no connection" : "health unknown") : isSlow && pill("warn", "no answer");
  const status = value?.status;
  return [
    status && muted(status.cluster_id ? `${status.cluster} · via node ${status.node}` : "standalone"),
    current?.status.site && siteRole(status.site), health,
  ];
}

function shell() {
  const { user } = session;
  const pages = user.tenant ? TENANT_PAGES : PAGES;
  const page = pages.get(pageName()) ?? [...pages.values()][0];
  const problems = user.tenant ? 0 : cluster().current?.status.problems.length;
  const links = [...pages].map(([name, it]) => h("a", { href: `#${name}`, "aria-current": it === page && "page" },
    h("svg", { viewBox: "0 0 24 24" }, h("path", { d: it.icon })), it.title,
    it === problemsPage && problems > 0 && h("span.end", null, pill("warn", problems))));
  const footer = h("footer", null, h("span", null, user.name, muted(` · ${user.role}${user.tenant ? ` of ${user.tenant}` : ""}`)),
    h("div.row", null, h("button", { onclick: toggleTheme }, "Theme"), h("button", { onclick: signOut }, "Sign out")));
  return h("div.shell", null, h("aside", null, h("nav", null, brand(), h("div.links", null, links), footer)),
    h("main", null,
      h("header.row", null, h("h1", null, page.title), h("span.end"),
        !user.tenant && clusterSummary(cluster()), h("button", { onclick: refresh }, "Refresh")),
      h("div.notices", null, unattendedNotices()),
      h("div.stack", null, page.render(urlParameters()))));
}

function render() {
  patch(document.getElementById("app"), h("div", { id: "app" }, session.user ? shell() : signInForm()));
  dropUnusedData();
}

function refresh() {
  for (const data of allData.values()) data.update({ isRefresh: true });
  render();
}

/** Gives all fields the URL's values. A render alone keeps what the user has typed. */
function resetForms() {
  for (const form of document.querySelectorAll("#app form")) form.reset();
}

function navigate() {
  // A token in the address leaves the address bar and the history.
  const token = /^#token=(.+)/.exec(location.hash)?.[1];
  if (token) {
    history.replaceState(null, "", location.pathname);
    return useToken(token);
  }
  if (!session.user) return signIn();
  render();
  resetForms();
}

/** Follows the cluster's events while a user who may read them can see the page. */
async function keepFollowing() {
  for (;;) {
    const isActive = session.user && !session.user.tenant && !document.hidden;
    // The feed shows that it is not connected.
    if (isActive) await followEvents().catch(() => {});
    await new Promise((resolve) => setTimeout(resolve, isActive ? POLL_MS : 100));
  }
}

if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
addEventListener("hashchange", navigate);
addEventListener("redraw", render);
addEventListener("refresh", refresh);
// A link to the current URL causes no `hashchange`.
addEventListener("click", ({ target }) => {
  if (target.closest("a")?.href !== location.href) return;
  refresh();
  resetForms();
}, { capture: true });
navigate();
keepFollowing();

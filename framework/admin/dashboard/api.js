// Calls the admin API.

const BASE = location.pathname.replace(/\/+(dashboard)?$/, "").replace(/^\/+/, "/");
const READ_TIMEOUT_MS = 30_000;
/** A change can wait for a cluster leader for a minute. */
const CHANGE_TIMEOUT_MS = 90_000;

const session = {
  user: null,
  /** Why the user is not signed in. */
  error: null,
};

/** A request that failed. `status` is that of the response, or 0 if there was none. */
class RequestError extends Error {
  constructor(message, status = 0) {
    super(message);
    this.status = status;
  }

  /** Whether the same request may succeed later. */
  get isTransient() {
    return [0, 429].includes(this.status) || this.status >= 500;
  }
}

/** Keeps integers exact that a JavaScript number cannot hold. */
const exact = (_, value, context) =>
  !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source) ? BigInt(context.source) : value;

/** Sends a request, and returns what `consume` makes of a successful response. */
async function send(path, options, consume = async (it) => JSON.parse(await it.text(), exact)) {
  const token = sessionStorage.getItem("token");
  if (/[^\x20-\x7e]/.test(token ?? "")) {
    throw new RequestError("The token has a character that no token has, such as a curly quote. Copy it again.", 401);
  }
  const headers = { ...(token && { authorization: `Bearer ${token}` }), ...options.headers };
  let response;
  try {
    response = await fetch(`${BASE}/api/v1${path}`, { ...options, headers });
    if (response.ok) return await consume(response);
  } catch (error) {
    const what = error.name === "TimeoutError" ? "did not answer in time"
      : response ? "sent an incomplete answer" : "cannot be reached";
    throw new RequestError(`The node at ${location.host} ${what}.`);
  }
  const body = await response.json().catch(() => null);
  const message = body?.message ?? `The server responded with status ${response.status}.`;
  if (response.status === 401) Object.assign(session, { user: null, error: message });
  throw new RequestError(message, response.status);
}

/** Encodes the parameters that have a value. */
const search = (parameters) => new URLSearchParams(Object.entries(parameters).filter(([, it]) => it != null));

const get = (path, parameters = {}, ...signals) =>
  send(`${path}?${search(parameters)}`, { signal: AbortSignal.any([AbortSignal.timeout(READ_TIMEOUT_MS), ...signals]) });

const jsonText = (root) => JSON.stringify(root, (_, value) => (typeof value === "bigint" ? JSON.rawJSON(value) : value));

const post = (path, body) => send(path, {
  method: "POST",
  body: jsonText(body),
  signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS),
});

/** Turns the error of a request for something that does not exist into null. */
function nullIfAbsent(error) {
  if (error.status !== 404) throw error;
  return null;
}

/** Returns the path of an entity's routes. The key is a parameter, since `..` cannot be in a path. */
const entityPath = (kind) => `/entities/${encodeURIComponent(kind)}/-`;

const postToEntity = ({ tenant, kind, key }, route, body) =>
  post(`${entityPath(kind)}/${route}?${search({ tenant, key })}`, body);

// Requests to the HTTP API.

// The page is at /ui/, maybe behind a proxy that adds a prefix.
const BASE = new URL("../v1/", document.baseURI);
const TOKEN = "raftreg-token";
const NEVER_MS = 2 ** 31 - 1; // as the age of data: the process has had no leader since its start
/** Values of X-Raftreg-Error after which a write may still commit; see raftreg/errors.py. */
const INDEFINITE = ["unknown_outcome", "connection_lost", "deadline_exceeded", "bad_answer", "internal"];
export const CALLER = "internal/ui/caller?stale";
export const TIMEOUT_MS = 12_000;
export const NO_ANSWER = "The registry does not respond";
/** The other datacenter that the page shows; "" for the own one. */
export const REMOTE = new URLSearchParams(location.search).get("dc")?.toLowerCase() ?? "";

/** An answer other than 2xx. Without an answer, `status` is 0. `code` is the registry's name for the error; a proxy gives none. */
export class Refusal extends Error {
  constructor(status, text, code) {
    super(text);
    this.status = status;
    this.isDefinite = status >= 500 ? Boolean(code) && !INDEFINITE.includes(code) : status > 0;
  }

  /** The registry can't answer now: no contact, no leader, or too many requests. */
  get isOutage() {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }

  get isDenial() {
    return this.status === 401 || this.status === 403;
  }
}

/** All data that outlives a view, such as drafts and caches. Other data belongs in the state of components. */
export const kept = new Map();
let life = new AbortController();

export const token = {
  get: () => sessionStorage.getItem(TOKEN) ?? "",
  /** Return a signal that is aborted when the present token goes. */
  life: () => life.signal,
  /**
   * Change the token, and forget everything of the old one: `kept` is cleared, requests and dialogs end with `life`, and
   * app.js replaces all components. No step needs the network. `notice` tells the user why the token has gone.
   */
  set(secret, notice = "") {
    if (secret) sessionStorage.setItem(TOKEN, secret);
    else sessionStorage.removeItem(TOKEN);
    kept.clear();
    life.abort();
    life = new AbortController();
    dispatchEvent(new CustomEvent("token", { detail: notice }));
  },
};

// The button "back" may restore this document after another one has changed the token.
addEventListener("pagehide", () => kept.set(TOKEN, token.get()));
addEventListener("pageshow", ({ persisted }) => persisted && kept.get(TOKEN) !== token.get() && token.set(token.get()));

/** Make a path below /v1/ of a template: each value is escaped. */
export function path(parts, ...values) {
  return String.raw({ raw: parts }, ...values.map(encodeURIComponent));
}

/** Return the URL of a request. For another datacenter, throws a Refusal unless the copy of its catalog answers. */
function urlOf(target) {
  const url = new URL(target, BASE);
  if (!REMOTE || target === CALLER) return url;
  if (!/^(catalog|health)\//.test(target)) throw new Refusal(404, `Not available for ${REMOTE}`);
  url.searchParams.set("dc", REMOTE);
  url.searchParams.set("stale", "");
  return url;
}

/**
 * Send a request and return the response.
 *
 * Options: those of `fetch`, `secret` (another token than the user's), and `accept` (statuses other than 2xx with a body
 * to show). Throws a Refusal for other statuses.
 */
export async function send(target, { accept = [], headers, secret = token.get(), ...options }) {
  const response = await fetch(urlOf(target), {
    cache: "no-store", ...options, headers: { ...headers, ...(secret && { "X-Consul-Token": secret }) },
  });
  if (response.ok || accept.includes(response.status)) return response;
  const isPage = response.headers.get("Content-Type")?.startsWith("text/html"); // of a proxy
  const text = isPage ? "" : (await response.text()).trim();
  throw new Refusal(response.status, text || `HTTP status ${response.status}`, response.headers.get("X-Raftreg-Error"));
}

/** Return the fields of a response's head that pages need. `ageMs` is null if the age of the data is not known. */
export function headOf({ headers }) {
  const ageMs = Number(headers.get("X-Consul-LastContact") ?? NEVER_MS);
  return {
    headers,
    index: Number(headers.get("X-Consul-Index") ?? 0),
    ageMs: ageMs < NEVER_MS ? ageMs : null,
    isFiltered: headers.get("X-Consul-Results-Filtered-By-ACLs") === "true" || headers.has("X-Raftreg-Unreadable"),
  };
}

/** Parse JSON. Large flags of keys become texts: a lock of Consul has some that are no exact number here. */
const parse = (text) => JSON.parse(text.replace(/"Flags": ?(\d{16,})/g, '"Flags":"$1"'));

const isWrite = (method, target) => method !== "GET" && !/[?&]dry-run\b/.test(target);

/**
 * Send a request and return the body as `data` (parsed if it is JSON), with the result of `headOf`.
 *
 * Options: `method`, `body`, `signal`, those of `send`, and `reason`, which the history of changes shows. The
 * first write that has a history asks the user for a name. Throws a Refusal, also without an answer; its `isUnknown`
 * says that a write may have taken effect.
 */
export async function ask(target, { method = "GET", signal, reason, ...options } = {}) {
  const signals = [token.life(), ...(signal ? [signal] : [])];
  const headers = isWrite(method, target) ? await (await import("./author.js")).signature(target, reason) : {};
  signals.push(AbortSignal.timeout(TIMEOUT_MS));
  try {
    const response = await send(target, { ...options, method, headers, signal: AbortSignal.any(signals) });
    const isJson = response.headers.get("Content-Type")?.startsWith("application/json");
    const text = await response.text();
    return { data: isJson ? parse(text) : text, ...headOf(response) };
  } catch (error) {
    if (!(error instanceof Refusal) && signal?.aborted) throw error;
    const refusal = error instanceof Refusal ? error : new Refusal(0, NO_ANSWER);
    throw Object.assign(refusal, { isUnknown: isWrite(method, target) && !refusal.isDefinite });
  }
}

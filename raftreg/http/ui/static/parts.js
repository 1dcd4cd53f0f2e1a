// Components and hooks that several views use.

import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { CALLER, REMOTE, Refusal, ask, path, token } from "./api.js";
import { ago, moment, time, whole } from "./figures.js";
import { follow } from "./live.js";

const ANNOUNCE_MS = 10_000;
const LOADING_MS = 200;
const TYPING_MS = 150;
const EXPIRY_CHECK_MS = 1_000; // one long timer would stop while the computer sleeps
const HALF_DAY_MS = 43_200_000;
const ROWS_STEP = 10;
const ROW_PX = 58; // until it is measured
const SIDECAR_CHECK = "Sidecar at work"; // a name that would deny the failure of its check
const CLOSED = "raftreg-question-closed";
const NOTHING_YET = { answers: null, at: 0, outage: null };
const numbers = new Intl.NumberFormat("en");

/** Return a number with its unit: "1 node", "1,200 nodes". */
export function count(number, unit, units = `${unit}s`) {
  return `${numbers.format(number)} ${number === 1 ? unit : units}`;
}

/**
 * Follow reads while the view is shown; see `follow`. Changed reads keep the old answers until the new ones
 * are there. `isFiltered`: the user may not see all rows. `refresh()` reads at once, for the time after a write.
 */
export function useLive(...reads) {
  const [state, setState] = useState(NOTHING_YET);
  const [turn, setTurn] = useState(0);
  const isLimited = useLimited(Boolean(state.outage));
  const publish = (changes) => setState((old) => ({ ...old, ...changes }));
  useLayoutEffect(() => follow(reads, publish), [JSON.stringify(reads), turn]);
  const answers = isLimited === null ? null : state.answers; // an empty list says nothing yet
  const isFiltered = isLimited || Boolean(answers?.some((answer) => answer.isFiltered));
  return { ...state, answers, isFiltered, refresh: () => setTurn((old) => old + 1) };
}

/** Tell whether access control limits a user who has not signed in, and who is not told of all hidden rows. null: not known yet. */
function useLimited(isOutage) {
  const [isLimited, setLimited] = useState(token.get() ? false : null);
  useLayoutEffect(() => {
    if (!token.get()) ask(CALLER).then(({ data }) => setLimited(data.AccessControl === "enforce"), () => setLimited(Boolean));
  }, [isOutage]);
  return isLimited;
}

/** Follow who the user is to the registry; undefined while that is not known. Signs out when the token is deleted or expires. */
export function useCaller() {
  const caller = useLive({ path: CALLER, isPolled: true }).answers?.[0].data;
  useLayoutEffect(() => {
    if (token.get() && caller?.IsTokenKnown === false) token.set("", "Signed out: the token has expired, or was deleted.");
    if (caller?.Token?.ExpiresInSeconds === undefined) return undefined;
    const end = Date.now() + caller.Token.ExpiresInSeconds * 1_000;
    const timer = setInterval(() => Date.now() >= end && token.set("", "Signed out: the token has expired."), EXPIRY_CHECK_MS);
    return () => clearInterval(timer);
  }, [caller]);
  return caller;
}

/** Who is signed in, with the way out or in. Nothing without access control. */
export function Account({ caller }) {
  const [isAsking, setAsking] = useState(false);
  if (token.get()) {
    const name = caller?.Token && (caller.Token.Name || caller.Token.AccessorID);
    return html`<div class="account"><span>Signed in${name && html` as <strong>${name}</strong>`}</span>
      <button onClick=${() => token.set("")}>Sign out</button></div>`;
  }
  return caller && caller.AccessControl !== "off" && html`<div class="account"><span>Not signed in</span>
    ${isAsking ? html`<${TokenForm} isFocused />` : html`<button onClick=${() => setAsking(true)}>Sign in…</button>`}</div>`;
}

/**
 * Frame of a view: heading, age of the data, and what stands in the way of showing them.
 *
 * `live` is the result of `useLive`, `what` names its data ("services"). `children` is a function of the
 * answers. It is called if the first read was answered. `live.still` replaces the word "Live" for data that is not followed.
 */
export function Page({ title, what, live, children }) {
  const [first] = live.answers ?? [];
  const shown = first && !(first instanceof Refusal);
  useEffect(() => {
    if (shown) performance.mark("shown"); // `make bench` reads the time
  }, [shown]);
  // A verdict on stale data is no present fact, unless the verdict is about the outage.
  const isOld = shown && live.outage && title?.type === Verdict && !title.props.isOfOutage;
  const heading = isOld ? html`<${Verdict} ...${title.props} status="unknown" text="Last known: ${title.props.text}" />` : title;
  return html`
    <div class="top">${heading || html`<h1 tabindex="-1">${what}</h1>`}<${Age} live=${live} /></div>
    <${Outage} live=${live} what=${what} />
    ${!live.answers && !live.outage && html`<${Loading} what=${what} />`}
    ${first instanceof Refusal && html`<${Refused} refusal=${first} />`}
    ${shown && live.isFiltered && html`<${Hidden} />`}
    ${shown && children(live.answers)}
  `;
}

function Age({ live }) {
  if (!live.answers) return null;
  if (live.still) return html`<span class="age still">${live.still}</span>`;
  return live.outage
    ? html`<span class="age old">Stale data${REMOTE && ` from ${REMOTE}`}</span>`
    : html`<span class="age" title="Updates automatically">Live${REMOTE && ` from ${REMOTE}`}</span>`;
}

function Outage({ live, what }) {
  if (!live.outage) return null;
  const since = live.at > 0 && html` since <time datetime=${new Date(live.at).toISOString()}>${(Date.now() - live.at < HALF_DAY_MS ? time : moment)(live.at)}</time>`;
  const lead = !live.answers
    ? `${what} can't be read.`
    : html`${!live.outage.status ? "No contact with the registry" : REMOTE ? `No data from ${REMOTE}` : "The registry can't confirm its data"}${since}${REMOTE && since && `, ${whole(Date.now() - live.at)} ago`}.`;
  return html`<div class="note bad" role="alert">
    <strong>${lead}</strong> ${live.answers && (since ? "Showing the data from that time." : "Showing data of unknown age.")} ${live.outage.message}. The page retries automatically.
  </div>`;
}

function Loading({ what }) {
  const [isSlow, setSlow] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setSlow(true), LOADING_MS);
    return () => clearTimeout(timer);
  }, []);
  return isSlow && html`<p class="quiet" role="status">Loading ${what.toLowerCase()}…</p>`;
}

/** The end of each sentence about data that access control hides. */
export const visible = () => `visible ${token.get() ? "with this token" : "without a token"}`;

/** The verdict of a view whose rows may all be hidden. `unit` names one row: "service". */
export const noneVisible = (unit) => ({ status: "unknown", text: `No ${unit} is ${visible()}` });

/**
 * What stands in place of an empty list. The children claim that no row exists, so they are shown only if the page knows
 * that: `live` hides no rows, and `answer`, if the rows are of a read other than the first, is no Refusal.
 */
export function Empty({ unit, live, answer, children }) {
  const text = answer?.isDenial || (live.isFiltered && !answer?.message) ? `${noneVisible(unit).text}.` : answer?.message && `No ${unit} can be read: ${answer.message}`;
  return html`<p class="empty">${text || children}</p>`;
}

export function Refused({ refusal }) {
  if (!refusal.isDenial) return html`<div class="note bad" role="alert">${refusal.message}</div>`;
  return html`<div class="note" role="alert"><strong>This view is not ${visible()}.</strong><p>${refusal.message}</p><${SignIn} /></div>`;
}

/** Ask for a token. Once the user has closed the question, it stays closed in this tab. */
function Hidden() {
  const keep = (event) => sessionStorage.setItem(CLOSED, event.target.open ? "" : "yes");
  return html`<details class="note" open=${!token.get() && !sessionStorage.getItem(CLOSED)} onToggle=${keep}>
    <summary>Parts of this view may not be ${visible()}.</summary>
    <${SignIn} />
  </details>`;
}

/** Say where a token comes from, and ask for it. */
const SignIn = () => html`
  <p>To sign in from a laptop, run <code>sudo raftreg invite --user NAME --auditor</code> (or other rights) on a server, and <code>raftreg join</code> with that invitation on the laptop. Then <code>raftreg token</code> prints your token.</p>
  <p>On a server from <code>raftreg init</code>, <code>sudo raftreg token</code> prints a token that may do everything.</p>
  <${TokenForm} />`;

/** Ask for the secret of a token, and sign in if the registry knows it. This tab keeps it until it is closed. */
function TokenForm({ isFocused }) {
  const field = useRef();
  const [fault, setFault] = useState("");
  useLayoutEffect(() => void (isFocused && field.current.focus()), []);
  const use = async (event) => {
    event.preventDefault();
    const secret = field.current.value.trim();
    try {
      if (!/^[ -~]+$/.test(secret)) setFault("This is not a valid token: it has other characters than ASCII, such as curly quotes.");
      else if ((await ask(CALLER, { secret })).data.IsTokenKnown) token.set(secret);
      else setFault("This is not a valid token: the registry does not know it, or it has expired.");
    } catch (error) {
      setFault(`The token can't be verified: ${error.message}`);
    }
  };
  return html`<form class="row" onSubmit=${use} onInput=${() => setFault("")}>
    <label>Token <input ref=${field} type="password" autocomplete="off" required /></label>
    <button>Sign in</button>${fault && html`<span class="bad" role="alert">${fault}</span>`}
  </form>`;
}

const SHAPES = {
  passing: html`<path d="M4.5 8.4 7 10.8l4.6-5.2" />`,
  warning: html`<path d="M8 4.2v4.6M8 11.4v.2" />`,
  critical: html`<path d="m5.4 5.4 5.2 5.2m0-5.2-5.2 5.2" />`,
  unknown: html`<path d="M4.8 8h6.4" />`,
  maintenance: html`<path d="M6.2 5.2v5.6m3.6-5.6v5.6" />`,
  running: html`<path d="m6.4 4.9 4.7 3.1-4.7 3.1z" />`,
};

/** A status with a shape and a word, so that it does not depend on colour. */
export function State({ status, word = status }) {
  return html`<span class="state ${status}"><${Mark} status=${status} />${word}</span>`;
}

export function Mark({ status }) {
  return html`<svg class="mark ${status}" viewBox="0 0 16 16" aria-hidden="true"><circle cx="8" cy="8" r="8" />${SHAPES[status]}</svg>`;
}

/** Heading that answers the question of a view, with a status. */
export function Verdict({ status, text, about }) {
  useEffect(() => {
    document.title = `${text} · raftreg`;
  }, [text]);
  return html`<div class="verdict">
    <${Mark} status=${status} />
    <div><h1 tabindex="-1">${text}</h1>${about && html`<p class="quiet">${about}</p>`}</div>
    <${Announcement} text=${[text, about].filter(Boolean).join(", ")} />
  </div>`;
}

/** Return the text of a view's search and the function that changes it. The address of the page has the text. */
export function useSearchText() {
  const [way, query] = (location.hash || "#/services").split("?");
  const params = new URLSearchParams(query);
  const [text, setText] = useState(params.get("filter") ?? "");
  return [text, (value) => {
    if (value) params.set("filter", value);
    else params.delete("filter");
    history.replaceState(null, "", params.size ? `${way}?${params}` : way);
    setText(value);
  }];
}

/** Field for a search. `change` gets the text when the user pauses. The key "/" leads here. */
export function Search({ text, change, what, hint, title }) {
  const [typed, setTyped] = useState(text);
  // A layout effect ends with the view, so `change` can't replace the address of the next view.
  useLayoutEffect(() => {
    const timer = setTimeout(() => typed !== text && change(typed), TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return html`<label class="search">
    <span class="unseen">Search ${what}</span>
    <input type="search" id="search" value=${typed} placeholder=${hint} title=${title} aria-keyshortcuts="/"
      autocapitalize="off" onInput=${(event) => setTyped(event.target.value)} />
    <kbd aria-hidden="true">/</kbd>
  </label>`;
}

/** Rows of a long list: the first ones, and a button for more. */
export function Some({ rows, children, step = 100 }) {
  const [size, setSize] = useState(step);
  return html`${children(rows.slice(0, size))}
    ${rows.length > size && html`<p><button onClick=${() => setSize(size + step)}>Show ${Math.min(step, rows.length - size)} more of ${rows.length}</button></p>`}`;
}

/**
 * Body of a table with many rows of the same height. Only rows near the visible part of the page exist.
 *
 * `children` makes a row of an object and its `aria-rowindex`. The table needs the class "long".
 */
export function LongBody({ rows, children }) {
  const body = useRef();
  const [{ from, to, height }, setPart] = useState({ from: 0, to: 2 * ROWS_STEP, height: ROW_PX });
  // A layout effect ends with the view. Other effects end after the next paint, when `body` is already null.
  useLayoutEffect(() => {
    const look = () => {
      const drawn = [...body.current.querySelectorAll("tr:not(.gap)")].map((row) => row.getBoundingClientRect());
      const one = (drawn.at(-1).bottom - drawn[0].top) / drawn.length;
      const { top } = body.current.getBoundingClientRect();
      const step = (y) => ROWS_STEP * Math.floor((y - top) / one / ROWS_STEP);
      const part = { from: Math.max(0, step(0) - ROWS_STEP), to: Math.max(ROWS_STEP, step(innerHeight) + 2 * ROWS_STEP), height: one };
      setPart((old) => (Object.keys(part).every((name) => part[name] === old[name]) ? old : part));
    };
    const observer = new ResizeObserver(look); // also when something above the table changes
    observer.observe(document.body);
    addEventListener("scroll", look, { passive: true });
    return () => {
      observer.disconnect();
      removeEventListener("scroll", look);
    };
  }, []);
  const start = Math.min(from, Math.max(0, rows.length - ROWS_STEP));
  const gap = (count) => count > 0 && html`<tr class="gap" aria-hidden="true"><td style=${{ height: `${count * height}px` }}></td></tr>`;
  return html`<tbody ref=${body}>
    ${gap(start)}${rows.slice(start, to).map((row, at) => children(row, start + at + 2))}${gap(rows.length - to)}
  </tbody>`;
}

/**
 * Checks of an instance or node: failing ones with their output and notes; the others can be opened. `sidecar` is the id
 * of the instance's sidecar.
 */
export function CheckList({ checks, sidecar }) {
  const failing = checks.filter((check) => check.Status !== "passing");
  const passing = checks.filter((check) => check.Status === "passing");
  const one = (check) => html`<${Check} key=${check.CheckID} check=${check} isOfSidecar=${sidecar && check.ServiceID === sidecar} />`;
  return html`
    ${failing.map(one)}
    ${passing.length > 0 && html`<details><summary>${count(passing.length, "check passes", "checks pass")}</summary>${passing.map(one)}</details>`}
    ${!checks.length && html`<span class="quiet">No checks</span>`}`;
}

function Check({ check, isOfSidecar }) {
  const name = check.CheckID === HOST_CHECK ? "Agent of the host" : check.Name === SIDECAR_CHECK ? "Heartbeat" : check.Name || check.CheckID;
  const contact = lastContact([check]);
  return html`<div class="check"><${Mark} status=${stateOf([check])} />
    <div><span class="unseen">${stateOf([check])}: </span>${isOfSidecar && html`<strong>Sidecar: </strong>`}${name}
      ${check.Notes && html`<p class="quiet">${check.Notes}</p>`}
      ${contact ? html`<p class="quiet">No response, ${contact}</p>` : check.Output && html`<pre>${check.Output.trim()}</pre>`}</div>
  </div>`;
}

/** Id of the check that passes while the agent of a host is alive. */
export const HOST_CHECK = "serfHealth";

/** Return when a dead host was last heard, from its checks: "last contact 3 min ago". Nothing if that is not known. */
export function lastContact(checks) {
  const [, at] = /last contact (\S+)$/.exec(checks.find((check) => check.CheckID === HOST_CHECK)?.Output ?? "") ?? [];
  return Date.parse(at) > 0 && html`last contact <time datetime=${at} title=${moment(at)}>${ago(at)}</time>`;
}

/** Return metadata as texts "key=value", without empty values. */
export const pairs = (meta) => Object.entries(meta ?? {}).filter(([, value]) => value).map(([key, value]) => `${key}=${value}`);

const ORDER = ["critical", "warning", "maintenance", "passing"];

/** Return the worst status of checks. Without checks, all is well. */
export const worst = (checks) => ORDER.find((status) => checks.some((check) => check.Status === status)) ?? "passing";

export const isMaintenance = ({ CheckID }) => CheckID === "_node_maintenance" || CheckID.startsWith("_service_maintenance:");

/** Return the status that the page shows for checks. The API has maintenance as a critical check. */
export const stateOf = (checks) => (checks.some(isMaintenance) ? "maintenance" : worst(checks));

/** Return the address of a key's editor. Without the parameter, a name that ends with a slash is a folder. */
export const keyAddress = (name) => path`#/keys/${name}` + (name.endsWith("/") ? "?key" : "");

/** Compare two objects with a `status`: the worst first. */
export const worstFirst = (a, b) => ORDER.indexOf(a.status) - ORDER.indexOf(b.status);

/** Return a name as a word of a shell command. */
export const shellWord = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** Return name and filter of a subset for the instances of a version. Names of subsets are parts of DNS names. */
export const subsetOf = (version) => ({
  name: version.toLowerCase().replace(/[^a-z0-9]+/g, "-").replace(/^-|-$/g, "").slice(0, 63),
  filter: `Service.Meta.version == ${JSON.stringify(version)}`,
});

/** Return host:port, with brackets around an IPv6 address. */
export const address = (host, port) => `${host.includes(":") ? `[${host}]` : host}:${port}`;

/** Tags, versions or metadata. With `chars`, only the first ones that have about so many characters together. */
export function Labels({ values: given, chars = Infinity }) {
  const values = [...new Set(given)];
  let used = 0;
  const shown = values.filter((value, at) => (used += value.length + 2) <= chars || !at);
  const rest = values.slice(shown.length);
  return html`<span class="labels">
    ${shown.map((value) => html`<span class="label" key=${value}>${value}</span>`)}
    ${rest.length > 0 && html`<span class="quiet" title=${rest.slice(0, 40).join(", ")}>+${rest.length}</span>`}
  </span>`;
}

/** Tell screen readers a text when it changes, at most every ten seconds. */
export function Announcement({ text }) {
  const [told, setTold] = useState("");
  const last = useRef(0);
  useEffect(() => {
    const timer = setTimeout(() => {
      last.current = Date.now();
      setTold(text);
    }, Math.max(0, last.current + ANNOUNCE_MS - Date.now()));
    return () => clearTimeout(timer);
  }, [text]);
  return html`<p class="unseen" role="status">${told}</p>`;
}

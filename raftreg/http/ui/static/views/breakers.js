// Open breakers, full bulkheads and ejected instances of all proxies: whose calls fail, and where.

import { html } from "../vendor/preact.js";
import { path } from "../api.js";
import { NAMES_SHOWN, isCut, listed, named, origins } from "../cutoff.js";
import { whole } from "../figures.js";
import { Empty, Mark, Page, Search, Some, Verdict, count, useLive, useSearchText } from "../parts.js";

const DAY_MS = 86_400_000;
const OLD_VERSIONS = "others"; // the subset of the instances that a split or rollout does not name
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const date = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

const PROBLEMS = {
  open: { status: "critical", word: "Breaker open", heading: (names) => `Breakers for ${names} are open` },
  "half-open": { status: "warning", word: "Breaker half-open", heading: (names) => `Breakers for ${names} are half-open` },
  full: { status: "warning", word: "Bulkhead full", heading: (names) => `Bulkheads for ${names} are full` },
  ejected: { status: "warning", word: "Instances ejected", heading: (names) => `Instances of ${names} are ejected` },
};

export function Breakers() {
  const live = useLive("mesh/breakers");
  const { Edges = [], Rows = [] } = live.answers?.[0].data ?? {};
  const problems = grouped(Rows, Edges);
  return html`<${Page} what="Breakers" live=${live} title=${Edges.length > 0 && html`<${Verdict} ...${verdictOf(Edges, problems, live.isFiltered)} />`}>
    ${() => (Edges.length
      ? html`
        ${problems.length > 0 && html`<section><h2>Needs attention</h2>
          <${Some} rows=${problems}>${(shown) => html`<${Problems} rows=${shown} total=${problems.length} />`}<//>
        </section>`}
        <${All} edges=${Edges} rows=${Rows} />`
      : html`<${Empty} unit="breaker" live=${live}>No proxy reports breakers. Start one: <code>raftreg proxy --service …</code><//>`)}
  <//>`;
}

/** Return the worst problem that a proxy has with a target; undefined if all is well. */
function problemOf(row) {
  if (isCut(row)) return row.State;
  if (row.Waiting || row.InFlight >= row.Limit) return "full";
  return row.Ejected ? "ejected" : undefined;
}

const id = ({ Source, Destination, Target }) => JSON.stringify([Source, Destination, Target]);
const sumOf = ({ Open, HalfOpen, Closed }) => Open + HalfOpen + Closed;

/**
 * Group the proxies with the same problem. Open and half-open are one.
 *
 * `total`: number of all proxies. `causes`: services from which the called one is cut off itself. Groups without causes
 * come first: there the trouble begins.
 */
function grouped(rows, edges) {
  const totals = new Map(edges.map((edge) => [id(edge), sumOf(edge)]));
  const cutOff = Map.groupBy(rows.filter(isCut), (row) => row.Source);
  const groups = Map.groupBy(rows.filter(problemOf), (row) => `${isCut(row) ? "breaker" : problemOf(row)} ${id(row)}`);
  return [...groups].map(([key, proxies]) => {
    const [worst] = proxies; // the registry sends the open ones first
    const causes = isCut(worst) ? [...new Set(cutOff.get(worst.Destination)?.map((row) => row.Destination))] : [];
    return { key, problem: problemOf(worst), proxies, total: totals.get(id(worst)), causes };
  }).sort((a, b) => order(a) - order(b));
}

const order = ({ proxies: [worst], causes }) => (isCut(worst) ? (causes.length ? 1 : 0) : 2);

function verdictOf(edges, problems, isFiltered) {
  const sum = (state) => edges.reduce((total, edge) => total + edge[state], 0);
  const [open, halfOpen, closed] = [sum("Open"), sum("HalfOpen"), sum("Closed")];
  const total = open + halfOpen + closed;
  if (!problems.length) {
    const all = isFiltered ? "All visible breakers are closed" : `All ${count(total, "breaker")} are closed`;
    return { status: "passing", text: total > 1 ? all : total ? "The breaker is closed" : "No bulkhead is full" };
  }
  const problem = Object.keys(PROBLEMS).find((name) => problems.some((group) => group.problem === name));
  const rows = problems.flatMap((group) => group.proxies);
  const cut = origins(rows);
  const services = cut.length ? cut : [...new Set(rows.filter((row) => problemOf(row) === problem).map((row) => row.Destination))];
  const parts = [open && `${open} open`, halfOpen && `${halfOpen} half-open`, `${closed} closed`].filter(Boolean);
  const { status, heading } = PROBLEMS[problem];
  return { status, text: heading(named(services)), about: `${count(total, "breaker")}: ${parts.join(", ")}` };
}

function Problems({ rows, total }) {
  return html`<table class="breakers" aria-rowcount=${total + 1}>
    <caption class="unseen">Breakers, bulkheads and instances that need attention</caption>
    <thead><tr><th>Calls</th><th>Problem</th><th>Reported by</th></tr></thead>
    <tbody>${rows.map(({ key, problem, proxies, total: all, causes }) => html`<tr key=${key}>
      <th scope="row"><${Ends} row=${proxies[0]} /></th>
      <td><span class="state ${PROBLEMS[problem].status}"><${Mark} status=${PROBLEMS[problem].status} />${PROBLEMS[problem].word}</span>
        ${causes.length > 0 && html`<div>${proxies[0].Destination} itself has an open breaker for ${listed(causes)}</div>`}
        ${details(problem, proxies).map((text) => html`<div class="quiet" key=${text}>${text}</div>`)}</td>
      <td>${all > 1 && html`<div>${proxies.length} of ${all} sidecars</div>`}<${Callers} proxies=${proxies} /></td>
    </tr>`)}</tbody>
  </table>`;
}

/** Caller and called service. A split or failover may have chosen another target than the service itself. */
function Ends({ row }) {
  if (row.Source === "*") return "others";
  const target = row.Target.replace(/\.default\.default\.[^.]*$/, "");
  const subset = target.endsWith(`.${row.Destination}`) && target.slice(0, -row.Destination.length - 1);
  return html`<${Name} name=${row.Source} /> <span aria-hidden="true">→</span><span class="unseen"> to </span> <${Name} name=${row.Destination} />
    ${target !== row.Destination && html`<div class="quiet">${subset === OLD_VERSIONS ? "other versions" : subset ? `subset ${subset}` : target}</div>`}`;
}

const Name = ({ name }) => (name ? html`<a href=${path`#/services/${name}`}>${name}</a>` : "unknown");

/** Say since when, and what the numbers are; of several proxies the worst ones. */
function details(problem, proxies) {
  const texts = [];
  if (isCut(proxies[0])) texts.push(since(proxies.map((row) => Date.parse(row.Since))));
  const fullest = proxies.toSorted((a, b) => b.Waiting - a.Waiting)[0];
  if (problem === "full") {
    texts.push(`${fullest.InFlight} of ${count(fullest.Limit, "call")} in progress, ${fullest.Waiting} waiting`);
  }
  const most = proxies.toSorted((a, b) => b.Ejected - a.Ejected)[0];
  if (most.Ejected) {
    const more = most.Ejected - NAMES_SHOWN;
    const names = most.EjectedInstances.slice(0, NAMES_SHOWN).map(instanceOf).join(", ");
    texts.push(`${most.Ejected} of ${count(most.Instances, "instance")} ejected: ${names}${more > 0 ? ` and ${more} more` : ""}`);
  }
  return texts;
}

/** Return "api-1 on host-1" for the key "host-1/api-1". An instance with a sidecar has the key of its sidecar. */
const instanceOf = (key) => key.replace(/^([^/]*)\/(.*?)(-sidecar-proxy)?$/s, "$2 on $1");

/** Return "since 14:02, 3 min" for the first of several times in ms. */
function since(times) {
  const first = Math.min(...times);
  const lasted = Math.max(0, Date.now() - first);
  return `since ${lasted > DAY_MS ? date.format(first) : clock.format(first)}, ${whole(lasted)}`;
}

/** The calling instances with their hosts: some by name, the others can be opened. */
function Callers({ proxies }) {
  const [first, rest] = [proxies.slice(0, NAMES_SHOWN), proxies.slice(NAMES_SHOWN)];
  const lines = (rows) => rows.map(({ SourceInstance: instance, Node: node }) => html`
    <div>${instance && `${instance} on `}${node ? html`<a href=${path`#/nodes/${node}`}>${node}</a>` : "unknown host"}</div>`);
  return html`${lines(first)}${rest.length > 0 && html`<details><summary>${rest.length} more</summary>${lines(rest)}</details>`}`;
}

function All({ edges, rows }) {
  const [text, setText] = useSearchText();
  const fullest = new Map();
  for (const row of rows) {
    const known = fullest.get(id(row));
    if (!known || use(row) > use(known)) fullest.set(id(row), row);
  }
  const word = text.toLowerCase();
  const shown = edges.filter((edge) => `${edge.Source} ${edge.Destination} ${edge.Target}`.toLowerCase().includes(word));
  return html`<section>
    <div class="row spread"><h2>All breakers</h2><${Search} text=${text} change=${setText} what="breakers" hint="Caller or called service" /></div>
    ${shown.length
      ? html`<${Some} rows=${shown}>${(some) => html`<table class="breakers" aria-rowcount=${shown.length + 1}>
          <caption class="unseen">All breakers</caption>
          <thead><tr><th>Calls</th><th>Breakers</th><th>Fullest bulkhead</th></tr></thead>
          <tbody>${some.map((edge) => html`<tr key=${id(edge)}>
            <th scope="row"><${Ends} row=${edge} /></th>
            <td class=${edge.Open ? "critical" : edge.HalfOpen ? "warning" : ""}>${states(edge)}</td>
            <td><${Bulkhead} row=${fullest.get(id(edge))} /></td>
          </tr>`)}</tbody>
        </table>`}<//>`
      : html`<p class="empty">No breaker matches this search.</p>`}
  </section>`;
}

const use = (row) => (row.InFlight + row.Waiting) / Math.max(row.Limit, 1);

function states({ Open, HalfOpen, Closed }) {
  return [Open && `${Open} open`, HalfOpen && `${HalfOpen} half-open`, Closed && `${Closed} closed`].filter(Boolean).join(", ") || "off";
}

/** The calls in progress of a proxy, of those that are allowed, as a bar and as text. */
function Bulkhead({ row }) {
  if (!row) return null;
  const part = Math.min(use(row), 1);
  return html`<span class="instances">
    <span class="bar" aria-hidden="true">${part > 0 && html`<i class=${part >= 1 ? "warning" : ""} style=${{ flexGrow: part }} />`}${part < 1 && html`<i class="free" style=${{ flexGrow: 1 - part }} />`}</span>
    <span>${row.InFlight} of ${count(row.Limit, "call")}</span>
  </span>`;
}

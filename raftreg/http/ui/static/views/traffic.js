// Tables of calls between services, for the views of a service and of the map.

import { html } from "../vendor/preact.js";
import { path } from "../api.js";
import { severity, sum } from "../calls.js";
import { duration, percent, rate } from "../figures.js";
import { Empty, count, shellWord } from "../parts.js";

const CLASSES = ["", "warning", "critical"];

/** Colour of a share of errors, as a class. */
export const errorClass = (part) => CLASSES[severity(part)];

/** Small rows are one row under this name. */
export const isOthers = (service) => service === "*";

/** A service of the traffic as text: those without a name are calls from outside of the mesh. */
export const nameOf = (service) => (isOthers(service) ? "others" : service || "unknown");

/** A link to a service in another view; names that stand for several services are text. */
export const ServiceLink = ({ view, name }) => (name && !isOthers(name)
  ? html`<a href="${view}/${encodeURIComponent(name)}">${name}</a>` : nameOf(name));

/** Compare two rows: the worst first, then by name. In the order of their calls, rows would change places all the time. */
const byErrors = (a, b) => sum([b]).level - sum([a]).level || isOthers(a.Source) - isOthers(b.Source)
  || a.Source.localeCompare(b.Source) || a.Destination.localeCompare(b.Destination);

/**
 * Rows of /v1/mesh/traffic. `ends` are the columns with services, by field; `view` is where their links lead.
 * `breakers` are the `Edges` of /v1/mesh/breakers.
 */
export function CallTable({ edges, ends, view = "#/services", breakers = [] }) {
  const wide = Object.keys(ends).length > 1 ? "wide" : "";
  return html`<table class="numbers" aria-rowcount=${edges.length + 1}>
    <thead><tr>
      ${Object.entries(ends).map(([end, title]) => html`<th key=${end} class="left">${title}</th>`)}
      <th>Calls</th><th>Errors</th><th class=${wide}>Median</th><th class=${wide} title="99th percentile of latency">p99</th><th class="wide">Retries</th>
    </tr></thead>
    <tbody>${edges.toSorted(byErrors).map((edge) => html`<tr key="${edge.Source}\n${edge.Destination}">
      ${Object.keys(ends).map((end, at) => (at
        ? html`<td key=${end} class="left"><${ServiceLink} view=${view} name=${edge[end]} /></td>`
        : html`<th key=${end} scope="row"><${ServiceLink} view=${view} name=${edge[end]} />
            <div class="small"><${Refusals} edge=${edge} /><${Breaker} edge=${edge} breakers=${breakers} /></div></th>`))}
      <td>${rate(edge.PerSecond)}</td>
      <td class=${CLASSES[sum([edge]).level]}>${unserved(edge).map((text) => html`<div class="loss">${text}</div>`)}</td>
      <td class=${wide}>${duration(edge.P50Ms)}</td><td class=${wide}>${duration(edge.P99Ms)}</td>
      <td class="wide">${rate((edge.Retries * edge.PerSecond) / edge.Count)}</td>
    </tr>`)}</tbody>
  </table>`;
}

/** Return the shares of a row's calls that were not served: "2 %" for errors alone, else each kind with its word. */
function unserved(edge) {
  const { losses } = sum([edge]);
  return losses.every(({ word }) => word === "errors") ? [percent(edge.ErrorShare)] : losses.map(({ word, share }) => `${percent(share)} ${word}`);
}

/** The calls that the mesh itself has not let through. Denied ones lead to the intention. */
function Refusals({ edge: { Source, Destination, Denied, Limited } }) {
  return html`
    ${Denied > 0 && html`<div><a class="bad" href=${path`#/intentions?source=${Source}&destination=${Destination}`}>${count(Denied, "call")} denied</a></div>`}
    ${Limited > 0 && html`<div><span class="bad" title="By a rate limit, or for lack of a route">${count(Limited, "call")} refused</span></div>`}`;
}

/** Say how many breakers of the callers' sidecars are open; nothing if all are closed. A sidecar has one for each version. */
function Breaker({ edge, breakers }) {
  const found = breakers.filter((each) => each.Source === edge.Source && each.Destination === edge.Destination);
  const number = (state) => found.reduce((total, each) => total + each[state], 0);
  const open = number("Open");
  if (!open) return null;
  const all = open + number("HalfOpen") + number("Closed");
  return html`<div><a class="bad" href="#/breakers">${open} of ${count(all, "breaker")} open</a></div>`;
}

/** What stands in place of the calls if there are none. `name`: the service that the view is about, if any. */
export const NoCalls = ({ live, answer, name, hasSidecars }) => html`<${Empty} unit="call" live=${live} answer=${answer}>${hasSidecars
  ? "No calls in the last 20 seconds."
  : html`${name ? `${name} has no` : "No service has a"} sidecar, and no client reports calls. Start one: <code>raftreg proxy --service ${shellWord(name ?? "web")}</code>`}<//>`;

/** A kind of calls that were not served, as `sum` returns it: "10 % denied". */
export const Loss = ({ word, share }) => html`<span class=${errorClass(share)}>${percent(share > 0.1 && share < 0.99 ? Math.round(share * 100) / 100 : share)} ${word}</span>`;

/** Rows of the traffic in a few words: "12/s, 0.1 % errors", or "12/s, 100 % denied". */
export function Rate({ rows }) {
  const { PerSecond, losses } = sum(rows);
  if (!PerSecond) return "no calls";
  return html`${rate(PerSecond)}${(losses.length ? losses : [{ word: "errors", share: 0 }]).map((loss) => html`, <${Loss} ...${loss} />`)}`;
}

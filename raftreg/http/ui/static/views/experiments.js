// Chaos experiments: faults that hit one instance for a short time, and what the callers notice.

import { html, useRef } from "../vendor/preact.js";
import { useWrites } from "../actions.js";
import { ask, path, token } from "../api.js";
import { Charts } from "../chart.js";
import { duration, moment, percent, span } from "../figures.js";
import { Empty, Page, Some, State, Verdict, count, noneVisible, useLive } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const POINT_MS = 5_000; // calls are summed for this time
const SEEN_MAX = 500;
const OPEN = ["checking", "running"]; // the fault can be stopped
const isOpen = (experiment) => OPEN.includes(experiment.State);

export function Experiments() {
  const live = useLive("mesh/chaos", "mesh/chaos/cluster", "mesh/traffic");
  const [answer, agreement] = live.answers ?? [];
  const experiments = answer?.data ?? [];
  const open = experiments.filter(isOpen);
  const ended = experiments.filter((experiment) => !isOpen(experiment));
  return html`<${Page} what="Experiments" live=${live} title=${answer?.data && html`<${Verdict} ...${summary(open, agreement.data, live.isFiltered)} />`}>
    ${() => html`
      ${open.map((experiment) => html`<section key=${experiment.ID}>
        <h2><a href="#/experiments/${experiment.ID}">${described(experiment)}</a></h2>
        <${Report} experiment=${experiment} live=${live} />
      </section>`)}
      ${ended.length > 0 && html`<section><h2>Ended</h2><${Some} rows=${ended} step=${50}>${(rows) => html`<${Table} rows=${rows} total=${ended.length} />`}<//></section>`}
      ${!experiments.length && html`<${Empty} unit="experiment" live=${live}>A chaos experiment injects a short fault into one instance of a service, and measures the effect on its callers.<//>`}
      <p class="hint">Start one: <code>raftreg chaos start SERVICE maintenance --for 60s</code></p>`}
  <//>`;
}

function summary(open, agreement, isFiltered) {
  const about = agreement && allowed(agreement);
  if (!open.length) return { status: "unknown", text: "No experiment is running", about, ...(isFiltered && noneVisible("running experiment")) };
  return { status: "running", text: `${count(open.length, "experiment")} running`, about };
}

/** Say whether and when the cluster's operators agree to experiments. */
function allowed({ Enabled, Until, Hours, TimeZone }) {
  if (!Enabled || (Until && Date.parse(Until) < Date.now())) return "This cluster does not allow experiments. To allow them: raftreg chaos on";
  const when = [Hours && `${Hours} ${TimeZone}`, Until && `until ${moment(Until)}`].filter(Boolean).join(", ");
  return `This cluster allows experiments${when && `: ${when}`}`;
}

const FAULTS = {
  kill: () => "killed",
  pause: () => "paused",
  delay: (value) => `calls delayed by ${value}`,
  errors: (value) => `calls fail with ${value}`,
  reset: (value) => `connections to ${value} reset`,
  exhaust: (value) => `calls to ${value} refused`,
  maintenance: () => "taken out of discovery",
};

const fault = ({ Fault, Value, Percent, For }) => `${FAULTS[Fault](Value)}${Percent < 100 ? ` (${Percent} % of them)` : ""} for ${span(For)}`;
const described = (row) => `${row.Service}: ${row.Instance} on ${row.Node}, ${fault(row)}`;

/** Tell how an experiment stands or ended. "passed": the fault hit calls, and the callers' objective was met all the time. */
function result({ State: state, Reason, Verdict: verdict }) {
  if (state === "checking") return { status: "running", word: "measuring calls before the fault" };
  if (state === "running") return { status: "running", word: "running" };
  if (verdict === "no-effect") return { status: "warning", word: Reason || "hit no call" };
  if (!Reason) return verdict === "passed" ? { status: "passing", word: "passed" } : { status: "unknown", word: "ended" };
  return { status: Reason === "objective missed" ? "critical" : "unknown", word: state === "refused" ? `refused: ${Reason}` : Reason };
}

function Table({ rows, total }) {
  return html`<table class="experiments" aria-rowcount=${total + 1}>
    <thead><tr><th>Service</th><th>Result</th><th class="wide">Fault</th><th class="wide">Started</th><th class="wide">Author</th></tr></thead>
    <tbody>${rows.map((row) => html`<tr key=${row.ID}>
      <th scope="row"><a href="#/experiments/${row.ID}">${row.Service}<span class="unseen">, experiment ${row.ID}</span></a></th>
      <td><${State} ...${result(row)} /></td>
      <td class="wide">${row.Instance}: ${fault(row)}</td>
      <td class="wide">${moment(row.Began) || "never"}</td>
      <td class="wide">${row.Author || "unknown"}</td>
    </tr>`)}</tbody>
  </table>`;
}

export function Experiment({ name }) {
  const live = useLive({ path: path`mesh/chaos/${name}`, accept: [404] }, "mesh/traffic");
  const found = live.answers?.[0].data;
  const experiment = found?.ID && found;
  const title = experiment ? headline(experiment) : { status: "unknown", text: `Experiment ${name}` };
  return html`
    <p class="path"><a href="#/experiments">Experiments</a></p>
    <${Page} what="Experiment" live=${live} title=${html`<${Verdict} ...${title} />`}>
      ${() => experiment
        ? html`<section><${Report} experiment=${experiment} live=${live} /></section>`
        : html`<${Empty} unit="such experiment" live=${live}>Experiment not found. The registry keeps the last 500.<//>`}
    <//>`;
}

function headline(experiment) {
  const { status, word } = result(experiment);
  const about = [word, experiment.Hit > 0 && `the fault hit ${count(experiment.Hit, "call")}`, experiment.Author && `started by ${experiment.Author}`, moment(experiment.Began)];
  return { status, text: described(experiment), about: about.filter(Boolean).join(" · ") };
}

/** What the callers of the service notice, and the button that ends the fault. */
function Report({ experiment, live }) {
  const seen = useSeen(experiment.Service, live);
  return html`
    ${isOpen(experiment) && html`<${Stop} id=${experiment.ID} />`}
    ${experiment.Verdict === "no-effect" && html`<p class="note">The fault hit no call, so this experiment shows nothing. Repeat it on an instance that gets calls, for longer, or with a larger share of the calls.</p>`}
    <${Course} experiment=${experiment} seen=${seen} />
    <${Callers} callers=${Object.entries(experiment.Callers)} />`;
}

/** Any valid token may stop an experiment. */
function Stop({ id }) {
  const [run, outcome] = useWrites();
  const missing = useLack("operator");
  const lack = token.get() ? "" : missing;
  const stop = () => run(() => ask(path`mesh/chaos/${id}/stop`, { method: "PUT" }), { verb: "stopped", done: "Stopped: the fault ends within two seconds." });
  return html`<div class="row">
    <button class="danger" disabled=${lack} title=${lack} onClick=${stop}>Stop</button><${Lack} text=${lack && "needs a token"} />
  </div>${outcome}`;
}

const CHARTS = [
  { title: "Failed calls", format: percent, least: 0.01, of: (point) => (point.Calls ? point.Errors / point.Calls : null) },
  { title: "p99", format: duration, least: 1, of: (point) => (point.Calls ? point.P99Ms : null) },
];
const LINES = [{ name: "all callers", style: "new", of: (row) => row }];

/**
 * Return the calls to a service since the view was opened, of 20 seconds each. The report of an experiment gets its
 * points only when the fault has ended.
 */
function useSeen(service, { answers, at }) {
  const seen = useRef([]);
  const edges = answers?.at(-1).data?.Edges?.filter((edge) => edge.Destination === service) ?? [];
  if (edges.length && seen.current.at(-1)?.at !== at) {
    const sum = (value) => edges.reduce((total, edge) => total + value(edge), 0);
    const Errors = sum((edge) => edge.Count * edge.ErrorShare);
    const P99Ms = Math.max(...edges.map((edge) => edge.P99Ms));
    seen.current = [...seen.current.slice(-SEEN_MAX), { at, Calls: sum((edge) => edge.Count), Errors, P99Ms }];
  }
  return seen.current;
}

function Course({ experiment: { State: state, Began, Before, During, After }, seen }) {
  if (!Began) return state === "checking" && html`<p class="empty">The fault starts after a baseline measurement of 30 seconds.</p>`;
  const begin = Date.parse(Began);
  const stored = [...Before, ...During, ...After].map((point, at) => ({ ...point, at: begin + (at + 1 - Before.length) * POINT_MS }));
  const rows = state === "done" ? stored : [...stored, ...seen.filter(({ at }) => at > (stored.at(-1)?.at ?? begin))];
  const marks = [{ at: begin, text: "fault" }, ...(After.length ? [{ at: begin + During.length * POINT_MS, text: "end" }] : [])];
  return html`<${Charts} rows=${rows} charts=${CHARTS} lines=${LINES} marks=${marks} caption="Errors and latency of all callers" />`;
}

function Callers({ callers }) {
  if (!callers.length) return null;
  return html`<table class="numbers">
    <thead><tr><th>Caller</th><th>Calls during the fault</th><th>Failed</th></tr></thead>
    <tbody>${callers.map(([name, { Calls, Errors }]) => html`<tr key=${name}>
      <th scope="row">${name || "unknown"}</th><td>${Calls.toLocaleString("en")}</td>
      <td class=${Errors ? "warning" : ""}>${Errors.toLocaleString("en")} (${percent(Calls ? Errors / Calls : 0)})</td>
    </tr>`)}</tbody>
  </table>`;
}

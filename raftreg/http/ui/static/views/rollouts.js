// Rollouts: new versions that get more calls step by step, and the comparison with the old ones.

import { html } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { Charts } from "../chart.js";
import { ago, duration, moment, percent } from "../figures.js";
import { Empty, Page, Some, State, Verdict, count, noneVisible, useLive } from "../parts.js";
import { Lack, useLack } from "../rights.js";
import { Start } from "./rollout_start.js";

const MARKS = { judging: "running", watching: "running", paused: "warning", done: "passing", undone: "critical", "taken over": "unknown" };
const RUNNING = ["judging", "watching", "paused"];
const runs = ({ State: state }) => RUNNING.includes(state);

export function Rollouts() {
  const choose = (event) => {
    event.preventDefault();
    location.hash = path`#/rollouts/${new FormData(event.target).get("service").trim()}`;
  };
  const live = useLive("mesh/rollouts");
  const rollouts = (live.answers?.[0].data ?? []).toSorted((a, b) => b.Revision - a.Revision);
  const running = rollouts.filter(runs);
  const ended = rollouts.filter((rollout) => !runs(rollout));
  return html`<${Page} what="Rollouts" live=${live} title=${live.answers?.[0].data && html`<${Verdict} ...${summary(running, live.isFiltered)} />`}>
    ${() => html`
      ${running.length > 0 && html`<section><h2>Running</h2><${Table} rows=${running} /></section>`}
      ${ended.length > 0 && html`<section><h2>Ended</h2><${Some} rows=${ended}>${(rows) => html`<${Table} rows=${rows} />`}<//></section>`}
      ${!rollouts.length && html`<${Empty} unit="rollout" live=${live}>A canary rollout shifts traffic to a new version in steps, and rolls back if that version is worse.<//>`}
      <section><form class="row" onSubmit=${choose}>
        <label>Service <input name="service" required placeholder="api" autocapitalize="off" /></label><button>New rollout</button>
      </form></section>`}
  <//>`;
}

function summary(running, isFiltered) {
  const paused = running.filter(({ State: state }) => state === "paused").length;
  if (paused) return { status: "warning", text: `${count(paused, "rollout")} paused`, about: "Waiting for somebody to resume, promote or undo" };
  if (running.length) return { status: "running", text: `${count(running.length, "rollout")} running` };
  return isFiltered ? noneVisible("running rollout") : { status: "unknown", text: "No rollout is running" };
}

function Table({ rows }) {
  return html`<table class="rollouts" aria-rowcount=${rows.length + 1}>
    <thead><tr><th>Service</th><th>State</th><th>New version</th><th class="wide">Reason</th></tr></thead>
    <tbody>${rows.map((rollout) => html`<tr key=${rollout.Service}>
      <th scope="row"><a href=${path`#/rollouts/${rollout.Service}`}>${rollout.Service}</a></th>
      <td><${State} status=${MARKS[rollout.State]} word=${rollout.State} /></td>
      <td><span class="share"><progress max="100" value=${rollout.Share} aria-hidden="true" />${rollout.New}: ${rollout.Share} %</span></td>
      <td class="wide">${rollout.Reason}</td>
    </tr>`)}</tbody>
  </table>`;
}

export function Rollout({ name }) {
  const live = useLive({ path: path`mesh/rollouts/${name}`, accept: [404] }, { path: path`mesh/rollouts/${name}/history`, accept: [404] });
  const [answer, history] = live.answers ?? [];
  const rollout = answer?.data?.Service && answer.data;
  const title = rollout ? headline(rollout, history.data?.[0]) : { status: "unknown", text: name, about: answer?.data && "No rollout yet" };
  return html`
    <p class="path"><a href="#/rollouts">Rollouts</a></p>
    <${Page} what="Rollout" live=${live} title=${html`<${Verdict} ...${title} />`}>
      ${() => html`
        ${rollout && html`<${Progress} rollout=${rollout} /><${Comparison} rollout=${rollout} /><${Course} rollout=${rollout} />`}
        ${!(rollout && runs(rollout)) && html`<${Start} service=${name} started=${live.refresh} />`}
        ${rollout && html`<${History} rows=${history.data} />`}`}
    <//>`;
}

/** Say in one sentence where a rollout stands, and in a second one why. `last` is its last change. */
function headline({ Service, New, State: state, Share, Step, Steps, StepSeconds, Reason }, last) {
  const status = MARKS[state];
  const about = [`Step ${Step} of ${Steps.length}, for ${duration(Math.max(StepSeconds, 1) * 1_000)}`, Reason].filter(Boolean).join(" · ");
  if (state === "undone") {
    return { status, text: `${Service}: ${New} was undone at ${Steps[Step - 1]} %`, about: Reason || (last?.Author && `by ${last.Author}`) };
  }
  if (state === "taken over") return { status, text: `${Service}: somebody else has changed the routing`, about: Reason };
  if (state === "paused") return { status, text: `${Service}: paused, ${New} has ${Share} % of the calls`, about };
  if (state === "done") return { status, text: `${Service}: ${New} has all calls`, about: Reason };
  return { status, text: `${Service}: ${New} has ${Share} % of the calls`, about };
}

/** The steps, and the commands that are possible now. */
function Progress({ rollout }) {
  const { Service, New, State: state, Step, Steps } = rollout;
  const [run, outcome] = useWrites({ state, Step });
  const lack = useLack("service", Service);
  const isRunning = runs(rollout);
  const next = state !== "watching" && Steps[Step]; // steps count from 1
  const results = {
    pause: (now) => now.state === "paused", resume: (now) => now.state !== "paused", undo: (now) => now.state === "undone", "promote?full": (now) => now.state === "done",
  };
  const send = (command, done) => () => run(
    () => ask(`${path`mesh/rollouts/${Service}`}/${command}`, { method: "PUT" }),
    { verb: "applied", done, isSeen: results[command] ?? ((now) => now.Step === Step + 1) },
  );
  const button = (label, command, done) => html`<button disabled=${lack} title=${lack} onClick=${send(command, done)}>${label}</button>`;
  return html`<section>
    <ol class="steps" aria-label="Calls to ${New}">${Steps.map((share, at) => html`
      <li key=${share} class=${at < Step - 1 || state === "done" ? "passed" : at === Step - 1 ? `now ${MARKS[state]}` : ""}
        aria-current=${at === Step - 1 ? "step" : null}>${share} %</li>`)}</ol>
    <div class="row">
      ${isRunning && state !== "paused" && button("Pause", "pause", "Paused: no further steps. A worse version is still rolled back.")}
      ${state === "paused" && button("Resume", "resume", "Resumed: the comparison of this step restarts.")}
      ${isRunning && next && button(`Promote to ${next} %`, `promote?step=${Step + 1}`, `${New} gets ${next} % of the calls.`)}
      ${isRunning && html`<${Asking} label="Finish" lack=${lack} run=${send("promote?full", `${New} has all calls.`)} sure="Send it all traffic"
        question="${New} gets all calls now. Comparison and automatic rollback stop." />`}
      ${(isRunning || state === "done") && html`<${Asking} label="Undo" lack=${lack} run=${send("undo", `${New} has no share of the calls any more.`)} sure="Undo now"
        question="${New} is rolled back at once, and then gets calls only by failover. A new rollout would begin at the first step." />`}
      <${Lack} text=${lack} />
    </div>
    ${outcome}
    ${state === "undone" && !rollout.Reason?.endsWith("was restored") && html`<p class="hint">${New} still gets calls by failover while the other versions are unhealthy or unreachable, or a written Breaker is open. Stop ${New} to end that.</p>`}
  </section>`;
}

const VERDICTS = { alike: "No difference so far", worse: "The new version is worse", unclear: "Inconclusive so far" };

/** Both versions in the present step. */
function Comparison({ rollout }) {
  const { New, State: state, Comparison: compared, Limits } = rollout;
  if (!runs(rollout) || state === "watching") return null;
  if (!compared || compared.Waiting) {
    const reason = compared ? `Waiting for healthy instances of ${New}.` : "The first figures come within ten seconds.";
    return html`<section><h2>Comparison</h2><p class="empty">${reason}</p></section>`;
  }
  const { Old, New: own, Verdict: verdict, CallsNeeded, UnjudgedShare } = compared;
  const tooMany = (field) => (own[field] - Old[field] > Limits.Errors ? "critical" : "");
  const row = (name, calls, mark = () => "") => html`<tr><th scope="row">${name}</th>
    <td>${calls.Calls.toLocaleString("en")}</td>
    <td class=${mark("ErrorShare")}>${percent(calls.ErrorShare)}</td><td class="wide ${mark("ClientErrorShare")}">${percent(calls.ClientErrorShare)}</td>
    <td>${calls.Calls ? duration(calls.P50Ms) : ""}</td><td>${calls.Calls ? duration(calls.P90Ms) : ""}</td></tr>`;
  return html`<section>
    <h2>${VERDICTS[verdict]}${CallsNeeded ? `: about ${count(CallsNeeded, "more call")} to ${New} needed` : ""}</h2>
    <table class="numbers">
      <thead><tr><th>Version</th><th>Calls</th><th>Errors</th><th class="wide">4xx</th><th>Median</th><th title="90th percentile of latency">p90</th></tr></thead>
      <tbody>${row("others", Old)}${row(New, own, tooMany)}</tbody>
    </table>
    <p class="hint">${New} may have ${percent(Limits.Errors)} more errors than the others, and be ${percent(Limits.Latency)} slower (twice that while it has under 10 % of the calls). It is rolled back if it exceeds a limit, unless chance, a short burst of errors or one slow host explains that.
      ${UnjudgedShare > 0 && html` ${percent(UnjudgedShare)} of the current calls can't be compared.`}</p>
  </section>`;
}

// Without calls there is neither a share nor a duration.
const CHARTS = [
  { title: "Errors", format: percent, least: 0.01, of: (calls) => (calls.Calls ? calls.ErrorShare : null) },
  { title: "Median", format: duration, least: 1, of: (calls) => calls.P50Ms || null },
  { title: "p90", format: duration, least: 1, of: (calls) => calls.P90Ms || null },
];

/** Both versions since the beginning. */
function Course({ rollout: { New, Course: windows = [] } }) {
  if (windows.filter(({ Old, New: own }) => Old.Calls || own.Calls).length < 2) return null; // no line to draw
  const rows = windows.map((window) => ({ ...window, at: Date.parse(window.End) }));
  const marks = rows.filter(({ Share }, at) => Share !== rows[at - 1]?.Share).map(({ at, Share }) => ({ at, text: `${Share} %` }));
  const lines = [{ name: "others", style: "old", of: (row) => row.Old }, { name: New, style: "new", of: (row) => row.New }];
  return html`<section><h2>Since the start</h2>
    <${Charts} rows=${rows} charts=${CHARTS} lines=${lines} marks=${marks} caption="Errors and latency of both versions" />
  </section>`;
}

function History({ rows }) {
  if (!Array.isArray(rows)) return null;
  return html`<section><h2>History</h2><${Some} rows=${rows} step=${20}>${(shown) => html`<table class="history" aria-rowcount=${rows.length + 1}>
    <thead><tr><th>When</th><th>Version</th><th>State</th><th class="wide">Author</th><th class="wide">Reason</th></tr></thead>
    <tbody>${shown.map((row) => html`<tr key=${row.Revision}>
      <td title=${moment(row.Time)}>${ago(row.Time)}</td>
      <td>${row.New}: ${row.Share} %</td>
      <td><${State} status=${MARKS[row.State]} word=${row.State} /></td>
      <td class="wide">${row.Author || "unknown"}</td>
      <td class="wide">${row.Reason || row.Message}</td>
    </tr>`)}</tbody>
  </table>`}<//></section>`;
}

// The history of a service: why instances are not in discovery, and its instances at a past time.

import { html } from "../../vendor/preact.js";
import { path } from "../../api.js";
import { moment } from "../../figures.js";
import { Empty, Page, Some, State, isMaintenance } from "../../parts.js";
import { Gaps, Time, readPast, useRead } from "./reads.js";

/** Status and word of the states that need a reason, in the order of the table. */
const STATES = {
  out: ["critical", "out"], "no-mesh": ["warning", "no mesh calls"], warning: ["warning", "warning"], removed: ["unknown", "removed"],
  replaced: ["unknown", "replaced"], maintenance: ["maintenance", "maintenance"],
};

/** Return the row for the addresses that an instance has replaced, if there are any. */
const replacedBy = ({ Node, ID, Replaced }) => (Replaced?.length
  ? { Node, ID, State: "replaced", Reasons: Replaced.map((each) => ({ ...each, Text: `${each.Address}: its id was registered again` })) }
  : []);

/** `why` is the answer of /v1/history/why. */
export function Reasons({ why: { Instances, MoreRemoved, Gaps: gaps, Problem } }) {
  const all = [...Instances.map((row) => (row.State === "out" && row.Reasons.some(isMaintenance) ? { ...row, State: "maintenance" } : row)), ...Instances.flatMap(replacedBy)];
  const rows = Object.keys(STATES).flatMap((state) => all.filter((row) => row.State === state));
  return rows.length > 0 && html`<section class="reasons"><h2>Why instances are out or degraded</h2>
    <${Some} rows=${rows} step=${10}>${(shown) => html`<table class="cards">
      <thead><tr><th>Instance</th><th>Discovery</th><th>Reason</th></tr></thead>
      <tbody>${shown.map(({ Node, ID, State: state, Reasons: reasons }) => html`<tr key="${state}/${Node}/${ID}">
        <th scope="row">${ID} <span class="quiet">on ${Node}</span></th>
        <td><${State} status=${STATES[state][0]} word=${STATES[state][1]} /></td>
        <td>${reasons.map(({ Text, Time: since, By }) => html`<p>${Text}</p>
          <p class="quiet small">${since && html`since <${Time} at=${since} /> `}${By?.Text && `by ${By.Text}`}</p>`)}</td>
      </tr>`)}</tbody>
    </table>`}<//>
    ${MoreRemoved && html`<p class="hint">More instances were removed in the last day.</p>`}
    ${Problem && html`<p class="hint">Times and actors are missing: ${Problem}</p>`}
    <${Gaps} gaps=${gaps.filter((gap) => gap.FromTime)} />
  </section>`;
}

/** Return the date of a value of `at`; null for an index or a duration. */
const dateOf = (at) => (at.includes("T") && Date.parse(at) ? new Date(at) : null);

/** The selector of a past time, in the browser's zone. */
export function TimeSelector({ name, at }) {
  const date = at ? dateOf(at) : new Date();
  const local = date ? new Date(date - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19) : "";
  const submit = (event) => {
    event.preventDefault();
    location.hash = path`#/services/${name}?at=${new Date(new FormData(event.target).get("at")).toISOString()}`;
  };
  return html`<form class="row small" onSubmit=${submit}>
    <label>Time (${Intl.DateTimeFormat().resolvedOptions().timeZone})${" "}
      <input type="datetime-local" name="at" step="1" max="9999-12-31T23:59" required ref=${(field) => field && (field.defaultValue ||= local)} /></label>
    <button>Show the past</button><a href=${path`#/changes?service=${name}`}>Timeline</a>
  </form>`;
}

/** A service at a past time. `children` returns the content for the entries of its instances. */
export function Past({ name, at, children }) {
  const answer = useRead((signal) => readPast(path`health/service/${name}?sidecars&at=${at}`, signal));
  const when = dateOf(at) ? moment(at) : /^\d+$/.test(at) ? `index ${at}` : `${at} ago`;
  const live = { answers: answer && [answer], isFiltered: answer?.isFiltered, still: answer?.index ? `Index ${answer.index}` : "Past" };
  return html`<p class="path"><a href="#/services">Services</a></p>
    <div class="note past row spread"><p><strong>This is the past.</strong> <a href=${path`#/services/${name}`}>Show the present</a></p>
      <${TimeSelector} name=${name} at=${at} /></div>
    <${Page} what="Instances" live=${live} title=${html`<h1 tabindex="-1">${name}, ${when}</h1>`}>
      ${() => html`<${Gaps} gaps=${answer.gaps} />
        ${answer.data.length ? children(answer.data) : html`<${Empty} unit="instance" live=${live}>No instance is recorded for that time.<//>`}`}
    <//>`;
}

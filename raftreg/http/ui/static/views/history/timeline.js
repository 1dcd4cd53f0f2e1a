// The timeline: all changes with their times and actors, newest first.

import { html } from "../../vendor/preact.js";
import { path } from "../../api.js";
import { Empty, Page, keyAddress, useLive } from "../../parts.js";
import { Gaps, Time, isOff, useOlder } from "./reads.js";

const FILTERS = { service: "Service", node: "Node", prefix: "Key prefix", key: "Key", by: "Person or host", accessor: "Token accessor" };

/** `Fallback` is the view for a registry without a history. */
export function Timeline({ params, Fallback }) {
  const filters = [...params].filter(([name, value]) => Object.hasOwn(FILTERS, name) && value);
  const query = new URLSearchParams(filters);
  const live = useLive(`history?${query}`);
  const [first] = live.answers ?? [];
  const { page, more, resume } = useOlder(query, first?.data);
  if (isOff(first)) return html`<${Fallback} note=${first.message} />`;
  const title = html`<div><h1 tabindex="-1">Recent changes</h1><a href="#/changes?config">Only configuration and intentions</a></div>`;
  return html`<${Page} what="Changes" live=${{ ...live, still: resume && "Paused" }} title=${title}>
    ${() => html`<section>
      <${Filter} chosen=${filters[0]} />
      ${resume && html`<p class="hint">Updates are paused while older changes are shown. <button class="link" onClick=${resume}>Show the newest changes</button></p>`}
      <${Gaps} gaps=${page.Gaps.filter((gap) => gap.FromTime)} />
      ${page.Changes.length
        ? html`<${ChangeTable} rows=${page.Changes}>${(row) => html`<${Linked} row=${row} />`}<//>`
        : html`<${Empty} unit="change" live=${{ isFiltered: live.isFiltered || page.Hidden }}>No ${filters.length > 0 && "such "}change is recorded${page.Cursor && " among the newest records"}${page.Unknown && `: ${page.Unknown}`}.<//>`}
      <${Gaps} gaps=${page.Gaps.filter((gap) => !gap.FromTime)} />${more}
    </section>`}
  <//>`;
}

function Filter({ chosen: [by, text] = ["service", ""] }) {
  const submit = (event) => {
    event.preventDefault();
    const form = new FormData(event.target);
    location.hash = path`#/changes?${form.get("by")}=${form.get("text")}`;
  };
  return html`<form class="row" onSubmit=${submit}>
    <select name="by" aria-label="Filter by">${Object.entries(FILTERS).map(([name, title]) => html`<option value=${name} defaultSelected=${name === by}>${title}</option>`)}</select>
    <input id="search" name="text" aria-label="Name" defaultValue=${text} autocapitalize="off" />
    <button>Filter</button>${text && html`<a href="#/changes">Show all</a>`}
  </form>`;
}

/** `children` returns the content of a change's cell. */
export function ChangeTable({ rows, children }) {
  const hasActors = rows.some((row) => row.By);
  return html`<table class="timeline">
    <thead><tr><th>Time</th><th>Change</th>${hasActors && html`<th>By</th>`}</tr></thead>
    <tbody>${rows.map((row) => html`<tr key="${row.Index}/${row.Kind}/${row.Node}/${row.Name}">
      <td class="quiet" title="Index ${row.Index}"><${Time} at=${row.Time} /></td>
      <td>${children(row)}</td>
      ${hasActors && html`<td class="quiet">${row.By && html`<${Actor} ...${row.By} />`}</td>`}
    </tr>`)}</tbody>
  </table>`;
}

function Actor({ Text, Accessor, Reported }) {
  const accessor = Reported ? Reported.Accessor : Accessor;
  return accessor ? html`<a class="quiet" href=${path`#/changes?accessor=${accessor}`} title="Changes by this token">${Text}</a>` : Text;
}

function Linked({ row }) {
  const href = addressOf(row);
  const canUndo = ["key", "tree"].includes(row.Kind) && row.Action === "deleted";
  return html`<div class="row spread">${href ? html`<a href=${href}>${row.Text}</a>` : row.Text}
    ${canUndo && html`<a class="undo" href="#/changes?undo=${row.Index}">Undo…</a>`}</div>
    ${row.Differences?.map((each) => html`<div class="quiet">${each.Path}: ${valueOf(each.Old)} → ${valueOf(each.New)}</div>`)}
    ${row.Cut && html`<div class="quiet">… cut: the record keeps no more</div>`}`;
}

const valueOf = (value) => JSON.stringify(value) ?? "none";

/** Return the address of the changed object; "" if the page has no view for it. */
function addressOf({ Kind, Name, Index, Service, Node }) {
  if (Kind === "config") return path`#/changes/${Name}/${Index}`;
  if (Kind === "key") return keyAddress(Name);
  return Service ? path`#/services/${Service}` : Node && path`#/nodes/${Node}`;
}

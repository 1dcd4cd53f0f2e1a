// One service: its last minutes, its split, its instances with the output of their checks, and its calls.

import { html, useState } from "../vendor/preact.js";
import { REMOTE, kept, path } from "../api.js";
import { sum, troubleOf } from "../calls.js";
import { percent } from "../figures.js";
import { CheckList, Empty, Labels, Page, Some, State, Verdict, address, count, pairs, stateOf, useLive, visible, worstFirst } from "../parts.js";
import { Problems, isDrained, isOfCheck, useProblems, verdictOfList } from "../problems.js";
import { Past, Reasons, TimeSelector } from "./history/instances.js";
import { Gone, Maintenance } from "./instance_actions.js";
import { Recent } from "./recent.js";
import { Routing, draftOf, isRouted, routingChanges } from "./routing.js";
import { statusOf } from "./services.js";
import { CallTable, NoCalls, Rate } from "./traffic.js";

export function Service({ name, params, datacenters }) {
  if (REMOTE || !params.get("at")) return html`<${Present} name=${name} datacenters=${datacenters} />`;
  return html`<${Past} name=${name} at=${params.get("at")}>${(entries) => html`
    <p class="hint">${verdictOf(name, withStatus(entries), []).about} at that time</p>
    <${Some} rows=${withStatus(entries)}>${(rows) => html`<${InstanceTable} rows=${rows} total=${entries.length} calls=${[]} />`}<//>`}<//>`;
}

const withStatus = (entries, hosts) => entries.map((entry) => ({ ...entry, isAway: isDrained(hosts, entry.Node.Node) }))
  .map((entry) => ({ ...entry, status: entry.isAway ? "maintenance" : stateOf(entry.Checks) })).sort(worstFirst);

function Present({ name, datacenters }) {
  const live = useLive(
    { path: path`health/service/${name}?sidecars`, key: ({ Node, Service: { ID } }) => JSON.stringify([Node.Node, ID]) },
    path`mesh/traffic?service=${name}`,
    path`mesh/config/versions?name=${name}`,
    { path: path`config/service-splitter/${name}`, accept: [404] },
    "mesh/breakers",
    path`mesh/history/${name}`,
    path`history/why/${name}`,
  );
  const problems = useProblems({ subject: `service ${name}`, holds: (row) => !isOfCheck(row) });
  const [isEditing, edit] = useState(kept.has(draftOf(name)) || null); // false after a save: the card stays for its outcome
  const [health, traffic, versions, found, breakers, history, why] = live.answers ?? [];
  const instances = withStatus(health?.data ?? [], useProblems().hosts);
  const edges = traffic?.data?.Edges ?? [];
  const callers = edges.filter((edge) => edge.Destination === name);
  const called = edges.filter((edge) => edge.Source === name);
  const calls = (traffic?.data?.Instances ?? []).filter((row) => row.Destination === name);
  const splitter = found?.data?.Kind ? found.data : null;
  const changes = routingChanges(versions?.data ?? [], name);
  const hasSidecars = instances.some((instance) => instance.Sidecar);
  const known = [...new Set(instances.map((instance) => instance.Service.Meta?.version))].filter(Boolean).sort();
  const isDead = instances.length ? instances.every(({ status }) => status === "critical" || status === "maintenance") : !live.isFiltered;
  const verdict = verdictOf(name, health?.data && instances, callers, live.isFiltered);
  const status = ["critical", "warning", "maintenance", "unknown", "passing"].find((each) => [verdict.status, verdictOfList(problems).status].includes(each));
  return html`
    <p class="path"><a href="#/services">Services</a></p>
    <${Page} what="Instances" live=${live} title=${html`<${Verdict} ...${verdict} status=${status} />`}>
      ${() => html`
        <${Problems} ...${problems} />
        ${datacenters && html`<${datacenters.Failover} names=${datacenters.names} name=${name} isDead=${isDead} isGone=${!instances.length} />`}
        ${history.data?.Points?.some((point) => point.Instances || point.Calls) && html`<${Recent} history=${history.data} hasSidecars=${hasSidecars} />`}
        ${(isRouted(splitter, changes) || isEditing !== null) && html`<${Routing} name=${name} splitter=${splitter} changes=${changes}
          calls=${calls} versions=${known} reload=${live.refresh} isEditing=${isEditing} edit=${edit} />`}
        ${why.data && html`<${Reasons} why=${why.data} />`}
        <section>
          <div class="row spread"><h2>Instances</h2>${!REMOTE && html`<${TimeSelector} name=${name} />`}</div>
          ${instances.length
            ? html`<${Some} rows=${instances}>${(rows) => html`<${InstanceTable} rows=${rows} total=${instances.length} calls=${calls} reload=${!REMOTE && live.refresh} />`}<//>`
            : html`<${Empty} unit="instance" live=${live}>No instance is registered.<//>`}
        </section>
        ${REMOTE ? html`<p class="hint">Calls, routing and history are not available for another datacenter.</p>` : html`<section>
          <div class="row spread"><h2>Calls in the last 20 seconds</h2><span class="row">
            ${(callers.length > 0 || known.length > 1) && !isRouted(splitter, changes) && isEditing === null && html`<button onClick=${() => edit(true)}>Split the calls…</button>`}
            <a href=${path`#/map/${name}`}>Map</a><a href=${path`#/intentions?destination=${name}`}>Who may call ${name}?</a></span></div>
          <${Traffic} live=${live} answer=${traffic} name=${name} callers=${callers} called=${called} breakers=${breakers?.data?.Edges} hasSidecars=${hasSidecars} />
        </section>`}`}
    <//>`;
}

function verdictOf(name, instances, callers, isFiltered) {
  if (!instances?.length) {
    const why = callers.length ? "called, but without an instance in the registry" : "not registered";
    return { status: "unknown", text: name, about: instances && (isFiltered ? `not ${visible()}` : why) };
  }
  const number = (status) => instances.filter((instance) => instance.status === status).length;
  const trouble = troubleOf(callers);
  const status = statusOf({ Critical: number("critical") + number("maintenance"), Maintenance: number("maintenance"), Warning: number("warning"), Passing: number("passing"), trouble });
  const about = [
    `${number("passing")} of ${count(instances.length, "instance")} healthy`,
    number("warning") && `${number("warning")} with a warning`,
    number("maintenance") && `${number("maintenance")} in maintenance`,
    ...(trouble ? sum(callers).losses.map(({ word, share }) => `${percent(share)} of the calls ${word === "errors" ? "fail" : `are ${word}`}`) : []),
  ];
  return { status, text: name, about: about.filter(Boolean).join(", ") };
}

/** Without `reload`, the rows are of the past or of another datacenter, and have no actions. */
function InstanceTable({ rows, total, calls, reload }) {
  return html`<table class="checks cards" aria-rowcount=${total + 1}>
    <thead><tr><th>Instance</th><th>Status</th><th>Checks</th></tr></thead>
    <tbody>${rows.map((entry) => html`<${Instance} key="${entry.Node.Node}/${entry.Service.ID}" entry=${entry} calls=${calls} reload=${reload} />`)}</tbody>
  </table>`;
}

function Instance({ entry, calls, reload }) {
  const { Node: node, Service: service, Checks: checks, Sidecar: sidecar, status } = entry;
  // Calls through a sidecar are counted under its id.
  const keys = [service.ID, sidecar || `${service.ID}-sidecar-proxy`].map((id) => `${node.Node}/${id}`);
  const facts = [["Tags", service.Tags ?? []], ["Metadata", pairs(service.Meta)]].filter(([, values]) => values.length);
  return html`<tr>
    <th scope="row">${service.ID}
      <div class="quiet">${address(service.Address || node.Address, service.Port)} on <a href=${path`#/nodes/${node.Node}`}>${node.Node}</a></div>
      ${facts.length > 0 && html`<dl>${facts.map(([title, values]) => html`<dt>${title}</dt><dd><${Labels} values=${values} /></dd>`)}</dl>`}</th>
    <td><${State} status=${status} />
      ${calls.length > 0 && html`<div class="quiet small"><${Rate} rows=${calls.filter((row) => keys.includes(row.Instance))} /></div>`}</td>
    <td><${CheckList} checks=${checks} sidecar=${sidecar} />
      ${reload && html`<${Maintenance} node=${node.Node} service=${service} checks=${checks} isDrained=${entry.isAway} />`}
      ${reload && status === "critical" && html`<${Gone} entry=${entry} reload=${reload} />`}</td>
  </tr>`;
}

function Traffic({ live, answer, name, callers, called, breakers, hasSidecars }) {
  if (!callers.length && !called.length) return html`<${NoCalls} live=${live} answer=${answer} name=${name} hasSidecars=${hasSidecars} />`;
  return html`<div class="columns">
    <${Side} live=${live} title="Called by" edges=${callers} end="Source" breakers=${breakers} />
    <${Side} live=${live} title="Calls" edges=${called} end="Destination" breakers=${breakers} />
  </div>`;
}

const Side = ({ live, title, edges, end, breakers }) => html`<div><h3>${title}</h3>${edges.length
  ? html`<${CallTable} edges=${edges} ends=${{ [end]: "Service" }} breakers=${breakers} />`
  : html`<${Empty} unit="service" live=${live}>No service<//>`}</div>`;

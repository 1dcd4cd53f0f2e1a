// One service: its split, its instances with the output of their checks, and its calls.

import { html, useState } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { CheckList, Labels, Page, Some, State, Verdict, address, count, shellWord, useLive, worst, worstFirst } from "../parts.js";
import { Lack, useLack } from "../rights.js";
import { Routing, isRouted, routingChanges } from "./routing.js";
import { WORDS, statusOf } from "./services.js";
import { CallTable, NoCalls, Rate } from "./traffic.js";

const ORDER = ["critical", "warning", "passing"];

export function Service({ name }) {
  const live = useLive(
    { path: path`health/service/${name}`, key: ({ Node, Service: { ID } }) => JSON.stringify([Node.Node, ID]) },
    path`mesh/traffic?service=${name}`,
    path`mesh/config/versions?name=${name}`,
    { path: path`config/service-splitter/${name}`, accept: [404] },
    "mesh/breakers",
  );
  const [isEditing, edit] = useState(false);
  const [health, traffic, versions, found, breakers] = live.answers ?? [];
  const instances = (health?.data ?? [])
    .map((entry) => ({ ...entry, status: worst(entry.Checks) }))
    .sort(worstFirst);
  const edges = traffic?.data?.Edges ?? [];
  const callers = edges.filter((edge) => edge.Destination === name);
  const called = edges.filter((edge) => edge.Source === name);
  const calls = (traffic?.data?.Instances ?? []).filter((row) => row.Destination === name);
  const splitter = found?.data?.Kind ? found.data : null;
  const changes = routingChanges(versions?.data ?? [], name);
  const known = instances.map((instance) => instance.Service.Meta?.version ?? "").sort();
  return html`
    <p class="path"><a href="#/services">Services</a></p>
    <${Page} what="Instances" live=${live} title=${html`<${Verdict} ...${verdictOf(name, health?.data && instances, callers, live.isFiltered)} />`}>
      ${() => html`
        ${(isRouted(splitter, changes) || isEditing) && html`<${Routing} name=${name} splitter=${splitter} changes=${changes}
          calls=${calls} version=${known.at(-1) ?? ""} reload=${live.refresh} isEditing=${isEditing} edit=${edit} />`}
        <section>
          <h2>Instances</h2>
          ${instances.length
            ? html`<${Some} rows=${instances}>${(rows) => html`<${InstanceTable} rows=${rows} total=${instances.length} calls=${calls} reload=${live.refresh} />`}<//>`
            : html`<p class="empty">No ${live.isFiltered ? "instance of this service is visible" : "instance is registered"}.</p>`}
        </section>
        <section>
          <div class="row spread"><h2>Calls in the last 20 seconds</h2><span class="row">
            ${callers.length > 0 && !isRouted(splitter, changes) && !isEditing && html`<button onClick=${() => edit(true)}>Split the calls…</button>`}
            <a href=${path`#/map/${name}`}>Map</a><a href=${path`#/intentions?destination=${name}`}>Who may call ${name}?</a></span></div>
          <${Traffic} answer=${traffic} name=${name} callers=${callers} called=${called} breakers=${breakers?.data?.Edges} />
        </section>`}
    <//>`;
}

function verdictOf(name, instances, callers, isFiltered) {
  if (!instances?.length) {
    const why = callers.length ? "called, but without an instance in the registry" : "not registered";
    return { status: "unknown", text: name, about: instances && !isFiltered && why };
  }
  const number = (status) => instances.filter((instance) => instance.status === status).length;
  const status = statusOf({ Critical: number("critical"), Warning: number("warning"), Passing: number("passing") });
  const parts = ORDER.filter(number).map((each) => `${number(each)} ${each}`);
  return { status, text: name, about: `${WORDS[status]}, ${count(instances.length, "instance")}: ${parts.join(", ")}` };
}

function InstanceTable({ rows, total, calls, reload }) {
  return html`<table class="checks" aria-rowcount=${total + 1}>
    <thead><tr><th>Instance</th><th>Status</th>${calls.length > 0 && html`<th class="wide">Calls</th>`}<th>Checks</th></tr></thead>
    <tbody>${rows.map(({ Node, Service: service, Checks, status }) => html`<tr key="${Node.Node}/${service.ID}">
      <th scope="row"><div class="instance"><a href=${path`#/nodes/${Node.Node}`}>${Node.Node}</a>
        <span class="quiet">${address(service.Address || Node.Address, service.Port)}</span>
        <${Labels} values=${[...(service.Meta?.version ? [service.Meta.version] : []), ...(service.Tags ?? [])]} />
      </div></th>
      <td><${State} status=${status} /></td>
      ${calls.length > 0 && html`<td class="wide"><${Rate} rows=${calls.filter((row) => isOf(row, Node.Node, service.ID))} /></td>`}
      <td><${CheckList} checks=${Checks} />
        ${status === "critical" && html`<${Gone} node=${Node.Node} service=${service} checks=${Checks} reload=${reload} />`}</td>
    </tr>`)}</tbody>
  </table>`;
}

/** Return whether calls went to an instance. Those through its sidecar are counted under the id of the sidecar. */
const isOf = ({ Instance }, node, id) => [`${node}/${id}`, `${node}/${id}-sidecar-proxy`].includes(Instance);

/** Removal of an instance that is gone for good. A running agent would register it again. */
function Gone({ node, service, checks, reload }) {
  const [run, outcome] = useWrites();
  const lack = useLack("service", service.Service);
  const hasAgent = checks.some((check) => check.CheckID === "serfHealth" && check.Status === "passing");
  const command = `raftreg services deregister ${shellWord(service.ID)}`;
  const remove = () => run("Removed.", async () => {
    await ask("catalog/deregister", { method: "PUT", body: JSON.stringify({ Node: node, ServiceID: service.ID }) });
    reload();
  });
  return html`<details class="gone"><summary>Gone for good?</summary>
    ${hasAgent
      ? html`<p>The agent of ${node} would register this instance again. Remove it there:</p><pre class="command">${command}</pre>`
      : html`<div class="row"><${Asking} label="Remove this instance" question="Remove ${service.ID} on ${node} from the registry?"
          sure="Remove it" lack=${lack} run=${remove} /><${Lack} text=${lack} /></div>
          <p>The same by a command:</p><pre class="command">${command} --node ${shellWord(node)}</pre>${outcome}`}
  </details>`;
}

function Traffic({ answer, name, callers, called, breakers }) {
  if (!answer?.data) return html`<p class="empty">The traffic can't be read: ${answer?.message}</p>`;
  if (!callers.length && !called.length) return html`<${NoCalls} command="raftreg proxy --service ${shellWord(name)}" />`;
  return html`<div class="columns">
    <${Side} title="Called by" edges=${callers} end="Source" breakers=${breakers} />
    <${Side} title="Calls" edges=${called} end="Destination" breakers=${breakers} />
  </div>`;
}

const Side = ({ title, edges, end, breakers }) => html`<div><h3>${title}</h3>${edges.length
  ? html`<${CallTable} edges=${edges} ends=${{ [end]: "Service" }} breakers=${breakers} />`
  : html`<p class="empty">No service in 20 seconds</p>`}</div>`;

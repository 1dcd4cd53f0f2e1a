// The hosts of the catalog, and what runs on one of them.

import { html } from "../vendor/preact.js";
import { REMOTE, path } from "../api.js";
import {
  CheckList, Empty, HOST_CHECK, Labels, LongBody, Page, Search, Some, State, Verdict, address, count, isMaintenance, lastContact,
  noneVisible, pairs, shellWord, stateOf, useLive, useSearchText, visible, worst, worstFirst,
} from "../parts.js";
import { Maintenance } from "./instance_actions.js";
import { awayText, useProblems } from "../problems.js";

/** "critical": a check of the host itself fails, so none of its services can be used. Instances in maintenance do not count. */
function statusOf(checks) {
  const status = stateOf(checks.filter((check) => !check.ServiceID));
  const paused = new Set(checks.filter(isMaintenance).map((check) => check.ServiceID));
  if (status === "critical" || status === "maintenance") return status;
  return worst(checks.filter((check) => !paused.has(check.ServiceID))) === "passing" ? "passing" : "warning";
}
const WORDS = { critical: "down", warning: "failing checks", passing: "healthy", maintenance: "in maintenance" };

export function Nodes() {
  const [text, setText] = useSearchText();
  const live = useLive("health/state/critical", "health/state/warning", "catalog/nodes");
  const [critical, warning, listed] = live.answers ?? [];
  const failing = Map.groupBy([...(critical?.data ?? []), ...(warning?.data ?? [])], (check) => check.Node);
  const { hosts } = useProblems();
  const drained = new Map(hosts?.Drained.map((host) => [host.Node, host]));
  const stopped = [...drained.values()].filter((host) => host.State === "stopped").map(({ Node }) => ({ Node, Address: "", Meta: {} }));
  const nodes = [...(listed?.data ?? []), ...stopped]
    .map((node) => ({ ...node, status: statusOf(failing.get(node.Node) ?? []), contact: lastContact(failing.get(node.Node) ?? []) }))
    .map((node) => (drained.has(node.Node) ? { ...node, status: "maintenance", contact: drained.get(node.Node).Reason } : node))
    .sort(worstFirst);
  const word = text.toLowerCase();
  const shown = nodes.filter((node) => [node.Node, node.Address, ...pairs(node.Meta)].some((value) => value.toLowerCase().includes(word)));
  return html`<${Page} what="Nodes" live=${live} title=${listed?.data && html`<${Verdict} ...${verdictOf(nodes, hosts, live.isFiltered)} />`}>
    ${() => html`<section>
      <div class="row spread"><h2>All nodes</h2><${Search} text=${text} change=${setText} what="nodes" hint="Name, address or metadata" /></div>
      ${shown.length
        ? html`<${Table} rows=${shown} />`
        : html`<${Empty} unit=${text ? "such node" : "node"} live=${live}>${text ? "No node matches this search." : "No node is registered."}<//>`}
    </section>`}
  <//>`;
}

function verdictOf(nodes, hosts, isFiltered) {
  if (isFiltered && !nodes.length) return noneVisible("node");
  const number = (status) => nodes.filter((node) => node.status === status).length;
  const [down, failing] = [number("critical"), number("warning")];
  const about = count(nodes.length + (hosts?.Missing ?? 0), "node") + awayText(hosts, number("maintenance"));
  if (down) return { status: "critical", text: `${count(down, "node")} down`, about };
  if (hosts?.Missing) return { status: "critical", text: `${count(hosts.Missing, "node")} missing`, about };
  if (failing) return { status: "warning", text: `${count(failing, "node")} with failing checks`, about };
  if (!number("passing")) return { status: nodes.length ? "maintenance" : "unknown", text: `${count(nodes.length, "node")}${nodes.length ? " in maintenance" : ""}` };
  return { status: "passing", text: `All ${number("maintenance") ? "other " : ""}${isFiltered ? "visible " : ""}nodes are healthy`, about };
}

function Table({ rows }) {
  return html`<table class="services long" aria-rowcount=${rows.length + 1}>
    <thead><tr><th>Node</th><th>Status</th><th>Address</th><th class="wide">Metadata</th></tr></thead>
    <${LongBody} rows=${rows}>${(node, at) => html`<tr key=${node.Node} aria-rowindex=${at}>
      <th scope="row"><a href=${path`#/nodes/${node.Node}`} title=${node.Node}>${node.Node}</a></th>
      <td><${State} status=${node.status} word=${WORDS[node.status]} /></td>
      <td>${node.Address}${node.contact && html`<div class="quiet small">${node.contact}</div>`}</td>
      <td class="wide"><${Labels} values=${pairs(node.Meta)} chars=${36} /></td>
    </tr>`}<//>
  </table>`;
}

export function Node({ name }) {
  const live = useLive(path`health/node/${name}`, path`catalog/node-services/${name}`);
  const [health, listed] = live.answers ?? [];
  const checks = health?.data ?? [];
  const node = listed?.data?.Node;
  const checksOf = Map.groupBy(checks, (check) => check.ServiceID);
  const ofHost = checksOf.get("") ?? [];
  // A failing check of the host counts for each of its instances.
  const failing = ofHost.filter((check) => check.Status !== "passing");
  const isSilent = checks.some((check) => check.CheckID === HOST_CHECK && check.Status === "critical");
  const isDrained = Boolean(useProblems().hosts?.Drained.some((host) => host.Node === name)) && (isSilent || !node);
  const services = (listed?.data?.Services ?? [])
    .map((service) => ({ ...service, checks: [...failing, ...(checksOf.get(service.ID) ?? [])] }))
    .map((service) => ({ ...service, status: isDrained ? "maintenance" : stateOf(service.checks) }))
    .sort(worstFirst);
  const status = isDrained ? "maintenance" : node ? statusOf(checks) : "unknown";
  const absent = isDrained ? "in maintenance, stopped" : live.isFiltered ? `not ${visible()}` : "not registered";
  const about = node ? `${WORDS[status]}, ${count(services.length, "instance")}, ${node.Address}` : listed && !listed.message && absent;
  const maintenance = !REMOTE && html`<${Maintenance} node=${node?.Node ?? name} checks=${ofHost} isDrained=${isDrained} />`;
  return html`
    <p class="path"><a href="#/nodes">Nodes</a></p>
    <${Page} what="Node" live=${live} title=${html`<${Verdict} status=${status} text=${name} about=${about} />`}>
      ${() => (!node ? maintenance : html`
        ${pairs(node.Meta).length > 0 && html`<section><${Labels} values=${pairs(node.Meta)} /></section>`}
        ${isSilent && status !== "maintenance" && !REMOTE && html`<p class="note">If this host is permanently gone, remove it with its services: <code>raftreg forget ${shellWord(name)}</code></p>`}
        <section><h2>Checks of the host</h2><div class="card"><${CheckList} checks=${ofHost} />${maintenance}</div></section>
        <section><h2>Instances</h2>
          ${services.length
            ? html`<${Some} rows=${services}>${(rows) => html`<${Instances} rows=${rows} node=${node} ofHost=${ofHost} isDrained=${isDrained} total=${services.length} />`}<//>`
            : html`<${Empty} unit="instance" live=${live}>No service runs on this node.<//>`}
        </section>`)}
    <//>`;
}

function Instances({ rows, node, ofHost, isDrained, total }) {
  return html`<table class="checks" aria-rowcount=${total + 1}>
    <thead><tr><th>Service</th><th>Status</th><th>Checks</th></tr></thead>
    <tbody>${rows.map((service) => html`<tr key=${service.ID}>
      <th scope="row"><a href=${path`#/services/${service.Service}`}>${service.Service}</a>
        <div class="quiet">${service.ID !== service.Service && `${service.ID} · `}${address(service.Address || node.Address, service.Port)}</div></th>
      <td><${State} status=${service.status} /></td>
      <td><${CheckList} checks=${service.checks} />
        ${!REMOTE && html`<${Maintenance} node=${node.Node} service=${service} checks=${[...ofHost, ...service.checks]} isDrained=${isDrained} />`}</td>
    </tr>`)}</tbody>
  </table>`;
}

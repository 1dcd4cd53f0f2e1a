// What can be done to an instance: maintenance, and its removal. An instance with an agent belongs to that agent.

import { html, useState } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { HOST_CHECK, shellWord } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const checkIdOf = (service) => `_service_maintenance:${service.ID}`;
const hostCheckOf = (checks) => checks.find((check) => check.CheckID === HOST_CHECK);
const put = (target, body) => ask(target, { method: "PUT", body: JSON.stringify(body) });

export const isInMaintenance = ({ Service, Checks }) => Checks.some((check) => check.CheckID === checkIdOf(Service));

/**
 * Start or end of maintenance. The page can ask only the agent that serves it, so it names the command for other hosts.
 * Without an agent, the check is written to the catalog.
 */
export function Maintenance({ entry }) {
  const { Node: { Node: node }, Service: service } = entry;
  const [run, outcome] = useWrites();
  const [ownNode, setOwnNode] = useState(null); // of the agent that serves the page; "": not known
  const lack = useLack("service", service.Service);
  const hasAgent = Boolean(hostCheckOf(entry.Checks));
  const isOn = isInMaintenance(entry);
  const look = () => hasAgent && ownNode === null && ask("agent/self").then(({ data }) => setOwnNode(data.Config.NodeName), () => setOwnNode(""));
  const check = { Node: node, CheckID: checkIdOf(service) };
  const change = () => run("", () => {
    if (hasAgent) return put(path`agent/service/maintenance/${service.ID}?enable=${!isOn}`);
    if (isOn) return put("catalog/deregister", check);
    const Check = { ...check, Name: "Service Maintenance Mode", ServiceID: service.ID, Status: "critical" };
    return put("catalog/register", { Node: node, SkipNodeUpdate: true, Check });
  }, isOn);
  return html`<details class="action maintenance" onToggle=${look}><summary>Maintenance</summary>
    ${!hasAgent || ownNode === node
      ? html`<div class="row">${isOn
          ? html`<button disabled=${lack} onClick=${change}>End maintenance</button>`
          : html`<${Asking} label="Start maintenance" question="${service.ID} is excluded from discovery until you end maintenance." sure="Start it" lack=${lack} run=${change} />`}
          <${Lack} text=${lack} /></div>${outcome}`
      : ownNode !== null && html`<p>The agent of ${node} ${isOn ? "ends" : "starts"} it. Use its web page, or run there:</p>
          <pre class="command">raftreg maint --${isOn ? "disable" : "enable"} --service ${shellWord(service.ID)}</pre>`}
  </details>`;
}

/** Removal of an instance that is gone for good. A running agent would register it again. */
export function Gone({ entry: { Node: { Node: node }, Service: service, Checks: checks }, reload }) {
  const [run, outcome] = useWrites();
  const lack = useLack("service", service.Service);
  const command = `raftreg services deregister ${shellWord(service.ID)}`;
  const remove = () => run("Removed.", async () => {
    await put("catalog/deregister", { Node: node, ServiceID: service.ID });
    reload();
  });
  return html`<details class="action gone"><summary>Deregister</summary>
    ${hostCheckOf(checks)?.Status === "passing"
      ? html`<p>The agent of ${node} would register this instance again. Remove it there:</p><pre class="command">${command}</pre>`
      : html`<div class="row"><${Asking} label="Remove this instance" question="Remove ${service.ID} on ${node} from the registry?"
          sure="Remove it" lack=${lack} run=${remove} /><${Lack} text=${lack} /></div>
          <p>Equivalent command:</p><pre class="command">${command} --node ${shellWord(node)}</pre>${outcome}`}
  </details>`;
}

// What can be done to an instance: maintenance, and its removal. An instance with an agent belongs to that agent.

import { html } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { HOST_CHECK, shellWord } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const checkIdOf = (service) => `_service_maintenance:${service.ID}`;
const hostCheckOf = (checks) => checks.find((check) => check.CheckID === HOST_CHECK);
const put = (target, body) => ask(target, { method: "PUT", body: JSON.stringify(body) });

export const isInMaintenance = ({ Service, Checks }) => Checks.some((check) => check.CheckID === checkIdOf(Service));

/** Start or end of maintenance. The leader refuses the last instances. Without an agent, the check is written to the catalog. */
export function Maintenance({ entry }) {
  const { Node: { Node: node }, Service: service } = entry;
  const [run, outcome] = useWrites();
  const lack = useLack("service", service.Service);
  const hasAgent = Boolean(hostCheckOf(entry.Checks));
  const isOn = isInMaintenance(entry);
  const check = { Node: node, CheckID: checkIdOf(service) };
  const change = () => run("", () => {
    if (hasAgent) return ask(path`drain/${node}?service=${service.ID}`, { method: isOn ? "DELETE" : "PUT" });
    if (isOn) return put("catalog/deregister", check);
    const Check = { ...check, Name: "Service Maintenance Mode", ServiceID: service.ID, Status: "critical" };
    return put("catalog/register", { Node: node, SkipNodeUpdate: true, Check });
  }, isOn);
  const command = `raftreg maint --${isOn ? "disable" : "enable"} --node ${shellWord(node)} --service ${shellWord(service.ID)}`;
  return html`<details class="action maintenance"><summary>Maintenance</summary>
    <${Switch} isOn=${isOn} what=${service.ID} lack=${lack} run=${change} />
    ${hasAgent && html`<p>Equivalent command:</p><pre class="command">${command}</pre>`}${outcome}
  </details>`;
}

/** Start or end of the maintenance of a whole host, which needs an agent. */
export function HostMaintenance({ node, checks }) {
  const [run, outcome] = useWrites();
  const lack = useLack("node", node);
  const isOn = checks.some((check) => check.CheckID === "_node_maintenance");
  const change = () => run("", () => ask(path`drain/${node}`, { method: isOn ? "DELETE" : "PUT" }), isOn);
  return hostCheckOf(checks) && html`<details class="action maintenance"><summary>Maintenance</summary>
    <${Switch} isOn=${isOn} what=${node} lack=${lack} run=${change} />
    <p>Before a reboot, wait for open calls and locks:</p>
    <pre class="command">raftreg maint --enable --node ${shellWord(node)} --wait 10m</pre>${outcome}
  </details>`;
}

const Switch = ({ isOn, what, lack, run }) => html`<div class="row">${isOn
    ? html`<button disabled=${lack} onClick=${run}>End maintenance</button>`
    : html`<${Asking} label="Start maintenance" question="${what} is excluded from discovery until you end maintenance." sure="Start it" lack=${lack} run=${run} />`}
  <${Lack} text=${lack} /></div>`;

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

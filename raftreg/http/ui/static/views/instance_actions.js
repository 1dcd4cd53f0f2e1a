// What can be done to an instance: maintenance, and its removal. An instance with an agent belongs to that agent.

import { html, useState } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { HOST_CHECK, shellWord } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const hostCheckOf = (checks) => checks.find((check) => check.CheckID === HOST_CHECK);
const put = (target, body) => ask(target, { method: "PUT", body: JSON.stringify(body) });

/**
 * Start and end of the maintenance of a host, and of its instance `service` if there is one. `checks` has those of the host.
 * `isDrained`: the host is in maintenance although no check says so, because its agent has stopped.
 */
export function Maintenance({ node, service, checks, isDrained = false }) {
  const [isOpen, setOpen] = useState(false); // each switch asks for its permission
  const hasAgent = isDrained || Boolean(hostCheckOf(checks));
  const has = (id) => checks.some((check) => check.CheckID === id);
  const isHostOn = isDrained || has("_node_maintenance");
  const isOn = service && has(checkIdOf(service));
  return (service || hasAgent) && html`<details class="action maintenance" onToggle=${(event) => setOpen(event.target.open)}><summary>Maintenance</summary>
    ${isOpen && service && (isOn || !isHostOn) && html`<${Switch} node=${node} service=${service} isOn=${isOn} hasAgent=${hasAgent} />`}
    ${isOpen && hasAgent && html`<${Switch} node=${node} isOn=${isHostOn} hasAgent />`}
  </details>`;
}

const checkIdOf = (service) => `_service_maintenance:${service.ID}`;

/** The leader refuses the last instances of a service. Without an agent, the check is written to the catalog. */
function Switch({ node, service, isOn, hasAgent }) {
  const [run, outcome] = useWrites(isOn);
  const lack = useLack(...(service ? ["service", service.Service] : ["node", node]));
  const write = () => {
    if (hasAgent) return ask(path`drain/${node}` + (service ? path`?service=${service.ID}` : ""), { method: isOn ? "DELETE" : "PUT" });
    const check = { Node: node, CheckID: checkIdOf(service) };
    if (isOn) return put("catalog/deregister", check);
    const Check = { ...check, Name: "Service Maintenance Mode", ServiceID: service.ID, Status: "critical" };
    return put("catalog/register", { Node: node, SkipNodeUpdate: true, Check });
  };
  const change = () => run(write, { id: isOn, isSeen: (now) => now !== isOn });
  const what = service ? service.ID : `host ${node}`;
  const options = service ? ` --service ${shellWord(service.ID)}` : isOn ? "" : " --wait 10m";
  return html`<div class="row">${isOn
      ? html`<button disabled=${lack} onClick=${change}>End maintenance of ${what}</button>`
      : html`<${Asking} label="Start maintenance of ${what}" question="Discovery excludes ${what} until you end maintenance." sure="Start it" lack=${lack} run=${change} />`}
    <${Lack} text=${lack} /></div>${outcome}
    ${hasAgent && html`<p>${service || isOn ? "Equivalent command:" : "Before a reboot, wait for open calls and locks:"}</p>
      <pre class="command">raftreg maint --${isOn ? "disable" : "enable"} --node ${shellWord(node)}${options}</pre>`}`;
}

/** Removal of an instance that is gone for good. A running agent would register it again. */
export function Gone({ entry: { Node: { Node: node }, Service: service, Checks: checks }, reload }) {
  const [run, outcome] = useWrites();
  const lack = useLack("service", service.Service);
  const command = `raftreg services deregister ${shellWord(service.ID)}`;
  const remove = () => run(() => put("catalog/deregister", { Node: node, ServiceID: service.ID }), { verb: "removed", after: reload });
  return html`<details class="action gone"><summary>Deregister</summary>
    ${hostCheckOf(checks)?.Status === "passing"
      ? html`<p>The agent of ${node} would register this instance again. Remove it there:</p><pre class="command">${command}</pre>`
      : html`<div class="row"><${Asking} label="Remove this instance" question="Remove ${service.ID} on ${node} from the registry?"
          sure="Remove it" lack=${lack} run=${remove} /><${Lack} text=${lack} /></div>
          <p>Equivalent command:</p><pre class="command">${command} --node ${shellWord(node)}</pre>${outcome}`}
  </details>`;
}

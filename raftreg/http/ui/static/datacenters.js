// The parts of the page about other datacenters. `names` are all datacenters, the own one first.

import { html, useRef } from "./vendor/preact.js";
import { REMOTE, path } from "./api.js";
import { duration, whole } from "./figures.js";
import { isStale } from "./live.js";
import { Labels, State, address, count, useLive, worst } from "./parts.js";

const NOTES_MAX = 5;

/** Return the address of a place in the page for a datacenter; "" is the own one. */
const urlOf = (name, hash) => `./${name && path`?dc=${name}`}${hash}`;

/** Read repeatedly without a long request, which the view has already. */
const usePolled = (first, ...others) => useLive({ path: first, isPolled: true }, ...others);

/** A change loads the page anew, so that no data of one datacenter remain under the name of another. */
export function Selector({ names: [own, ...others] }) {
  if (REMOTE === own) location.replace(urlOf("", location.hash));
  const change = ({ target }) => {
    location.assign(urlOf(target.value, location.hash));
    target.value = REMOTE; // the button "back" may restore this document
  };
  return html`<label class="datacenter"><span>Datacenter</span><select value=${REMOTE} onChange=${change}>
    <option value="">${own ? `${own} (local)` : "local"}</option>
    ${[...new Set([...others, REMOTE])].filter(Boolean).map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
  </select></label>`;
}

/** Replaces a view that exists only for the own datacenter. */
export const Unavailable = () => html`
  <div class="top"><h1 tabindex="-1">Not available for ${REMOTE}</h1></div>
  <p class="note" role="alert">This page shows only the <a href="#/services">services</a> and <a href="#/nodes">nodes</a> of another datacenter.
    ${" "}Open the page at a host of ${REMOTE}, or <a href=${urlOf("", location.hash)}>show this view for the local datacenter</a>.</p>`;

/** The other datacenters, as the server that answers sees them. */
export function Others() {
  const { answers, outage } = usePolled("datacenters");
  const rows = answers?.[0].data?.Datacenters;
  if (!rows?.length || (outage && outage.status !== 503)) return null; // the route needs no leader
  return html`<section aria-label="Other datacenters"><h2>Other datacenters</h2><table class="numbers remote">
    <thead><tr><th>Datacenter</th><th class="left">State</th><th title="Round-trip time">RTT</th><th>Age of the copy</th><th class="wide">Instances</th></tr></thead>
    <tbody>${rows.map((row) => html`<tr key=${row.Name}>
      <th scope="row"><a href=${urlOf(row.Name, "#/services")}>${row.Name}</a></th>
      <td class="left"><${State} status=${row.State === "up" ? "passing" : "critical"} word=${row.State} /><div class="quiet small">${row.Reason}</div></td>
      <td>${row.RTTSeconds === null ? "–" : duration(row.RTTSeconds * 1_000)}</td>
      <td>${row.AgeSeconds === null ? "no copy yet" : duration(row.AgeSeconds * 1_000)}</td>
      <td class="wide">${row.Instances.toLocaleString("en")}</td>
    </tr>`)}</tbody>
  </table></section>`;
}

/** Notes about the services that fail over now. `services` are the rows of `health/services`. */
export function Failovers({ names, services, isFiltered }) {
  const resolvers = usePolled("config/service-resolver").answers?.[0].data ?? [];
  const usable = new Map(services.map((row) => [row.Name.toLowerCase(), row.Passing + row.Warning]));
  const isRemote = ({ Datacenters, Targets }) => Datacenters?.length || Targets?.some((target) => target.Datacenter);
  const failing = resolvers.filter(({ Name, Failover: rules }) => Object.values(rules ?? {}).some(isRemote) && !(usable.get(Name.toLowerCase()) ?? isFiltered));
  return html`
    ${failing.slice(0, NOTES_MAX).map(({ Name }) => html`<${Failover} key=${Name} names=${names} name=${Name} isDead isGone=${!usable.has(Name.toLowerCase())} isBrief />`)}
    ${failing.length > NOTES_MAX && html`<p class="note">${count(failing.length - NOTES_MAX, "more service")} with failover and no healthy instance here.</p>`}`;
}

/**
 * The failover of a service, if it leads to another datacenter. `isDead`: no local instance can take calls.
 * `isGone`: no local instance is registered. `isBrief` leaves out the table of targets.
 */
export function Failover({ names: [own], name, ...state }) {
  const chain = usePolled(path`discovery-chain/${name}`).answers?.[0].data?.Chain;
  const resolvers = Object.values(chain?.Nodes ?? {}).map((node) => node.Resolver)
    .filter((resolver) => resolver?.Failover && chain.Targets[resolver.Target].Service.toLowerCase() === name.toLowerCase());
  const targets = [...new Set(resolvers.flatMap((resolver) => resolver.Failover.Targets))].map((id) => {
    const datacenter = chain.Targets[id].Datacenter.toLowerCase();
    return { ...chain.Targets[id], remote: [own, chain.Datacenter.toLowerCase()].includes(datacenter) ? "" : datacenter };
  });
  return targets.some((target) => target.remote) && html`<${Targets} key=${JSON.stringify(targets)} ...${{ own, name, targets, ...state }} />`;
}

/** Return the two reads of a target. A service may have registered only its sidecars. */
function readsOf({ Service, Subset, remote }) {
  const query = path`stale&dc=${remote}&filter=${Subset?.Filter ?? ""}`;
  return [path`health/service/${Service}?sidecars&` + query, path`health/connect/${Service}?` + query];
}

/** Return a target with the addresses that can take calls. Calls to another datacenter need mutual TLS. */
function stateOf(target, instances, sidecars) {
  const allowed = target.Subset?.OnlyPassing ? ["passing"] : ["passing", "warning"];
  const healthy = ((instances.data?.length ? instances.data : sidecars.data) ?? []).filter(({ Checks }) => allowed.includes(worst(Checks)));
  const usable = healthy.filter(({ Sidecar, Service }) => !target.remote || Sidecar || Service.Kind || Service.Connect?.Native);
  const isDown = Boolean(target.remote && instances.data) && isStale(instances);
  const problem = instances.message
    ?? (isDown ? `${target.remote} is down${instances.ageMs ? `: these data are ${whole(instances.ageMs)} old` : ""}` : null)
    ?? (usable.length < healthy.length && `${count(healthy.length - usable.length, "instance")} without a sidecar can't be called from here`);
  return { ...target, isDown, problem, addresses: usable.map(({ Node, Service }) => address(Service.Address || Node.Address, Service.Port)) };
}

function Targets({ own, name, targets, isDead, isGone, isBrief }) {
  // The failure of the first read would hide the others, so it is a local one.
  const { answers } = usePolled(isGone ? path`health/connect/${name}` : "status/leader?stale", ...targets.flatMap(readsOf));
  const wasActive = useRef(false);
  if (!answers) return null;
  const hasOnlySidecars = Array.isArray(answers[0].data) && answers[0].data.some(({ Checks }) => worst(Checks) !== "critical");
  const isActive = isDead && !hasOnlySidecars;
  wasActive.current ||= isActive;
  const rows = targets.map((target, at) => stateOf(target, answers[2 * at + 1], answers[2 * at + 2]));
  const usable = rows.filter((row) => row.addresses.length);
  const chosen = isActive && (usable.find((row) => !row.isDown) ?? usable[0]);
  const link = ({ Service, ServiceSubset, remote }) => html`<a href=${urlOf(remote, path`#/services/${Service}`)}>
    ${(ServiceSubset || Service !== name) && `${Service} ${ServiceSubset ?? ""} in `}${remote || own}</a>`;
  const service = isBrief ? html`<a href=${path`#/services/${name}`}>${name}</a>` : name;
  const note = isActive && html`<p class="note failover ${chosen && !chosen.isDown ? "" : "bad"}" role="status">${chosen
    ? html`<strong>${service} fails over to ${link(chosen)}:</strong> ${count(chosen.addresses.length, "healthy instance")} there${chosen.remote && `, none in ${own}`}. ${chosen.isDown && `${chosen.problem}.`}`
    : html`<strong>${service} can't fail over:</strong> no healthy instance is known in ${own} or at a failover target.`}</p>`;
  if (isBrief) return note;
  return html`${note}<section aria-label="Failover">
    <div class="row spread"><h2>Failover</h2>${!isActive && html`<${State} status="passing" word="${name} is ${wasActive.current ? "back" : "served"} in ${own}" />`}</div>
    <table class="checks cards remote"><thead><tr><th>Target</th><th>Status</th><th>Healthy instances</th></tr></thead>
      <tbody>${rows.map((row) => html`<tr key=${row.ID}>
        <th scope="row">${link(row)}</th>
        <td><${State} ...${row.isDown || !row.addresses.length ? { status: "critical", word: row.isDown ? "down" : "unavailable" }
          : row === chosen ? { status: "running", word: "active" } : { status: "passing", word: "standby" }} /></td>
        <td>${row.addresses.length ? html`<${Labels} values=${row.addresses} chars=${54} />` : "None"}<div class="quiet small">${row.problem}</div></td>
      </tr>`)}</tbody>
    </table>
  </section>`;
}

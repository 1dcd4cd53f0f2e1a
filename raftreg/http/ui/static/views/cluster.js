// The servers of the registry: are they healthy, may one stop, is there space on their disks, and are there backups?

import { html } from "../vendor/preact.js";
import { NO_LEADER } from "../live.js";
import { Page, State, Verdict, count, useLive } from "../parts.js";

// 429 says that a server is unhealthy. Its body is the same.
const HEALTH = { path: "operator/autopilot/health", accept: [429] };
const FREE_MIN = 0.1; // below this share, a disk is nearly full
const SLOW_SYNC_MS = 100; // each write waits for a sync
const size = new Intl.NumberFormat("en", { style: "unit", unit: "gigabyte", maximumSignificantDigits: 3 });

export function Cluster({ datacenters }) {
  const live = useLive(HEALTH, "health/checks/consul"); // only the second answer tells the age of stale data
  const health = live.answers?.[0].data;
  const verdict = live.outage ? outageOf(live.outage, health) : health && verdictOf(health);
  return html`<${Page} what="Servers" live=${live} title=${verdict && html`<${Verdict} ...${verdict} />`}>
    ${() => html`<${Servers} servers=${health.Servers} isOld=${Boolean(live.outage)} />`}
  <//>${datacenters && html`<${datacenters.Others} />`}`;
}

/** Without a leader, nobody knows the health of the servers. */
function outageOf({ message }, health) {
  if (message !== NO_LEADER) return { status: "unknown", text: "The state of the registry is unknown" };
  const voters = health?.Servers.filter((server) => server.Voter).length;
  const needed = voters ? `${Math.floor(voters / 2) + 1} of the ${voters} servers` : "a majority of the servers";
  return { status: "critical", text: "The registry has stopped", about: `No quorum: it accepts no writes until ${needed} run and reach each other` };
}

function verdictOf({ Healthy, FailureTolerance, Servers, ExpiryHold: hold }) {
  if (hold) {
    const when = hold.LeftSeconds ? `in ${hold.LeftSeconds} s` : "now";
    const about = `They stay in discovery because ${hold.Reason}. If nothing changes, they begin to leave it ${when}`;
    return { status: "critical", text: `${hold.SilentHosts} of ${hold.Hosts} hosts are silent`, about };
  }
  const busy = Servers.filter((server) => server.Overload);
  if (Healthy && busy.length) {
    const about = busy.map((server) => `${server.Name}: ${server.Overload}`).join("; ");
    return { status: "warning", text: `${count(busy.length, "server")} of ${Servers.length} overloaded`, about };
  }
  const bad = Servers.filter((server) => !server.Healthy).length;
  const full = Servers.filter(isNearlyFull).map((server) => server.Name);
  const failing = Servers.find((server) => server.Backup?.Problem);
  if (Healthy && !full.length && failing) {
    return { status: "warning", text: `Backups of ${failing.Name} fail`, about: failing.Backup.Problem };
  }
  const text = bad
    ? `${count(bad, "server")} of ${Servers.length} unhealthy`
    : full.length ? `The disk of ${full.join(" and ")} is nearly full` : "The registry is healthy";
  const about = FailureTolerance
    ? `${count(FailureTolerance, "server")} may fail without loss of quorum`
    : Servers.length === 1 ? "Single server: no fault tolerance" : "If one more server fails, quorum is lost";
  const status = Healthy && !full.length ? "passing" : FailureTolerance || Healthy ? "warning" : "critical";
  return { status, text, about };
}

const isNearlyFull = (server) => server.DiskFreeBytes < FREE_MIN * server.DiskTotalBytes;

function Servers({ servers, isOld }) {
  const newest = Math.max(...servers.map((server) => server.LastIndex));
  const areOnDisk = servers.some((server) => server.DiskTotalBytes); // not with `raftreg dev`
  const haveBackups = servers.some((server) => server.Backup);
  return html`<section><h2>Servers</h2><table class="numbers">
    <thead><tr><th>Server</th><th class="left">Status</th><th class="left">Role</th><th class="wide">Last contact</th><th class="wide">Behind</th>
      ${areOnDisk && html`<th>Disk free</th><th class="wide" title="99th percentile of the fsync time of the Raft log in the last minute">Log sync, p99</th>`}
      ${haveBackups && html`<th>Backup</th>`}</tr></thead>
    <tbody>${servers.map((server) => html`<tr key=${server.ID}>
      <th scope="row">${server.Name}<div class="quiet">${server.Address}</div></th>
      <td class="left">${isOld
        ? html`<${State} status="unknown" word="unknown" />`
        : html`<${State} status=${server.Healthy ? "passing" : "critical"} word=${server.Healthy ? "healthy" : "unhealthy"} />`}</td>
      <td class="left">${server.Leader ? "leader" : server.Voter ? "voter" : "non-voter"}</td>
      <td class="wide">${server.Leader || isOld ? "" : contact(server.LastContact)}</td>
      <td class="wide">${!isOld && count(newest - server.LastIndex, "entry", "entries")}</td>
      ${areOnDisk && html`<td class=${isNearlyFull(server) ? "critical" : ""}>${disk(server)}</td>
        <td class="wide ${server.FsyncP99Ms > SLOW_SYNC_MS ? "warning" : ""}">${server.FsyncP99Ms ? `≤ ${server.FsyncP99Ms} ms` : "–"}</td>`}
      ${haveBackups && html`<td class=${server.Backup?.Problem ? "warning" : ""} title=${server.Backup?.Problem}>${backup(server.Backup)}</td>`}
    </tr>`)}</tbody>
  </table></section>`;
}

function disk({ DiskFreeBytes: free, DiskTotalBytes: total }) {
  return total ? html`${size.format(free / 1e9)}<span class="wide"> of ${size.format(total / 1e9)}</span>` : "unknown";
}

function backup(found) {
  if (!found) return "–";
  const minutes = Math.floor(found.AgeSeconds / 60);
  const age = found.AgeSeconds === null ? "none yet" : minutes < 120 ? `${minutes} min old` : `${Math.floor(minutes / 60)} h old`;
  return found.Problem ? `failing, ${age}` : age;
}

/** Make "1 ms ago" of "1.234ms". */
function contact(text) {
  const ms = parseFloat(text);
  if (Number.isNaN(ms)) return text;
  return ms < 1_000 ? `${ms.toFixed(0)} ms ago` : `${(ms / 1_000).toFixed(0)} s ago`;
}

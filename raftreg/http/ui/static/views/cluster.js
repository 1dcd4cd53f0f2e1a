// The servers of the registry: are they healthy, may one stop, is there space on their disks, and are there backups?

import { html } from "../vendor/preact.js";
import { NO_LEADER } from "../live.js";
import { Page, State, Verdict, count, useLive } from "../parts.js";
import { Problems, useProblems, verdictOfList } from "../problems.js";

// 429 says that a server is unhealthy. Its body is the same.
const HEALTH = { path: "operator/autopilot/health", accept: [429] };
const size = new Intl.NumberFormat("en", { style: "unit", unit: "gigabyte", maximumSignificantDigits: 3 });

export function Cluster({ datacenters }) {
  const live = useLive(HEALTH, "health/checks/consul"); // only the second answer tells the age of stale data
  const health = live.answers?.[0].data;
  const problems = useProblems({ holds: (row) => !row.Subject.startsWith("service ") });
  const verdict = live.outage ? outageOf(live.outage, health) : health && verdictOf(health, problems);
  return html`<${Page} what="Servers" live=${live} title=${verdict && html`<${Verdict} ...${verdict} isOfOutage />`}>
    ${() => html`<${Problems} ...${problems} /><${Servers} servers=${health.Servers} problems=${problems.rows} isOld=${Boolean(live.outage)} />`}
  <//>${datacenters && html`<${datacenters.Others} />`}`;
}

/** Without a leader, nobody knows the health of the servers. */
function outageOf({ message }, health) {
  if (message !== NO_LEADER) return { status: "unknown", text: "The state of the registry is unknown" };
  const voters = health?.Servers.filter((server) => server.Voter).length;
  const needed = voters ? `${Math.floor(voters / 2) + 1} of the ${voters} servers` : "a majority of the servers";
  return { status: "critical", text: "The registry has stopped", about: `No quorum: it accepts no writes until ${needed} run and reach each other` };
}

function verdictOf({ Healthy, FailureTolerance, Servers }, problems) {
  const about = FailureTolerance
    ? `${count(FailureTolerance, "server")} may fail without loss of quorum`
    : Servers.length === 1 ? "Single server: no fault tolerance" : "If one more server fails, quorum is lost";
  if (Healthy) return { ...verdictOfList(problems, "The registry is healthy"), about };
  const bad = Servers.filter((server) => !server.Healthy).length;
  return { status: FailureTolerance ? "warning" : "critical", text: `${count(bad, "server")} of ${Servers.length} unhealthy`, about };
}

function Servers({ servers, problems, isOld }) {
  const has = (server, code) => problems.some((row) => row.Code === code && row.Subject === `server ${server.Name}`);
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
      ${areOnDisk && html`<td class=${has(server, "disk_nearly_full") ? "critical" : ""}>${disk(server)}</td>
        <td class="wide ${has(server, "disk_slow") ? "warning" : ""}">${server.FsyncP99Ms ? `≤ ${server.FsyncP99Ms} ms` : "–"}</td>`}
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

// Sessions: who holds locks, and what ends them.

import { html } from "../vendor/preact.js";
import { path } from "../api.js";
import { span } from "../figures.js";
import { Empty, HOST_CHECK, Page, Some, count, useLive } from "../parts.js";

export function Sessions() {
  const live = useLive("session/list");
  return html`<${Page} what="Sessions" live=${live}>${([{ data }]) => html`<section>${data.length
    ? html`<h2>${count(data.length, "session")}</h2><${Some} rows=${data}>${(rows) => html`<${Table} rows=${rows} total=${data.length} />`}<//>`
    : html`<${Empty} unit="session" live=${live}>No session exists. Programs create one to hold a lock: <code>raftreg lock</code><//>`}
  </section>`}<//>`;
}

function Table({ rows, total }) {
  return html`<table class="sessions" aria-rowcount=${total + 1}>
    <thead><tr><th>Session</th><th>Node</th><th>Expires</th><th class="wide">Keys on expiry</th></tr></thead>
    <tbody>${rows.map((session) => html`<tr key=${session.ID}>
      <th scope="row">${session.Name}<div class="quiet"><code>${session.ID}</code></div></th>
      <td><a href=${path`#/nodes/${session.Node}`}>${session.Node}</a></td>
      <td>${ends(session).map((text) => html`<div key=${text}>${text}</div>`)}</td>
      <td class="wide">${session.Behavior === "delete" ? "deleted" : "unlocked"}</td>
    </tr>`)}</tbody>
  </table>`;
}

function ends({ TTL, NodeChecks, ServiceChecks }) {
  const checks = [...(NodeChecks ?? []), ...(ServiceChecks ?? []).map((check) => check.ID)];
  const texts = checks.map((id) => (id === HOST_CHECK ? "if the host is down" : `if the check ${id} fails`));
  if (parseFloat(TTL)) texts.unshift(`after ${span(TTL)} without a renewal`);
  return texts.length ? texts : ["when it is destroyed"];
}

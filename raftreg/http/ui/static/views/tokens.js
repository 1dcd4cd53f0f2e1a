// Tokens of access control with their permissions. Secrets are never shown.

import { html } from "../vendor/preact.js";
import { CALLER } from "../api.js";
import { moment } from "../figures.js";
import { Labels, Page, Search, Some, count, useLive, useSearchText } from "../parts.js";

export function Tokens() {
  const mode = useLive(CALLER).answers?.[0].data?.AccessControl ?? "off";
  const live = useLive(mode === "off" ? CALLER : "acl/tokens"); // without access control, that list is refused
  return html`<${Page} what="Tokens" live=${live}>${([{ data }]) => html`<section>
    ${Array.isArray(data) && html`<${List} tokens=${data} />`}
    ${mode === "audit" && html`<p class="hint">Access control is in audit mode: it counts missing permissions, and denies nothing.</p>`}
    ${data.AccessControl === "off" && html`<p class="empty">Access control is off: everybody who can reach the API may read and change everything.</p>`}
  </section>`}<//>`;
}

const grants = ({ Policies, Roles, ServiceIdentities, NodeIdentities, TemplatedPolicies }) => [
  ...(Policies ?? []).map(({ Name }) => `policy ${Name}`),
  ...(Roles ?? []).map(({ Name }) => `role ${Name}`),
  ...(ServiceIdentities ?? []).map(({ ServiceName }) => `service ${ServiceName}`),
  ...(NodeIdentities ?? []).map(({ NodeName }) => `node ${NodeName}`),
  ...(TemplatedPolicies ?? []).map(({ TemplateName, TemplateVariables }) => `${TemplateName} ${TemplateVariables?.Name ?? ""}`.trim()),
];

function List({ tokens }) {
  const [text, setText] = useSearchText();
  const shown = tokens.filter((row) => [row.Description, row.AccessorID, ...grants(row)].join("\n").toLowerCase().includes(text.toLowerCase()));
  return html`
    <div class="row spread"><h2>${count(tokens.length, "token")}</h2><${Search} text=${text} change=${setText} what="tokens" hint="Description, id or policy" /></div>
    ${shown.length ? html`<${Some} rows=${shown}>${(rows) => html`<table aria-rowcount=${shown.length + 1}>
      <thead><tr><th>Token</th><th>Permissions</th><th class="wide">Expires</th></tr></thead>
      <tbody>${rows.map((row) => html`<tr key=${row.AccessorID}>
        <th scope="row">${row.Description}<div class="quiet">id <code>${row.AccessorID}</code></div></th>
        <td>${grants(row).length ? html`<${Labels} values=${grants(row)} />` : "none"}</td>
        <td class="wide">${moment(row.ExpirationTime) || "never"}</td>
      </tr>`)}</tbody>
    </table>`}<//>` : html`<p class="empty">No token matches this search.</p>`}`;
}

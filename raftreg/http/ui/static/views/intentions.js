// Intentions: may one service call another? The answer, and the rules behind it.

import { html } from "../vendor/preact.js";
import { useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { Page, Some, State, count, useLive } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const KIND = "service-intentions";

export function Intentions({ params }) {
  const [source, destination] = [params.get("source") ?? "", params.get("destination") ?? ""];
  const isPair = Boolean(source && destination);
  const live = useLive("connect/intentions", ...(isPair ? [path`connect/intentions/check?source=${source}&destination=${destination}`] : []));
  const [rules, check] = live.answers ?? [];
  const submit = (event) => {
    event.preventDefault();
    const pair = new FormData(event.target);
    location.hash = path`#/intentions?source=${pair.get("source").trim()}&destination=${pair.get("destination").trim()}`;
  };
  return html`<${Page} what="Intentions" live=${live} title=${html`<h1 tabindex="-1">Who may call whom?</h1>`}>
    ${() => html`
      <section class="card">
        <form class="row" onSubmit=${submit}>
          <label>May <input name="source" defaultValue=${source} placeholder="web" required autocapitalize="off" spellcheck="false" aria-label="Calling service" /></label>
          <label>call <input name="destination" defaultValue=${destination} placeholder="api" required autocapitalize="off" spellcheck="false" aria-label="Called service" /></label>
          <button>Check</button>
        </form>
        ${isPair && check && html`<${Answer} source=${source} destination=${destination} check=${check} rules=${rules.data} />`}
      </section>
      <section>
        <h2>Rules</h2>
        ${rules.data.length
          ? html`<p class="quiet">The first matching rule applies.</p>
              <${Some} rows=${rules.data}>${(rows) => html`<${Rules} rows=${rows} total=${rules.data.length} />`}<//>`
          : html`<p class="empty">No rule ${live.isFiltered ? "is visible" : "exists"}. Check a pair of services to create one.</p>`}
      </section>`}
  <//>`;
}

function Answer({ source, destination, check, rules }) {
  const [run, outcome] = useWrites();
  const lack = useLack("intention", destination);
  const own = rules.find((rule) => rule.SourceName === source && rule.DestinationName === destination);
  const decide = (action) => () => run("", () => write(source, destination, action), `${source} ${destination} ${action}`);
  if (!check.data) return html`<p class="note bad" role="alert">${check.message}</p>`;
  const isAllowed = check.data.Allowed;
  return html`
    <p class="answer" role="status">${own?.Permissions?.length
      ? html`<${State} status="warning" word="It depends on the request:" /> ${count(own.Permissions.length, "rule")} for paths, headers or methods.`
      : html`<${State} status=${isAllowed ? "passing" : "critical"} word=${isAllowed ? "Yes" : "No"} />
          <span>${source} ${isAllowed ? "may" : "may not"} call ${destination}.</span>`}</p>
    ${!own?.Permissions?.length && html`<div class="row">
      <button disabled=${lack} title=${lack} onClick=${decide(isAllowed ? "deny" : "allow")}>${isAllowed ? "Deny" : "Allow"} these calls</button>
      ${own && html`<button disabled=${lack} title=${lack} onClick=${decide(null)}>Remove the rule for this pair</button>`}
      <${Lack} text=${lack} />
    </div>`}
    ${outcome}`;
}

/**
 * Set the rule for a pair, or remove it (`action` is null). The other rules of the called service are in the same
 * entry, so the write names the version that it replaces. Returns the reason if it was refused, else "".
 */
async function write(source, destination, action) {
  const target = path`config/${KIND}/${destination}`;
  const { data } = await ask(target, { accept: [404] });
  const entry = data.Kind ? data : { Kind: KIND, Name: destination, Sources: [], ModifyIndex: 0 };
  const others = entry.Sources.filter((each) => each.Name !== source);
  const own = entry.Sources.find((each) => each.Name === source);
  const Sources = action ? [...others, { ...own, Name: source, Action: action }] : others;
  const cas = `cas=${entry.ModifyIndex}`;
  const done = Sources.length
    ? await ask(`config?${cas}`, { method: "PUT", body: JSON.stringify({ ...entry, Sources }) })
    : await ask(`${target}?${cas}`, { method: "DELETE" });
  return done.data === false ? "Not saved: somebody has changed the rules meanwhile. Please try again." : "";
}

function Rules({ rows, total }) {
  return html`<table class="rules" aria-rowcount=${total + 1}>
    <thead><tr><th>Caller</th><th>Called service</th><th>Calls</th><th class="wide">Description</th></tr></thead>
    <tbody>${rows.map((rule) => html`<tr key="${rule.SourceName}/${rule.DestinationName}">
      <th scope="row">${name(rule.SourceName)}</th>
      <td>${name(rule.DestinationName)}</td>
      <td><a href=${path`#/intentions?source=${rule.SourceName}&destination=${rule.DestinationName}`}><${State} ...${effect(rule)} /></a></td>
      <td class="wide">${rule.Description}</td>
    </tr>`)}</tbody>
  </table>`;
}

const name = (service) => (service === "*" ? "every service" : service);

function effect({ Action, Permissions }) {
  if (Permissions?.length) return { status: "warning", word: "depends on the request" };
  return Action === "allow" ? { status: "passing", word: "allowed" } : { status: "critical", word: "denied" };
}

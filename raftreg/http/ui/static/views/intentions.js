// Intentions: may one service call another? The answer, and the rules behind it.

import { html } from "../vendor/preact.js";
import { Owner, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { Empty, Page, Some, State, count, noneVisible, useLive } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const KIND = "service-intentions";
const EXCEPTIONS_SHOWN = 5;

/** Compare two names as the registry does. */
const isSame = (a = "", b = "") => a.toLowerCase() === b.toLowerCase();

export function Intentions({ params }) {
  const [source, destination] = [params.get("source") ?? "", params.get("destination") ?? ""];
  const peer = (params.get("peer") ?? "").toLowerCase();
  const caller = peer ? `peer:${peer}/${source}` : source;
  const isPair = Boolean(source && destination);
  const live = useLive("connect/intentions", ...(isPair ? [path`connect/intentions/check?source=${caller}&destination=${destination}`] : []));
  const [rules, check] = live.answers ?? [];
  const submit = (event) => {
    event.preventDefault();
    const pair = new FormData(event.target);
    location.hash = link(...["source", "destination", "peer"].map((field) => pair.get(field).trim()));
  };
  return html`<${Page} what="Intentions" live=${live} title=${html`<h1 tabindex="-1">Who may call whom?</h1>`}>
    ${() => html`
      <section class="card">
        <form class="row" onSubmit=${submit}>
          <label>May <input name="source" defaultValue=${source} placeholder="web" required autocapitalize="off" aria-label="Calling service" /></label>
          <label>call <input name="destination" defaultValue=${destination} placeholder="api" required autocapitalize="off" aria-label="Called service" /></label>
          <label>from datacenter <input name="peer" defaultValue=${peer} placeholder="optional: local, west" autocapitalize="off" /></label>
          <button>Check</button>
        </form>
        ${isPair && check && html`<${Answer} source=${source} peer=${peer} destination=${destination} check=${check} rules=${rules.data} />`}
      </section>
      <section>
        <h2>Rules</h2>
        ${rules.data.length
          ? html`<p class="quiet">The first matching rule applies.</p>
              <${Some} rows=${rules.data}>${(rows) => html`<${Rules} rows=${rows} total=${rules.data.length} />`}<//>`
          : html`<${Empty} unit="rule" live=${live}>No rule exists. Check a pair of services to create one.<//>`}
      </section>`}
  <//>`;
}

function Answer({ source, peer, destination, check, rules }) {
  const ofCalled = rules.filter((rule) => isSame(rule.DestinationName, destination));
  const own = ofCalled.find((rule) => isSame(rule.SourceName, source) && isSame(rule.SourcePeer ?? "", peer));
  const stored = (own ?? ofCalled[0])?.DestinationName ?? destination;
  const [run, outcome] = useWrites(own?.Action ?? null);
  const lack = useLack("intention", stored);
  const decide = (action) => () => run(() => write(source, peer, stored, action), { id: action, isSeen: (now) => now === action });
  if (!check.data) return html`<${Empty} unit="answer" live=${{}} answer=${check} />`;
  const { Allowed: isAllowed, Reason: reason } = check.data;
  return html`
    <p class="answer" role="status">${own?.Permissions?.length && !reason
      ? html`<${State} status="warning" word="It depends on the request:" /> ${count(own.Permissions.length, "rule")} for paths, headers or methods.`
      : html`<${State} status=${isAllowed ? "passing" : "critical"} word=${isAllowed ? "Yes" : "No"} />
          <span>${source}${place(peer)} ${isAllowed ? "may" : "may not"} call ${destination}${reason ? `: ${reason}` : exceptions(rules, source, peer, destination, isAllowed)}.</span>`}</p>
    ${!own?.Permissions?.length && html`<div class="row">
      ${!reason && html`<button disabled=${lack} title=${lack} onClick=${decide(isAllowed ? "deny" : "allow")}>${isAllowed ? "Deny" : "Allow"} these calls</button>`}
      ${own && html`<button disabled=${lack} title=${lack} onClick=${decide(null)}>Remove the rule for this pair</button>`}
      <${Lack} text=${lack} />
    </div>`}
    <${Background} key=${stored} destination=${stored} names=${[...new Set([...(["", "local"].includes(peer) ? [source] : []), destination])].filter((each) => each !== "*")} />
    ${!peer && html`<p class="quiet">The answer is for a caller in this datacenter. A rule without a datacenter covers all of them.</p>`}
    ${outcome}`;
}

/** Name the callers and called services within a `*` that an earlier rule treats differently, as the end of a sentence. */
function exceptions(rules, source, peer, destination, isAllowed) {
  const common = (asked, named) => (asked === "*" ? named : (named === "*" || isSame(asked, named)) && asked);
  const found = new Map();
  for (const rule of rules.filter(({ SourcePeer }) => !SourcePeer || isSame(SourcePeer, peer || "local"))) {
    const [from, to] = [common(source, rule.SourceName), common(destination, rule.DestinationName)];
    if (from === source && to === destination) break; // this rule has given the answer
    const pair = JSON.stringify([from, to]).toLowerCase();
    if (from && to && !found.has(pair)) found.set(pair, { from, to, verb: { allow: "may", deny: "may not" }[rule.Action] ?? "may, for some requests," });
  }
  const texts = [...found.values()].filter(({ verb }) => verb !== (isAllowed ? "may" : "may not")).map(({ from, to, verb }) => `${from} ${verb} call ${to}`);
  const more = texts.splice(EXCEPTIONS_SHOWN).length;
  return texts.length ? `, but ${texts.join("; ")}${more ? `; and ${count(more, "more exception")}` : ""}` : "";
}

/** The owner of the rules for `destination`, and the `names` without an instance: a rule also applies to a mistyped name. */
function Background({ destination, names }) {
  const entry = { path: path`config/${KIND}/${destination}`, accept: [404], isPolled: true };
  const { answers, isFiltered } = useLive(entry, ...names.map((each) => path`health/service/${each}?sidecars`));
  const missing = names.filter((_, at) => answers?.[at + 1].data?.length === 0);
  return html`${missing.map((each) => html`<p class="note missing" key=${each}>${isFiltered
    ? `${noneVisible(`service ${each}`).text}.` : `No service ${each} is registered. Check the spelling.`}</p>`)}<${Owner} entry=${answers?.[0].data} />`;
}

/**
 * Set the rule for a pair, or remove it (`action` is null). The other rules of the called service are in the same
 * entry, so the write names the version that it replaces. Returns the reason if it was refused, else the revision.
 */
async function write(source, peer, destination, action) {
  const target = path`config/${KIND}/${destination}`;
  const { data } = await ask(target, { accept: [404] });
  const entry = data.Kind ? data : { Kind: KIND, Name: destination, Sources: [], ModifyIndex: 0 };
  const { own = [], others = [] } = Object.groupBy(entry.Sources, (each) => (isSame(each.Name, source) && isSame(each.Peer, peer) ? "own" : "others"));
  const Sources = action ? [...others, { Name: source, Peer: peer || undefined, ...own[0], Action: action }] : others;
  const cas = `cas=${entry.ModifyIndex}`;
  const done = Sources.length
    ? await ask(`config?${cas}`, { method: "PUT", body: JSON.stringify({ ...entry, Sources }) })
    : await ask(`${target}?${cas}`, { method: "DELETE" });
  return done.data === false ? "somebody has changed the rules meanwhile. Please try again." : done.index;
}

function Rules({ rows, total }) {
  return html`<table class="rules" aria-rowcount=${total + 1}>
    <thead><tr><th>Caller</th><th>Called service</th><th>Calls</th><th class="wide">Description</th></tr></thead>
    <tbody>${rows.map((rule) => html`<tr key="${rule.SourcePeer}/${rule.SourceName}/${rule.DestinationName}">
      <th scope="row">${name(rule.SourceName)}${place(rule.SourcePeer)}</th>
      <td>${name(rule.DestinationName)}</td>
      <td><a href=${link(rule.SourceName, rule.DestinationName, rule.SourcePeer)}><${State} ...${effect(rule)} /></a></td>
      <td class="wide">${rule.Description}</td>
    </tr>`)}</tbody>
  </table>`;
}

const name = (service) => (service === "*" ? "every service" : service);
const place = (peer) => (peer ? ` in ${peer === "local" ? "this datacenter" : peer}` : "");
const link = (source, destination, peer) => path`#/intentions?source=${source}&destination=${destination}` + (peer ? path`&peer=${peer}` : "");

function effect({ Action, Permissions }) {
  if (Permissions?.length) return { status: "warning", word: "depends on the request" };
  return Action === "allow" ? { status: "passing", word: "allowed" } : { status: "critical", word: "denied" };
}

// Routing of one service: how its calls are split, who changed that, and the way back.

import { html, useEffect, useState } from "../vendor/preact.js";
import { Refusal, ask, kept, path } from "../api.js";
import { Asking, Owner, Warnings, useWrites } from "../actions.js";
import { operationOf, ownedLike } from "../difference.js";
import { ago, moment } from "../figures.js";
import { count, shellWord, subsetOf } from "../parts.js";
import { Lack, useLack } from "../rights.js";
import { shares, summary, target, who } from "./changes.js";
import { Rate } from "./traffic.js";

const SPLITTER = "service-splitter";
const RESOLVER = "service-resolver";
const WORDS = { [SPLITTER]: "split", "service-router": "routes", [RESOLVER]: "resolver", "service-defaults": "defaults" };
const CHANGES_SHOWN = 3;
const SUBSETS_MAX = 20; // whose instances are counted
const WHOLE = 10_000; // all calls, in hundredths of a percent

/** The changes that concern the routing of a service, of those of all entries with its name. */
export const routingChanges = (rows, name) => rows.filter((row) => row.Name === name && Object.hasOwn(WORDS, row.Kind));

/** Return the key in `kept` of the typed weights of a service. */
export const draftOf = (name) => `split ${name}`;

/** Return whether a service has routing of its own, now or before its last changes. */
export const isRouted = (splitter, changes) => splitter !== null || changes.some((row) => row.Kind !== "service-defaults");

/**
 * Card with the split of a service.
 *
 * `splitter` is its service-splitter, or null. `changes` are the newest changes of its routing, `calls` the
 * `Instances` of the traffic, `versions` those of the instances. `reload` is called after a write.
 * `isEditing` opens the form.
 */
export function Routing({ name, splitter, changes, calls, versions, reload, isEditing, edit }) {
  const [run, outcome] = useWrites({ revision: changes[0]?.Revision, legs: changes.find((row) => row.Kind === SPLITTER)?.Splits });
  const lack = useLack("service", name);
  const undo = useUndo(name, changes[0]?.Revision);
  const put = (to, body) => async () => (await ask(to, { method: "PUT", body }).finally(reload)).index;
  const hasSplit = (entry) => ({ legs }) => shares(legs ?? [], name) === shares(entry?.Splits ?? [], name);
  const takeBack = () => {
    const split = undo.Changes.find((change) => change.Kind === SPLITTER);
    run(put(path`mesh/rollback/${name}?cas=${undo.LastChange}`), { verb: "undone", isSeen: split && hasSplit(split.Entry) });
  };
  const close = (state) => {
    kept.delete(draftOf(name));
    edit(state);
  };
  const save = (Operations) => {
    const body = JSON.stringify({ Operations });
    run(put("mesh/config", body), { id: body, done: "Saved: the new split is active.", isSeen: hasSplit(Operations.at(-1).Write), after: () => close(false) });
  };
  // The undo arrives later, so it comes last: it must not take the place of a button under the pointer.
  return html`<section class="card routing" aria-label="Routing">
    ${splitter
      ? html`<${Split} legs=${splitter.Splits} name=${name} calls=${calls} />`
      : html`<div><h2>Traffic split</h2><p class="quiet">The calls to ${name} are not split.</p></div>`}
    ${isEditing
      ? html`<${Editor} name=${name} splitter=${splitter} versions=${versions} save=${save} cancel=${() => close(null)} />`
      : html`<div class="row">
          <button disabled=${lack} onClick=${() => edit(true)}>${splitter ? "Change the split…" : "Split the calls…"}</button>
          ${undo?.IsOfRollout && html`<a href=${path`#/rollouts/${name}`}>A rollout made the last change</a>`}
          ${undo?.Changes && !undo.IsOfRollout && html`<${Undo} changes=${undo.Changes} name=${name} lack=${lack} run=${takeBack} />`}
          <${Lack} text=${lack} />
        </div>`}
    ${!isEditing && undo?.reason && html`<p class="quiet">No undo is available: ${undo.reason}</p>`}
    <${Owner} entry=${splitter} />${outcome}
    ${changes.length > 0 && html`<${History} changes=${changes} />`}
  </section>`;
}

/** Ask what an undo would restore, or the `reason` why there is none, anew after each change. null: the registry does not tell. */
function useUndo(name, revision) {
  const [undo, setUndo] = useState(null);
  useEffect(() => {
    const end = new AbortController();
    if (revision) ask(path`mesh/rollback/${name}?dry-run`, { method: "PUT", signal: end.signal }).then(
      ({ data }) => setUndo(data),
      (error) => {
        if (error instanceof Refusal) setUndo(error.isDenial || error.isOutage ? null : { reason: error.message });
        else if (!end.signal.aborted) throw error;
      },
    );
    return () => end.abort();
  }, [name, revision]);
  return undo;
}

/** The button names the resulting split. That split may be new: the undo of a first split gives all calls to its first part. */
function Undo({ changes, name, lack, run }) {
  const split = changes.find((change) => change.Kind === SPLITTER);
  const what = `the last change of the ${changes.map((change) => WORDS[change.Kind]).join(" and ")}`;
  const result = split && (split.Entry ? `set ${shares(split.Entry.Splits, name)}` : "remove the split");
  return html`<${Asking} label=${split ? `Undo: ${result}` : `Undo ${what}`} question="Undo ${what} of ${name}${split ? `, and ${result}` : ""}?"
    sure="Undo it" lack=${lack} run=${run}><${Warnings} operations=${changes.map(operationOf)} /><//>`;
}

/** Return the calls to a part of the split. The name of a target begins with subset and service. */
function callsTo({ Service, ServiceSubset }, name, calls) {
  const start = `${ServiceSubset ? `${ServiceSubset}.` : ""}${Service || name}.default.default.`;
  return calls.filter((row) => row.Target.startsWith(start));
}

function Split({ legs, name, calls }) {
  const parts = legs.map((leg) => ({ leg, rows: callsTo(leg, name, calls) }));
  return html`<div class="split">
    <h2>Traffic split</h2>
    <div class="bar" aria-hidden="true">${legs.map((leg, at) => html`<i key=${at} style=${{ flexGrow: leg.Weight ?? 0 }} />`)}</div>
    <ul>${parts.map(({ leg, rows }, at) => html`<li key=${at}><strong>${shares([leg], name)}</strong>
      ${rows.length > 0 && html`<span class="quiet"> <${Rate} rows=${rows} /></span>`}</li>`)}</ul>
  </div>`;
}

function History({ changes }) {
  return html`<table class="plain"><caption class="unseen">Recent routing changes</caption>
    <tbody>${changes.slice(0, CHANGES_SHOWN).map((row) => html`<tr key="${row.Revision}/${row.Kind}">
      <td class="quiet" title=${moment(row.Time)}>${row.Time ? ago(row.Time) : "unknown time"}</td>
      <td>${who(row)}</td>
      <td><a href=${path`#/changes/${row.Kind}/${row.Name}/${row.Revision}`}>${WORDS[row.Kind]} ${summary(row.Kind === SPLITTER ? { ...row, Fields: [] } : row)}</a>
        ${row.Message && html`<span class="quiet"> · ${row.Message}</span>`}</td>
    </tr>`)}</tbody>
  </table>`;
}

/** Form for a new split. `base` is the splitter that the user has begun with: a newer one is not overwritten. */
function Editor({ name, splitter, versions, save, cancel }) {
  const draft = kept.get(draftOf(name));
  const [base, setBase] = useState(draft ? draft.base : splitter);
  const [legs, setLegs] = useState(null);
  const [defaults, setDefaults] = useState(null); // the entry to write first, if the calls are not HTTP yet
  const [error, setError] = useState("");
  useEffect(() => {
    const end = new AbortController();
    Promise.all([readLegs(name, base, versions, end.signal), readDefaults(name, end.signal)]).then(
      ([parts, entry]) => {
        setLegs(parts.map((leg) => ({ ...leg, text: draft?.texts.get(JSON.stringify(leg.fields)) ?? leg.text })));
        setDefaults(entry);
      },
      (reason) => {
        if (!end.signal.aborted) setError(reason.message);
      },
    );
    return () => end.abort();
  }, [base]);
  const back = html`<button type="button" onClick=${cancel}>Cancel</button>`;
  if (error) return html`<p class="note bad" role="alert">${error}</p><div class="row">${back}</div>`;
  if (!legs) return null;
  if (legs.length < 2) return html`<${Subsets} name=${name} version=${versions.at(-1)} /><div class="row">${back}</div>`;
  const left = WHOLE - legs.reduce((sum, leg) => sum + hundredths(leg), 0);
  const keep = (typed) => {
    kept.set(draftOf(name), { base, texts: new Map(typed.map((leg) => [JSON.stringify(leg.fields), leg.text])) });
    setLegs(typed);
  };
  const change = (at, text) => keep(legs.map((leg, other) => {
    if (at === other) return { ...leg, text };
    const rest = WHOLE - hundredths({ text });
    return legs.length === 2 && rest >= 0 && rest <= WHOLE ? { ...leg, text: String(rest / 100) } : leg;
  }));
  const Splits = legs.filter((leg) => leg.isOld || hundredths(leg)).map((leg) => ({ ...leg.fields, Weight: hundredths(leg) / 100 }));
  const added = legs.filter((leg) => leg.filter);
  const { resolver } = legs.at(-1);
  const subsets = added.length > 0 && {
    ...resolver, Subsets: { ...resolver.Subsets, ...Object.fromEntries(added.map((leg) => [leg.fields.ServiceSubset, { Filter: leg.filter }])) },
  };
  const operations = [defaults, subsets, { ...(base ?? ownedLike({}, resolver)), Kind: SPLITTER, Name: name, Splits }].filter(Boolean).map(writing);
  const submit = (event) => {
    event.preventDefault();
    save(operations);
  };
  const beginAnew = () => {
    setLegs(null); // at once: the old shares must not be saved over the new split
    kept.delete(draftOf(name));
    setBase(splitter);
  };
  const isOld = splitter?.ModifyIndex !== base?.ModifyIndex;
  return html`<form class="shares" onSubmit=${submit}>
    ${legs.map((leg, at) => html`<label key=${at}>
      <span>${target(leg.fields, name)}</span>
      <span><input type="number" min="0" max="100" step="0.01" required value=${leg.text} onInput=${(event) => change(at, event.target.value)} /> %</span>
      ${leg.healthy !== undefined && html`<span class=${leg.healthy || !hundredths(leg) ? "quiet" : "bad"}>
        ${leg.healthy ? count(leg.healthy, "healthy instance") : `no healthy instance${hundredths(leg) ? `: its calls ${leg.failover ? "go to its failover" : "fail"}` : ""}`}</span>`}
    </label>`)}
    ${subsets && html`<p class="quiet">Saving defines subsets by the version of the instances. Instances of other versions get no calls.</p>`}
    ${base?.Splits.some((leg) => leg.Raftreg) && html`<p class="quiet">A rollout made this split. If it still runs, your change ends it.</p>`}
    ${defaults && html`<label class="agreement"><input type="checkbox" required /> <span>${name} speaks HTTP. Only HTTP traffic can be split, so saving sets its protocol to http.</span></label>`}
    ${isOld && html`<p class="note" role="alert">Somebody has changed the split meanwhile. <button type="button" onClick=${beginAnew}>Load the current split</button></p>`}
    <div class="row">
      <button class="main" disabled=${isOld || left !== 0}>Save</button>${back}
      <span role="status" class="quiet">${left ? `${Math.abs(left) / 100} % ${left > 0 ? "are missing" : "too much"}` : ""}</span>
    </div>
    <${Warnings} operations=${operations} />
  </form>`;
}

/** Return an operation that writes an entry, unless there is a newer one. */
const writing = (entry) => ({ Write: entry, Cas: entry.ModifyIndex ?? 0 });

const hundredths = ({ text }) => Math.round(Number(text) * 100);

/**
 * Return the parts of a split: those of the present one, and the other subsets of the service with their resolver. If these
 * are too few, the `versions` of the instances follow, each with the `filter` of its new subset.
 */
async function readLegs(name, splitter, versions, signal) {
  const { data } = await ask(path`config/${RESOLVER}/${name}`, { accept: [404], signal });
  const resolver = data.Kind ? data : ownedLike({ Kind: RESOLVER, Name: name }, splitter);
  const { Subsets = {}, DefaultSubset, Failover = {} } = resolver;
  // The mark of a rollout is left out: it compares only its own splits.
  const legs = (splitter?.Splits ?? []).map(({ Raftreg, Weight = 0, ...fields }) => ({ fields, text: String(Weight), isOld: true }));
  const known = new Set(legs.filter(({ fields }) => !fields.Service || fields.Service === name).map(({ fields }) => fields.ServiceSubset));
  for (const ServiceSubset of Object.keys(Subsets)) if (!known.has(ServiceSubset)) legs.push({ fields: { ServiceSubset }, text: "0", resolver });
  const offered = legs.length < 2 ? new Map(versions.map(subsetOf).map((each) => [each.name, each.filter])) : [];
  for (const [ServiceSubset, filter] of offered) {
    const exists = Object.entries(Subsets).some(([other, { Filter }]) => other === ServiceSubset || Filter === filter);
    if (ServiceSubset && !exists) legs.push({ fields: { ServiceSubset }, text: "0", resolver, filter });
  }
  if (!splitter && legs.length) (legs.find(({ fields }) => fields.ServiceSubset === DefaultSubset) ?? legs[0]).text = "100";
  await Promise.all(legs.slice(0, SUBSETS_MAX).map(async (leg) => {
    const subset = !leg.fields.Service || leg.fields.Service === name ? Subsets[leg.fields.ServiceSubset] : null;
    leg.failover = Object.hasOwn(Failover, leg.fields.ServiceSubset) || "*" in Failover;
    if (subset || leg.filter) leg.healthy = await healthy(name, leg.filter ?? subset.Filter ?? "", signal);
  }));
  return legs;
}

/** Return the service-defaults that make the calls to a service HTTP; null if they are HTTP already. */
async function readDefaults(name, signal) {
  const { data } = await ask(path`discovery-chain/${name}`, { signal });
  if (["http", "http2", "grpc"].includes(data.Chain.Protocol)) return null;
  const found = await ask(path`config/service-defaults/${name}`, { accept: [404], signal });
  return { ...(found.data.Kind ? found.data : { Kind: "service-defaults", Name: name }), Protocol: "http" };
}

/** Count the healthy instances of a subset. A service may have registered only its sidecars. */
async function healthy(name, filter, signal) {
  for (const kind of ["service", "connect"]) {
    const { data } = await ask(path`health/${kind}/${name}?passing&filter=${filter}`, { signal });
    if (data.length) return data.length;
  }
  return 0;
}

/** How to define subsets, if there are too few for a split. */
function Subsets({ name, version }) {
  const { name: subset, filter } = subsetOf(version || "v2");
  return html`<p>A split needs subsets of the instances. This command defines one by the version, and gives it 10 % of the calls:</p>
    <pre class="command">raftreg mesh split ${shellWord(name)} ${subset}=10 --subset ${shellWord(`${subset}=${filter}`)}</pre>`;
}

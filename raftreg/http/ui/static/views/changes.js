// The timeline, and the changes of configuration: who changed what, the values before and after, and back again.

import { html, useState } from "../vendor/preact.js";
import { Asking, Owner, Warnings, useWrites } from "../actions.js";
import { ask, path, token } from "../api.js";
import { author } from "../author.js";
import { Overlap, difference, entryOf, operationOf, ownedLike, settings, undone } from "../difference.js";
import { ago, moment } from "../figures.js";
import { Empty, Page, Refused, Search, Some, useLive, useSearchText } from "../parts.js";
import { Lack, needOf, useLack } from "../rights.js";
import { Timeline } from "./history/timeline.js";
import { Undo } from "./history/undo.js";

const FIELDS_SHOWN = 3;
const SUBSETS = /^(Subsets|DefaultSubset)\b/; // fields of a resolver that select versions

export function Changes({ params }) {
  if (params.has("undo")) return html`<${Undo} index=${Number(params.get("undo"))} />`;
  if (params.has("config")) return html`<p class="path"><a href="#/changes">All changes</a></p><${Entries} />`;
  return html`<${Timeline} params=${params} Fallback=${Entries} />`;
}

/** The versions of configuration entries, which need no history. `note` is the reason why there is no timeline. */
function Entries({ note }) {
  const live = useLive("mesh/config/versions");
  const [text, setText] = useSearchText();
  const word = text.toLowerCase();
  const texts = ({ Kind, Name, Author, Message, Fields }) => [Kind, Name, Author, Message, ...Fields];
  const rows = (live.answers?.[0].data ?? []).filter((row) => texts(row).some((value) => value.toLowerCase().includes(word)));
  return html`<${Page} what="Changes" live=${live} title=${html`<h1 tabindex="-1">Recent changes</h1>`}>
    ${() => html`<section>
      <div class="row spread"><p class="quiet">Configuration and intentions</p>
        <${Search} text=${text} change=${setText} what="changes" hint="Service, author or field" /></div>
      ${rows.length
        ? html`<${Some} rows=${rows}>${(shown) => html`<${Table} rows=${shown} total=${rows.length} />`}<//>`
        : html`<${Empty} unit=${text ? "such change" : "change"} live=${live}>${text ? "No change matches this search." : "Nothing was changed yet."}<//>`}
      ${note && html`<p class="hint">Other changes are not shown: ${note}</p>`}
      <${You} />
    </section>`}
  <//>`;
}

/** `present`: the revision that the view is about, if all changes are of one entry. */
function Table({ rows, total, present }) {
  return html`<table class="changes" aria-rowcount=${total + 1}>
    <thead><tr>${!present && html`<th>Entry</th>`}<th>Change</th><th>Author</th></tr></thead>
    <tbody>${rows.map((row) => html`<tr key="${row.Revision}/${row.Kind}/${row.Name}" aria-current=${row.Revision === present ? "true" : null}>
      ${!present && html`<th scope="row"><a href=${address(row)}>${row.Name}</a><div class="quiet">${row.Kind}</div></th>`}
      <td>${present && row.Revision !== present ? html`<a href=${address(row)}>${summary(row)}</a>` : summary(row)}
        ${row.Message && html`<div class="quiet">${row.Message}</div>`}</td>
      <td>${who(row)}<div class="quiet" title=${moment(row.Time)}>${row.Time && ago(row.Time)}</div></td>
    </tr>`)}</tbody>
  </table>`;
}

const address = ({ Kind, Name, Revision }) => path`#/changes/${Kind}/${Name}/${Revision}`;
export const who = ({ Author, Address }) => Author || Address || "unknown";

/** The target of a part of a split: a subset, or another service. */
export function target({ Service = "", ServiceSubset = "" }, name) {
  if (Service && Service !== name) return `${Service} ${ServiceSubset}`.trim();
  return ServiceSubset || "all instances";
}

/** Return the parts of a split as text: "v1 90 %, v2 10 %". */
export const shares = (legs, name) => legs.map((leg) => `${target(leg, name)} ${leg.Weight ?? 0} %`).join(", ");

/** Say in a few words what a change did. */
export function summary({ Name, Change: change, Fields, RestoredFrom, Splits }) {
  const verb = RestoredFrom === undefined ? change : "restored";
  if (Splits) return `${verb}: ${shares(Splits, Name)}`;
  const names = [...new Set(Fields.map((field) => field.replace(/\[.*/s, "")))]; // lists without their items
  const fields = `${names.slice(0, FIELDS_SHOWN).join(", ")}${names.length > FIELDS_SHOWN ? " and more" : ""}`;
  return [verb, fields].filter(Boolean).join(" ");
}

/** The name under which the user's changes are recorded. With a token it is that of the token. */
function You() {
  const [name, setName] = useState(author.get());
  const rename = () => author.ask().then(setName, () => {});
  return name && !token.get() && html`<p class="hint">Your changes are recorded as ${name}. <button class="link" onClick=${rename}>Change name</button></p>`;
}

/** One change: its address is the kind, the name and the revision of the entry. */
export function Change({ name: place }) {
  const [, Kind, Name, revision] = /^([^/]*)\/(.*)\/(\d+)$/s.exec(place) ?? ["", "", place, "0"];
  const Revision = Number(revision);
  const versions = path`mesh/config/${Kind}/${Name}/versions`;
  const ifAny = (route) => ({ path: route, accept: [404] });
  const live = useLive(versions, `${versions}/${Revision}`, ifAny(`${versions}/${Revision - 1}`), ifAny(path`config/${Kind}/${Name}`));
  const [history, version, before, present] = live.answers ?? [];
  const row = version?.data;
  const about = row ? `${Kind}, ${summary({ ...row, Fields: [], Splits: null })} by ${[who(row), moment(row.Time)].filter(Boolean).join(", ")}` : Kind;
  return html`
    <p class="path"><a href="#/changes">Changes</a></p>
    <${Page} what="Changes" live=${live} title=${html`<div><h1 tabindex="-1">${Name}</h1><p class="quiet">${about}</p></div>`}>
      ${() => html`
        ${row
          ? html`<${Details} key=${Revision} version=${{ ...row, Kind, Name }} before=${before.data?.Entry} present=${present.data?.Kind ? present.data : null} />`
          : html`<${Refused} refusal=${version} />`}
        <section><h2>All changes of this entry</h2>
          <${Some} rows=${history.data}>${(rows) => html`<${Table} present=${Revision} rows=${rows.map((each) => ({ ...each, Kind, Name }))} total=${history.data.length} />`}<//>
        </section>`}
    <//>`;
}

function Details({ version, before, present }) {
  const { Kind, Name, Change: change, Message, Entry } = version;
  const [run, outcome] = useWrites(present);
  const lack = useLack(...needOf(Kind, Name));
  const rows = difference(settings(before), settings(Entry));
  const isRouting = Kind === "service-splitter" || (Kind === "service-resolver" && rows.some(({ field }) => SUBSETS.test(field)));
  // The version before may no longer be kept.
  const plan = before || change === "created" ? planOf(version, before, present) : { reason: "The previous version is no longer kept." };
  return html`<section>
    ${Message && html`<p>${Message}</p>`}
    <table class="difference">
      <thead><tr><th>Field</th><th>Before</th><th>After</th></tr></thead>
      <tbody>${rows.map(({ field, before: old, after }) => html`<tr key=${field}>
        <th scope="row">${field}</th><td><${Value} value=${old} /></td><td><${Value} value=${after} /></td>
      </tr>`)}</tbody>
    </table>
    ${isRouting
      ? html`<div class="row"><a href=${path`#/services/${Name}`}>Undo it on the page of ${Name}</a></div>
          <p class="quiet">This change shifts traffic between versions. That page previews the weights after an undo, or says why there is none.</p>`
      : html`<div class="row">
          <${Asking} label="Undo this change" question=${questionOf(Kind, Name, plan.wanted)} sure="Undo it" lack=${plan.reason ?? lack}
            run=${() => run(plan.write, { verb: "undone", isSeen: plan.isSeen })}>
            ${plan.write && html`<${Warnings} operations=${[operationOf({ Kind, Name, Entry: plan.wanted })]} />`}<//>
          ${plan.reason ? html`<span class="quiet">${plan.reason}</span>` : html`<${Lack} text=${lack} />`}
        </div>`}
    <${Owner} entry=${present} />${outcome}
  </section>`;
}

/** State the effect of an undo that leaves the entry `wanted`, or none. The registry warns only of calls that would fail. */
function questionOf(Kind, Name, wanted) {
  const question = wanted ? `Give ${Kind} ${Name} the values in the column Before?` : `Delete ${Kind} ${Name}?`;
  if (Kind !== "service-intentions") return question;
  return `${question} This changes who may call ${Name === "*" ? "every service" : Name}: calls that no rule matches are allowed.`;
}

function Value({ value }) {
  if (value === undefined) return html`<span class="quiet">not set</span>`;
  return html`<code>${typeof value === "string" ? value : JSON.stringify(value, null, 1)}</code>`;
}

/**
 * Return how a change can be undone, as `{wanted, write, isSeen}`, or the reason why it can't be. Later changes of other fields stay.
 * The write names the version that the plan is based on, so that it replaces no newer one.
 */
function planOf({ Kind, Name, Revision, Change, Entry }, before, present) {
  const entry = path`config/${Kind}/${Name}`;
  const cas = present?.ModifyIndex ?? 0;
  const isNewest = Change === "deleted" ? !present : present?.ModifyIndex === Revision;
  const plan = (wanted, to, options) => ({
    wanted,
    isSeen: (now) => !difference(settings(ownedLike(wanted, now)), settings(now)).length,
    async write() {
      const done = await ask(to, { reason: `Undo of revision ${Revision}`, ...options });
      return done.data === false ? "somebody has changed the entry meanwhile. Please look again." : done.index;
    },
  });
  if (before && !difference(settings(ownedLike(before, Entry)), settings(Entry)).length) return { reason: "Only the owner was changed, and an undo keeps the owner." };
  if (isNewest && before) return plan(before, `mesh/${entry}/restore?revision=${Revision - 1}&cas=${cas}`, { method: "PUT" });
  try {
    const wanted = ownedLike(entryOf(Kind, Name, undone(settings(before), settings(Entry), settings(present))), present);
    if (!wanted) return plan(wanted, `${entry}?cas=${cas}`, { method: "DELETE" });
    if (wanted.PrivateKey) throw new Overlap(); // the registry does not show private keys
    if (!difference(settings(wanted), settings(present)).length) return { reason: "This change was already undone." };
    return plan(wanted, `config?cas=${cas}`, { method: "PUT", body: JSON.stringify(wanted) });
  } catch (error) {
    if (!(error instanceof Overlap)) throw error;
    return { reason: "The same fields were changed again. Undo the later changes first." };
  }
}

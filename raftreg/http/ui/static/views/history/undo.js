// Undo of a change of keys: check-and-set transactions, which never replace a newer value.

import { html, useLayoutEffect, useMemo, useState } from "../../vendor/preact.js";
import { Asking, useWrites } from "../../actions.js";
import { ask, path } from "../../api.js";
import { Page, Some, count, keyAddress } from "../../parts.js";
import { Lack } from "../../rights.js";
import { read, readChanges, useRead } from "./reads.js";
import { ChangeTable } from "./timeline.js";

const OPERATIONS_MAX = 64;
const BATCH_BYTES_MAX = 500_000; // a larger value gets a transaction of its own
const CHANGED = "it has changed since, or was already restored";

const readPlan = async (index, cursor, signal) => (await read(path`history/undo/${index}?cursor=${cursor}`, { signal })).data;

/** Return the plan for one key of the change at `index`; undefined if the change did not affect the key. */
export async function readKeyPlan(index, name, signal, cursor = "") {
  const { Keys, Cursor } = await readPlan(index, cursor, signal);
  return Keys.find(({ Key }) => Key === name) ?? (Cursor ? readKeyPlan(index, name, signal, Cursor) : undefined);
}

/** Return the operation that undoes the change of a key, as JSON. Large flags are no exact numbers in JavaScript. */
function operationOf({ Key, Action, Value, Flags, Cas }) {
  const KV = { Verb: Action === "created" ? "delete-cas" : "cas", Key, Value, Index: Cas };
  return `{"KV":{"Flags":${Flags},${JSON.stringify(KV).slice(1)}}`;
}

/** Remove the keys of the next transaction from the list, and return them. */
function takeBatch(keys) {
  let bytes = 0;
  const end = keys.findIndex(({ Key, Value }, at) => (bytes += 6 * Key.length + (Value?.length ?? 0)) > BATCH_BYTES_MAX || at === OPERATIONS_MAX);
  return keys.splice(0, end < 0 ? keys.length : end || 1);
}

/**
 * Undo the change at `index`, for all its keys or `only` one. Returns `{done, skipped}`: the number of restored keys, and the
 * others as `{Key, Skip}`. `report` gets the same after each transaction.
 */
export async function undo(index, { only, signal, report = () => {} }) {
  const result = { done: 0, skipped: [] };
  for (let cursor = ""; ;) {
    const plan = await readPlan(index, cursor, signal);
    const keys = plan.Keys.filter(({ Key }) => !only || Key === only);
    result.skipped.push(...keys.filter((key) => key.Skip));
    for (const left = keys.filter((key) => !key.Skip); left.length; report({ ...result })) {
      const batch = takeBatch(left);
      const body = `[${batch.map(operationOf)}]`;
      const { data } = await ask("txn", { method: "PUT", body, signal, accept: [409], reason: `undo of ${index}` });
      if (typeof data === "string") throw new Error(data);
      const errors = new Map(data.Errors?.map(({ OpIndex, What }) => [OpIndex, What.endsWith("index is stale") ? CHANGED : What]));
      errors.forEach((Skip, at) => result.skipped.push({ Key: batch[at].Key, Skip }));
      // A transaction with an error writes nothing.
      if (errors.size) left.unshift(...batch.filter((_, at) => !errors.has(at)));
      else result.done += batch.length;
    }
    cursor = plan.Cursor;
    if (!cursor || (only && keys.length)) return result;
  }
}

/** The view of one undo. It shows all changes of keys at the index: a transaction is undone as a whole. */
export function Undo({ index }) {
  const answer = useRead(async (signal) => {
    const plan = await readPlan(index, "", signal);
    const { Changes } = await readChanges(`since=${index - 1}&until=${index}&limit=1000`, signal);
    return { plan, rows: Changes.filter(({ Kind }) => Kind === "key" || Kind === "tree") };
  });
  return html`<p class="path"><a href="#/changes">Changes</a></p>
    <${Page} what="Changes" live=${{ answers: answer && [answer], still: `Index ${index}` }} title=${html`<h1 tabindex="-1">Undo a change of keys</h1>`}>
      ${() => (answer.plan.Keys.length || answer.plan.Cursor ? html`<${Run} index=${index} ...${answer} />` : html`<p class="empty">No change of a key is visible at this index.</p>`)}
    <//>`;
}

function Run({ index, plan, rows }) {
  const [run, outcome] = useWrites();
  const [result, report] = useState(null);
  const [isRunning, setRunning] = useState(false);
  const end = useMemo(() => new AbortController(), []);
  useLayoutEffect(() => () => end.abort(), []); // no further write after the user has left
  const total = plan.Cursor ? rows.reduce((sum, row) => sum + (row.Count || 1), 0) : plan.Keys.length;
  const lack = !plan.Cursor && plan.Keys.every((key) => key.Skip) ? "No key can be restored." : "";
  const skipped = result?.skipped ?? plan.Keys.filter((key) => key.Skip);
  const start = () => run(async () => {
    report({ done: 0, skipped: [] });
    setRunning(true);
    try {
      report(await undo(index, { signal: end.signal, report }));
    } catch ({ message, isUnknown }) {
      throw Object.assign(new Error(`${message}. Undo again to restore the remaining keys.`), { isUnknown });
    } finally {
      setRunning(false);
    }
  }, { verb: "finished" });
  return html`<section class="editor">
    <${ChangeTable} rows=${rows}>${(row) => row.Text}<//>
    <p class="quiet">Keys that have changed since are skipped. The undo stops if you leave this page, and can be repeated.</p>
    ${isRunning
      ? html`<progress aria-label="Undo" max=${total} value=${result.done + skipped.length} />`
      : html`<div class="row"><${Asking} label="Undo" question="Restore the former state of ${count(total, "key")}?" sure="Undo it" lack=${lack} run=${start} /><${Lack} text=${lack} /></div>`}
    <div>${result && html`<strong>Restored ${count(result.done, "key")}.${skipped.length > 0 && ` Skipped ${count(skipped.length, "key")}.`}</strong>`}${outcome}</div>
    ${skipped.length > 0 && html`<div><h2>Skipped keys</h2><${Some} rows=${skipped}>${(shown) => html`<ul class="list">${shown.map(({ Key, Skip }) => html`
      <li key=${Key}><a href=${keyAddress(Key)}>${Key}</a><span class="quiet">${Skip}</span></li>`)}</ul>`}<//></div>`}
  </section>`;
}

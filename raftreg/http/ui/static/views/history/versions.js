// The versions of a key: its changes, their former values on request, and the undo of the last change.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { Asking, useWrites } from "../../actions.js";
import { path } from "../../api.js";
import { Empty } from "../../parts.js";
import { Lack, useLack } from "../../rights.js";
import { Gaps, isOff, readChanges, readPast, useOlder, useRead } from "./reads.js";
import { ChangeTable } from "./timeline.js";
import { readKeyPlan, undo } from "./undo.js";

const isWrite = ({ Kind }) => Kind === "key" || Kind === "tree";

/** `entry` is the key as it is now. `show` returns the content for an entry of the key. */
export function Versions({ name, entry, show }) {
  const query = path`key=${name}&limit=20`;
  const first = useRead(async (signal) => {
    const page = await readChanges(query, signal);
    const last = page.Changes.find(isWrite);
    return { ...page, last, plan: last && (await readKeyPlan(last.Index, name, signal).catch((error) => ({ Skip: error.message }))) };
  }, entry.ModifyIndex);
  const { page, more, resume } = useOlder(query, first);
  useEffect(() => resume?.(), [first]);
  const [run, outcome] = useWrites(entry);
  const lack = useLack("key", name);
  if (!page || isOff(page)) return null;
  if (!page.Changes) return html`<${Empty} unit="version" live=${{}} answer=${page} />`;
  const { last, plan } = first;
  const isSeen = ({ ModifyIndex, Value }) => (plan.Action === "created" ? !ModifyIndex : ModifyIndex > 0 && (Value ?? "") === plan.Value);
  const undoLast = () => run(async () => (await undo(last.Index, { only: name })).skipped[0]?.Skip, { verb: "undone", isSeen });
  return html`<section class="key-versions">
    <div class="row spread"><h2>Versions</h2>${last && (lack || (plan && !plan.Skip)
      ? html`<span class="row"><${Lack} text=${lack} /><${Asking} label="Undo the last change" sure="Undo it" lack=${lack} run=${undoLast}
          question=${last.Action === "created" ? "Delete this key again?" : "Restore the former value of this key?"} /></span>`
      : plan && html`<span class="quiet">The last change can't be undone: ${plan.Skip}</span>`)}</div>
    ${outcome}
    ${page.Changes.length
      ? html`<${ChangeTable} rows=${page.Changes}>${(row) => html`${row.Text}
          ${isWrite(row) && row.Action !== "created" && !lack && html`<${Former} target=${path`kv/${name}?at=${row.Index - 1}`} show=${show} />`}`}<//>`
      : html`<p class="empty">No change of this key is recorded.</p>`}
    <${Gaps} gaps=${page.Gaps} />${more}
  </section>`;
}

function Former({ target, show }) {
  const [isOpen, setOpen] = useState(false);
  const answer = useRead(async (signal) => isOpen && readPast(target, signal), isOpen);
  return html`<details class="action" onToggle=${(event) => setOpen(event.target.open)}><summary>Value before this change</summary>
    ${answer && (Array.isArray(answer.data) ? show(answer.data[0]) : html`<p>${answer.message ?? "No value is recorded."}</p>`)}
  </details>`;
}

// The versions of a key: its changes, their former values on request, and the undo of the last change.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { Asking, useWrites } from "../../actions.js";
import { path } from "../../api.js";
import { Lack, useLack } from "../../rights.js";
import { Gaps, isOff, readChanges, readPast, useOlder, useRead } from "./reads.js";
import { ChangeTable } from "./timeline.js";
import { undo } from "./undo.js";

/** `index` changes with the key. `show` returns the content for an entry of the key. */
export function Versions({ name, index, show }) {
  const query = path`key=${name}&limit=20`;
  const first = useRead((signal) => readChanges(query, signal), index);
  const { page, more, resume } = useOlder(query, first);
  useEffect(() => resume?.(), [first]);
  const [run, outcome] = useWrites();
  const lack = useLack("key", name);
  if (!page || isOff(page)) return null;
  if (!page.Changes) return html`<p class="hint">The versions can't be read: ${page.message}</p>`;
  const isWrite = ({ Kind }) => Kind === "key" || Kind === "tree";
  const last = page.Changes.find(isWrite);
  const undoLast = () => run("Undone", async () => {
    const { done, skipped } = await undo(last.Index, { only: name });
    return done ? "" : `Not undone: ${skipped[0]?.Skip ?? "that change did not affect this key"}`;
  });
  return html`<section class="key-versions">
    <div class="row spread"><h2>Versions</h2>${last && html`<span class="row"><${Lack} text=${lack} />
      <${Asking} key=${last.Index} label="Undo the last change" sure="Undo it" lack=${lack} run=${undoLast}
        question=${last.Action === "created" ? "Delete this key again?" : "Restore the former value of this key?"} /></span>`}</div>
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

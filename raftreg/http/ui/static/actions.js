// Buttons that write: one write at a time, a question before those that can't be taken back, and the outcome.

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { ask } from "./api.js";

/**
 * Let a view write. Returns `[run, outcome, forget]`.
 *
 * `run(done, write, id = done)` calls the async function `write` after the earlier writes. Then it shows the text
 * `done`, or the reason why nothing was written: a text that `write` has returned, or its error. `outcome` is the
 * place for the text of the latest write, and `forget` removes it. A write with the `id` of the last unfinished write
 * is a repeated click, and is ignored. If `write` returns a number, the `Warnings` of that revision are shown too.
 */
export function useWrites() {
  const [note, setNote] = useState({});
  const queue = useRef([]).current;
  async function run(done, write, id = done) {
    if (queue.at(-1)?.id === id) return;
    queue.push({ id, done, write });
    if (queue.length > 1) return;
    for (; queue.length; queue.shift()) await attempt(queue[0]);
  }
  async function attempt({ done, write }) {
    setNote({});
    try {
      const reason = await write();
      setNote(typeof reason === "string" && reason ? { isBad: true, text: reason } : { text: done, revision: typeof reason === "number" && reason });
    } catch (error) {
      const lead = error.status === 0 ? "May not have been saved" : "Not saved";
      setNote({ isBad: true, text: `${lead}: ${error.message}` });
    }
  }
  return [run, html`<p role="status" class=${note.isBad ? "note bad" : "quiet"}>${note.text}</p>${note.revision && html`<${Warnings} revision=${note.revision} />`}`, () => setNote({})];
}

/** The registry's warnings about a written `revision` of entries, or about `operations` once the user stops typing. */
export function Warnings({ revision, operations }) {
  const [lines, setLines] = useState([]);
  const body = JSON.stringify({ Operations: operations });
  useEffect(() => {
    const end = new AbortController();
    const [target, options] = revision ? [`mesh/config/warnings?revision=${revision}`] : ["mesh/config?dry-run&warnings", { method: "PUT", body }];
    const read = () => ask(target, { ...options, signal: end.signal }).then(({ data }) => setLines(data.Warnings), () => end.signal.aborted || setLines([]));
    setTimeout(read, revision ? 0 : 300); // an aborted request is not sent
    return () => end.abort();
  }, [revision, body]);
  return lines.map((text) => html`<p class="note" role="alert">${text}</p>`);
}

/** A button that asks before it calls `run`. `sure` is the text of the second button. Children follow the question. */
export function Asking({ label, question, sure, lack = "", run, children }) {
  const [isOpen, setOpen] = useState(false);
  const group = useRef();
  // Not on a button: a key that is held down would press it.
  useEffect(() => {
    if (isOpen) group.current.focus();
  }, [isOpen]);
  if (!isOpen) return html`<button type="button" disabled=${lack} title=${lack} onClick=${() => setOpen(true)}>${label}…</button>`;
  const act = () => {
    setOpen(false);
    run();
  };
  return html`<span class="row asking" role="group" tabindex="-1" ref=${group} aria-label=${question}>
    <span>${question}</span>
    <button type="button" class="danger" onClick=${act}>${sure}</button>
    <button type="button" onClick=${() => setOpen(false)}>Cancel</button>
  </span>${children}`;
}

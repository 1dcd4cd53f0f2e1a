// Buttons that write: one write at a time, a question before those that can't be taken back, and the outcome.

import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { ask, token } from "./api.js";
import { ownerOf } from "./difference.js";

const NO_NOTE = {};
const STYLES = { refused: "note bad", unknown: "note" };

/**
 * Let a view change `subject`: the value, as JSON, that the view shows now. Returns `[run, outcome, forget]`.
 *
 * `outcome` shows the state of the latest change: pending, done, refused, or unknown if it may still commit. An unknown
 * change is done once the view shows its result. The next change of the subject removes the outcome, as `forget` does.
 *
 * `run(write, options)` calls the async function `write` after the earlier writes. `write` returns a text for a failed
 * check-and-set, or the number of a revision, whose `Warnings` are shown. Options:
 * - `isSeen(subject)` tells whether a subject is the result of this change.
 * - `verb` and `done` are the words: "Not saved" and "Saved".
 * - `after` is called when the change is done.
 * - `id`: a write with the id of the last unfinished one is a repeated click, and is ignored.
 */
export function useWrites(subject = null) {
  const [note, setNote] = useState(NO_NOTE);
  const { queue, life } = useRef({ queue: [], life: token.life() }).current;
  const latest = useRef();
  latest.current = subject;
  const shown = JSON.stringify(subject);
  useLayoutEffect(() => {
    if (!note.about || note.about === shown) return;
    const next = afterChange(note, subject);
    if (next.state === "done" && note.state !== "done") note.after?.();
    setNote((now) => (now === note ? next : now));
  }, [note, shown]);

  async function run(write, { verb = "saved", done = verb[0].toUpperCase() + verb.slice(1), id = done, ...options } = {}) {
    if (queue.at(-1)?.id === id) return;
    queue.push({ write, verb, done, id, about: shown, wasUnknown: note.state === "unknown" && note.id === id, ...options });
    if (queue.length > 1) return;
    for (; queue.length && !life.aborted; queue.shift()) {
      setNote({ state: "pending" });
      const result = await attempt(queue[0]);
      if (result.state === "done") result.after?.();
      // A change of the subject meanwhile is the result of the write, the cause of a conflict, or unrelated.
      const isRelated = result.isConflict || (result.state !== "refused" && (result.isSeen?.(latest.current) ?? result.state === "done"));
      setNote(isRelated ? result : { ...result, about: JSON.stringify(latest.current) });
    }
  }
  const outcome = html`<p role="status" class="outcome ${STYLES[note.state] ?? "quiet"}">${textOf(note)}</p>
    ${note.revision && html`<${Warnings} revision=${note.revision} />`}`;
  return [run, outcome, () => setNote((now) => (now.state === "done" || now.state === "refused" ? NO_NOTE : now))];
}

async function attempt(change) {
  const failed = change.wasUnknown ? "unknown" : "refused"; // the refusal of a repetition says nothing about the first attempt
  try {
    const result = await change.write();
    if (typeof result === "string") return { ...change, state: failed, reason: result, isConflict: true };
    return { ...change, state: "done", revision: typeof result === "number" && result };
  } catch ({ isUnknown, message, status }) {
    return { ...change, state: isUnknown ? "unknown" : failed, reason: message, isConflict: status === 409, isThrown: true };
  }
}

/** Return the note for a changed subject. Only the first change can be the result of the write, or the cause of its conflict. */
function afterChange(note, subject) {
  if (note.isSettled) return NO_NOTE;
  const settled = { ...note, about: JSON.stringify(subject), isSettled: true };
  if (!(note.isSeen?.(subject) ?? note.state === "done")) return note.isConflict ? settled : NO_NOTE;
  // A browser repeats a request on a broken connection, so a check-and-set can fail because of its own first attempt.
  return note.state === "refused" && note.isThrown ? NO_NOTE : { ...settled, state: "done" };
}

function textOf({ state, verb, done, reason }) {
  return { pending: "Waiting for the registry…", done, refused: `Not ${verb}: ${reason}`, unknown: `May not have been ${verb}: ${reason}` }[state];
}

/** Name the owner of a configuration entry, before the user changes it. */
export const Owner = ({ entry }) => ownerOf(entry) && html`<p class="quiet owner">Owner of this ${entry.Kind}: the files of ${ownerOf(entry)}</p>`;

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

/**
 * A button that asks before it calls `run`. `sure` is the text of the second button. Children follow the question.
 * The question keeps the `run` that it was opened with, so a check-and-set names the version that the user has seen.
 */
export function Asking({ label, question, sure, lack = "", run, children }) {
  const [asked, setAsked] = useState(); // null: closed again
  const focused = useRef();
  // Not on the second button: a key that is held down would press it.
  useLayoutEffect(() => {
    if (asked !== undefined) focused.current.focus();
  }, [asked]);
  const keep = (element) => element && (focused.current = element);
  if (!asked) return html`<button type="button" ref=${keep} disabled=${lack} title=${lack} onClick=${() => setAsked({ question, run })}>${label}…</button>`;
  const act = () => {
    setAsked(null);
    asked.run();
  };
  return html`<span class="row asking" role="group" tabindex="-1" ref=${keep} aria-label=${asked.question} onKeyDown=${({ key }) => key === "Escape" && setAsked(null)}>
    <span>${asked.question}</span>
    <button type="button" class="danger" onClick=${act}>${sure}</button>
    <button type="button" onClick=${() => setAsked(null)}>Cancel</button>
  </span>${children}`;
}

// Reads of the history, and the parts that show their times and gaps.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { ask } from "../../api.js";
import { moment } from "../../figures.js";

const RETRY_MS = 1_000;
const ATTEMPTS_MAX = 5;
const PARTS = { keys: "keys", catalog: "the catalog", other: "configuration and access" };

/** Return whether an answer of /v1/history says that the history is turned off, or that the server has none. */
export const isOff = (answer) => answer?.status === 410;

/** Read a target that has a query. Retries while the history is busy, and with `stale` if there is no leader. */
export async function read(target, options) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await ask(target, options);
    } catch (error) {
      if (error.status >= 500) return ask(`${target}&stale`, options);
      if (error.status !== 429 || attempt === ATTEMPTS_MAX) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

/** Read a target with `at`. The answer also has the chosen `index` and the `gaps`. */
export async function readPast(target, signal) {
  const answer = await read(target, { signal, accept: [404] });
  const index = answer.headers.get("X-Raftreg-History-Index");
  const spans = answer.headers.get("X-Raftreg-History-Gaps")?.split(",") ?? [];
  return { ...answer, index, gaps: spans.map((span) => span.trim().split("/")).map(([FromTime, ToTime]) => ({ FromTime, ToTime })) };
}

/** Return the page `known` of the timeline with the next changes added. Skips empty pages. */
export async function readChanges(query, signal, known = { Changes: [], Gaps: [], Cursor: "" }) {
  const { data } = await read(`history?${query}&cursor=${encodeURIComponent(known.Cursor)}`, { signal });
  const page = { Changes: [...known.Changes, ...data.Changes], Gaps: [...known.Gaps, ...data.Gaps], Cursor: data.Cursor };
  return data.Cursor && !data.Changes.length ? readChanges(query, signal, page) : page;
}

/**
 * Return the result of `load(signal)`, or its Refusal; null before the first result. It is called again when one of
 * `inputs` changes, and during an outage.
 */
export function useRead(load, ...inputs) {
  const [result, setResult] = useState(null);
  useEffect(() => {
    const end = new AbortController();
    const attempt = async () => {
      const answer = await load(end.signal).catch((error) => error);
      if (end.signal.aborted) return;
      setResult(answer);
      if (answer?.isOutage) setTimeout(attempt, ATTEMPTS_MAX * RETRY_MS);
    };
    attempt();
    return () => end.abort();
  }, inputs);
  return result;
}

/**
 * Extend `first`, the newest page of a query, on request. Returns the `page` to show, the button for `more`, and
 * `resume`, which is set while older changes are shown. The page then ignores a new `first`: changes between
 * the two would be missing.
 */
export function useOlder(query, first) {
  const [known, setKnown] = useState(null);
  const answer = useRead(async (signal) => known && readChanges(query, signal, known), known);
  const page = !known ? first : answer?.Changes ? answer : known;
  const more = html`${page?.Cursor && html`<p class="after"><button disabled=${page === known} onClick=${() => setKnown(page)}>Show older changes</button></p>`}
    ${answer?.message && html`<p class="note bad" role="alert">${answer.message}</p>`}`;
  return { page, more, resume: known && (() => setKnown(null)) };
}

export const Time = ({ at }) => html`<time datetime=${at}>${moment(at)}</time>`;

/** The times without records. The beginning of the history is only a hint. */
export function Gaps({ gaps }) {
  const of = ({ Of }) => (Of?.length < Object.keys(PARTS).length ? ` of ${Of.map((part) => PARTS[part]).join(" and ")}` : "");
  const texts = new Map(gaps.map((gap) => (gap.FromTime
    ? [`May be incomplete: no records${of(gap)} from ${moment(gap.FromTime)} to ${moment(gap.ToTime)}.`, "note"]
    : [`The history${of(gap)} begins at ${moment(gap.ToTime)}.`, "hint"])));
  return [...texts].map(([text, style]) => html`<p key=${text} class=${style}>${text}</p>`);
}

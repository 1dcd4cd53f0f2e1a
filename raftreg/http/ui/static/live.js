// Live data: reads that are repeated when something has changed.

import { NO_ANSWER, REMOTE, Refusal, TIMEOUT_MS, ask, headOf, send } from "./api.js";

const WAIT_S = 5; // of a blocking query; the server adds up to a sixteenth
const POLL_MS = 5_000; // pause between reads of data that have no index
const CHANGE_MS = 500; // shortest pause between two changes
const CATCH_UP_MS = 500; // time for missed events
const RETRY_MS = 1_000;
const RETRY_MAX_MS = 30_000;
const DOWN_MS = 10_000;
const HOLDERS_MAX = 4;
const LEASE_MS = 15_000;
const PAGE = (sessionStorage["raftreg-page"] ??= Math.random().toString(36).slice(2)); // the same after a reload
const OF_LEADER = /^(problems|mesh\/(traffic|breakers|history))/; // reads that would wait for a leader also with ?stale
const DONE = "done";
export const NO_LEADER = "The servers have no leader";

/**
 * Follow several reads until the returned function is called.
 *
 * The first read waits for changes if its route can do that; the others follow each of its answers. So
 * a page has one long request, and a hidden one has none.
 *
 * A read is a path below /v1/, or an object with `path` and perhaps `accept` (see `send`). The first one may have
 * `key`: then its route is followed by events, and `key` returns the unique name of a row. The answer has the rows as `data`.
 * With `isPolled`, it never waits for changes.
 *
 * `publish` gets `{answers, at, outage}`: for each read its answer or Refusal, the time in ms that the answers
 * are from (0: not known), and null. During an outage it gets a Refusal as `outage`, with older answers at most.
 */
export function follow(reads, publish) {
  const end = new AbortController();
  const { signal } = end;
  const [first, ...others] = reads.map((each) => (each.path ? each : { path: each }));
  const answersOf = first.key ? eventsOf(first, signal) : changesOf(first, signal);
  const readOthers = (more) => Promise.all(others.map((other) => read(other, more, signal).catch(asAnswer)));
  let at = 0; // the last time without an outage
  const kept = []; // the last answers of the other reads that need a leader

  /** Publish changes. During an outage, the leader's last answers stand in for those that are missing. */
  function tell(changes) {
    others.forEach(({ path }, index) => {
      const answer = changes.answers?.[index + 1];
      if (!answer || !OF_LEADER.test(path)) return;
      if (!answer.isOutage) kept[index] = answer;
      else if (changes.outage) changes.answers[index + 1] = kept[index] ?? answer;
    });
    if (!signal.aborted) publish(changes);
  }

  async function run() {
    let retryMs = RETRY_MS;
    while (!signal.aborted) {
      try {
        await visible(signal);
        await requireLeader(signal);
        let rest = readOthers(); // with the first read; later after each change
        rest.catch(() => {}); // its error is thrown below, unless the first read fails before
        for await (const answer of answersOf()) {
          const heardAt = Date.now();
          const more = await (rest ?? readOthers());
          rest = null;
          const answers = [answer, ...more];
          // An agent goes on to send events without a server. Then all other reads fail.
          const outage = (first.key && more.every((each) => each.isOutage) && more[0]) || null;
          if (!outage || !at) at = outage ? timeOf(answer) : heardAt;
          const copy = REMOTE && answer.data && (await ask("health/checks/consul", { signal })); // events have no age
          if (copy) at = copy.ageMs === null ? 0 : Date.now() - copy.ageMs;
          tell({ answers, at, outage: copy && isStale(copy) ? new Refusal(503, "The datacenter is down or cut off") : outage });
          retryMs = RETRY_MS;
          await pause(CHANGE_MS, signal);
        }
      } catch (outage) {
        if (!(outage instanceof Refusal)) throw outage;
        tell({ outage, ...(outage.status && (await readStale())) });
        await pause(retryMs * (0.75 + Math.random() / 2), signal);
        retryMs = Math.min(retryMs * 2, RETRY_MAX_MS);
      }
    }
  }

  /** Read what the asked process knows without a leader. */
  async function readStale() {
    try {
      for await (const answer of answersOf("stale")) {
        if (answer instanceof Refusal) break;
        const answers = [answer, ...(await readOthers("stale"))];
        return { answers, at: answers.map(timeOf).find(Boolean) ?? at };
      }
    } catch (error) {
      asAnswer(error);
    }
    return {};
  }

  run().catch((error) => {
    if (!signal.aborted) throw error;
  });
  return () => end.abort();
}

/** Return the time in ms that a stale answer is from; 0 if it does not tell. An age of 0 is no age during an outage. */
const timeOf = ({ ageMs }) => (ageMs ? Date.now() - ageMs : 0);

/** Return whether an answer is from the copy of a datacenter that is down. */
export const isStale = ({ ageMs }) => (ageMs ?? DOWN_MS) >= DOWN_MS;

/** Throw a Refusal at once if there is no leader. Other reads would wait some seconds for an election. */
async function requireLeader(signal) {
  const { data } = await ask("status/leader?stale", { signal }).catch(unlessOutage);
  if (data === "") throw new Refusal(503, NO_LEADER);
}

const extended = (target, more) => (more ? `${target}${target.includes("?") ? "&" : "?"}${more}` : target);

async function read({ path, accept }, more, signal) {
  if (more === "stale" && OF_LEADER.test(path)) throw new Refusal(503, "Only the leader has this data");
  return ask(extended(path, more), { accept, signal });
}

/** Return a function that yields the answers of a read: one now, and one after each change. It throws outages. */
function changesOf(first, signal) {
  return async function* answers(more = "") {
    let index = 0;
    for (;;) {
      await visible(signal);
      const answer = await read(first, index ? `index=${index}&wait=${WAIT_S}s` : more, signal).catch(unlessOutage);
      yield answer;
      const next = answer.index ?? 0;
      const isLong = next && !first.isPolled && mayHold();
      if (!isLong) await pause(POLL_MS, signal);
      index = isLong && next >= index ? next : 0; // a restored registry begins again
    }
  };
}

/**
 * The same for a read with events. The rows outlive an interruption: the registry then tells only what has changed.
 * Its sign of life, which comes every 5 s, gives an answer, too.
 */
function eventsOf({ path, key }, signal) {
  const rows = new Map();
  let list = []; // of `rows`; the same one until a row changes
  let lastId = ""; // "" while rows are missing

  const put = (row) => rows.set(key(row), row);
  const remove = (row) => rows.delete(key(row));
  function take({ id = "", data }) {
    if (!data) return; // a sign of life
    const { Rows, Added, Changed, Removed } = JSON.parse(data);
    if (Rows) {
      if (lastId) rows.clear();
      Rows.forEach(put);
    } else {
      [...Removed, ...Changed.map((change) => change.Old)].forEach(remove);
      [...Added, ...Changed.map((change) => change.New)].forEach(put);
    }
    list = [...rows.values()];
    lastId = id;
  }

  return async function* answers(more = "") {
    for (;;) {
      await visible(signal);
      const began = Date.now();
      if (!lastId) rows.clear();
      try {
        for await (const { head, events } of stream(extended(path, more), lastId, signal)) {
          events.forEach(take);
          if (lastId) yield { ...head, index: parseInt(lastId, 10), data: list };
          if (lastId && !mayHold() && Date.now() - began > CATCH_UP_MS) break;
        }
      } catch (error) {
        yield unlessOutage(error);
      }
      await pause(mayHold() ? CHANGE_MS : POLL_MS, signal);
    }
  };
}

/**
 * Yield the events of a stream, those of a moment together. An event is an object of its fields.
 *
 * Ends with the stream, when the page gets hidden, and soon if other pages need the connection. Throws a Refusal
 * without an answer or sign of life.
 */
async function* stream(target, lastId, signal) {
  const line = new AbortController();
  const stop = () => line.abort(signal.reason);
  const leave = () => line.abort(DONE);
  const hide = () => document.visibilityState === "hidden" && leave();
  const fail = () => line.abort(new Refusal(0, NO_ANSWER));
  let timer = setTimeout(fail, TIMEOUT_MS);
  signal.addEventListener("abort", stop);
  document.addEventListener("visibilitychange", hide);
  try {
    const headers = { Accept: "text/event-stream", ...(lastId && { "Last-Event-ID": lastId }) };
    const response = await send(target, { headers, signal: line.signal });
    const head = headOf(response);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ;) {
      const { done, value } = await reader.read();
      if (done) return;
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop();
      clearTimeout(timer);
      timer = mayHold() ? setTimeout(fail, TIMEOUT_MS) : setTimeout(leave, CATCH_UP_MS);
      if (blocks.length) yield { head, events: blocks.map(fieldsOf) };
    }
  } catch (error) {
    const reason = line.signal.aborted ? line.signal.reason : error;
    if (reason === DONE) return;
    throw reason instanceof TypeError ? new Refusal(0, NO_ANSWER) : reason;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", stop);
    document.removeEventListener("visibilitychange", hide);
    leave();
  }
}

/** Return the fields of an event. A comment has the name "". */
function fieldsOf(block) {
  return Object.fromEntries(block.split("\n").map((line) => {
    const colon = line.indexOf(":");
    return [line.slice(0, colon), line.slice(colon + 2)];
  }));
}

/**
 * Return whether this page may keep a connection. Browsers allow six to a host, over all tabs and windows, so
 * only some pages keep one, and the others ask now and then. The places are in the storage that all pages share.
 */
function mayHold(now = Date.now()) {
  for (let number = 0; number < HOLDERS_MAX; number += 1) {
    const name = `raftreg-connection-${number}`;
    const [page, until] = (localStorage.getItem(name) ?? "").split(" ");
    if (page !== PAGE && now < until) continue;
    localStorage.setItem(name, `${PAGE} ${now + LEASE_MS}`);
    return true;
  }
  return false;
}

/** Return a refusal as an answer. */
function asAnswer(error) {
  if (error instanceof Refusal) return error;
  throw error;
}

function unlessOutage(error) {
  if (error.isOutage) throw error;
  return asAnswer(error);
}

/** Wait. Throws if the signal is aborted meanwhile. */
function pause(ms, signal) {
  return new Promise((resolve, reject) => {
    const stop = () => {
      clearTimeout(timer);
      reject(signal.reason);
    };
    const timer = setTimeout(() => {
      signal.removeEventListener("abort", stop);
      resolve();
    }, ms);
    signal.addEventListener("abort", stop);
  });
}

/** Wait until the page can be seen. */
async function visible(signal) {
  while (document.visibilityState === "hidden") {
    await new Promise((resolve) => {
      document.addEventListener("visibilitychange", resolve, { once: true, signal });
    });
  }
}

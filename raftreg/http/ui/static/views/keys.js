// Keys: one folder, or one key with an editor that never overwrites a newer value.

import { html, useEffect, useState } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, kept, path, token } from "../api.js";
import { Empty, Page, Search, Some, count, keyAddress, useLive, useSearchText } from "../parts.js";
import { Lack, useLack } from "../rights.js";
import { Versions } from "./history/versions.js";

const HEX_BYTES_MAX = 1_024;
const FACTS_MAX = 50; // keys of a list whose size is read; a transaction has at most 64 operations
const EMPTY = { Value: null, Flags: 0, ModifyIndex: 0 };
const DRAFT = "draft ";

// Drafts may be secrets, so they are in no storage of the browser, and end with the document.
addEventListener("beforeunload", (event) => [...kept.keys()].some((name) => name.startsWith(DRAFT)) && event.preventDefault());

export const Keys = () => html`<${Folder} prefix="" />`;

/** The address of a folder ends with a slash, like its keys' common prefix. */
export const Key = ({ name, params }) => (name.endsWith("/") && !params.has("key") ? html`<${Folder} prefix=${name} />` : html`<${Editor} key=${name} name=${name} />`);

/** The keys and folders in a folder. A search finds the keys in all folders below it. */
function Folder({ prefix }) {
  const [text, setText] = useSearchText();
  const live = useLive({ path: path`kv/${prefix}?keys` + (text ? "" : "&separator=/"), accept: [404] });
  const found = live.answers?.[0].data;
  const word = text.toLowerCase();
  const names = Array.isArray(found) ? found.filter((name) => name.slice(prefix.length).toLowerCase().includes(word)) : [];
  const isKey = (name) => Boolean(text) || name === prefix || !name.endsWith("/");
  const entries = useEntries(names.filter(isKey).slice(0, FACTS_MAX), live.answers?.[0].index);
  const create = (event) => {
    event.preventDefault();
    location.hash = keyAddress(prefix + new FormData(event.target).get("name"));
  };
  return html`<${Way} name=${prefix} />
    <${Page} what="Keys" live=${live} title=${html`<h1 tabindex="-1">${prefix || "Keys"}</h1>`}>
      ${() => html`
        <section>
          <div class="row"><${Search} text=${text} change=${setText} what="keys" hint="Part of a key's name" /></div>
          ${names.length
            ? html`<${Some} rows=${names}>${(rows) => html`<ul class="list">${rows.map((name) => html`
                <li key=${name}><a class=${isKey(name) ? "" : "folder"} href=${isKey(name) ? keyAddress(name) : path`#/keys/${name}`}>${name.slice(prefix.length) || `The key ${name} itself`}</a>
                  ${entries.has(name) && html`<span class="quiet">${facts(entries.get(name))}</span>`}</li>`)}</ul>`}<//>`
            : html`<${Empty} unit=${text ? "such key" : "key"} live=${live}>No key${prefix && " in this folder"} ${text ? "matches this search" : "is stored"}.<//>`}
        </section>
        <section><form class="row" onSubmit=${create}>
          <label>New key ${prefix}<input name="name" required autocomplete="off" autocapitalize="off" /></label>
          <button>Create…</button>
        </form></section>`}
    <//>`;
}

/** Read keys in one request, anew after each change of `index`. Returns them by name; none if the read fails. */
function useEntries(names, index) {
  const [entries, setEntries] = useState(new Map());
  useEffect(() => {
    const end = new AbortController();
    const body = JSON.stringify(names.map((Key) => ({ KV: { Verb: "get", Key } })));
    if (names.length) ask("txn?stale", { method: "PUT", body, signal: end.signal }).then(
      ({ data }) => setEntries(new Map(data.Results.map(({ KV }) => [KV.Key, KV]))),
      () => end.signal.aborted || setEntries(new Map()),
    );
    return () => end.abort();
  }, [JSON.stringify(names), index]);
  return entries;
}

/** Links to the folders above. */
function Way({ name }) {
  const parts = name.split("/").slice(0, name.endsWith("/") ? -2 : -1);
  if (!name) return null;
  return html`<nav class="path" aria-label="Folders"><a href="#/keys">Keys</a>${parts.map((part, at) => html`
    ${" / "}<a key=${at} href=${path`#/keys/${`${parts.slice(0, at + 1).join("/")}/`}`}>${part || "(empty)"}</a>`)}</nav>`;
}

function Editor({ name }) {
  const target = path`kv/${name}`;
  const live = useLive({ path: target, accept: [404] });
  const found = live.answers?.[0].data;
  const newest = Array.isArray(found) ? found[0] : EMPTY;
  return html`<${Way} name=${name} />
    <${Page} what="Key" live=${live} title=${html`<h1 tabindex="-1">${name}</h1>`}>
      ${() => html`<${Form} name=${name} target=${target} newest=${newest} />
        <${Versions} name=${name} entry=${newest} show=${formerValue} />`}
    <//>`;
}

function formerValue(entry) {
  const { text, hex } = decode(entry.Value);
  return html`<pre class="card">${text ?? hex}</pre><p class="quiet small">${facts(entry)}</p>`;
}

/** Return the draft of a key, or null, and the function that changes it. The draft stays while the user is in other views. */
function useDraft(name) {
  const [, redraw] = useState();
  const [get, life] = [() => kept.get(DRAFT + name) ?? null, token.life()];
  return [get(), (change) => {
    const next = life.aborted ? get() : change(get());
    if (next) kept.set(DRAFT + name, next);
    else kept.delete(DRAFT + name);
    redraw(next);
  }];
}

/**
 * The editor. `newest` is the key as the registry has it now. A draft has the `text`, the `base` version that the user has
 * begun with, and the value that was last `sent`. Without a draft, the editor follows the registry.
 */
function Form({ name, target, newest }) {
  const [draft, setDraft] = useDraft(name);
  const [run, outcome, forget] = useWrites(newest);
  const lack = useLack("key", name);
  const value = decode(newest.Value);
  const known = !draft || (newest.ModifyIndex && value.text === draft.sent) ? newest : draft.base;
  const isOld = newest.ModifyIndex !== known.ModifyIndex;

  /** Return a write with the version that it replaces. The registry refuses it if there is a newer one. */
  const write = (method, query, body) => async () => {
    const { data } = await ask(`${target}?cas=${known.ModifyIndex}${query}`, { method, body });
    return data === true || "the key has changed meanwhile, or it is locked";
  };
  const save = (event) => {
    event.preventDefault();
    const sent = encode(draft?.text ?? "", decode(known.Value).text);
    setDraft((now) => now && { ...now, base: known, sent });
    // A write without flags and TTL would remove them.
    run(write("PUT", `&flags=${known.Flags}${known.TTL ? `&ttl=${known.TTL}` : ""}`, sent), {
      id: `PUT ${sent}`,
      isSeen: (entry) => entry.ModifyIndex > 0 && decode(entry.Value).text === sent,
      after: () => setDraft((now) => (now?.text === draft?.text ? null : now)), // the user may have gone on typing
    });
  };
  const remove = newest.ModifyIndex > 0 && !draft && html`<${Asking} label="Delete" lack=${lack} sure="Delete this key"
    run=${() => run(write("DELETE", ""), { verb: "deleted", isSeen: (entry) => !entry.ModifyIndex })}
    question=${newest.TTL || newest.Session ? "A key with a TTL or a lock can't be restored." : "The value can be restored only if the history keeps it."} />`;
  const edit = (text) => {
    forget();
    setDraft((now) => ({ base: newest, ...now, text }));
  };
  const discard = () => setDraft(() => null);

  return html`<section class="editor">
    <p class="quiet">${facts(newest)}</p>
    ${isOld && html`<div class="note" role="alert">
      <strong>${newest.ModifyIndex ? "Somebody has changed this key meanwhile." : "Somebody has deleted this key meanwhile."}</strong>
      ${newest.ModifyIndex > 0 && html` Its value is now:<pre>${value.text ?? value.hex}</pre>`}
      <div class="row">
        <button type="button" onClick=${() => setDraft((now) => ({ ...now, base: newest }))}>Keep my text</button>
        <button type="button" onClick=${discard}>Discard my text</button>
      </div>
    </div>`}
    ${value.text === null && !draft
      ? html`<p>This value is binary. It can be changed with <code>raftreg kv put</code>.</p><pre class="card">${value.hex}</pre><div class="row">${remove}<${Lack} text=${lack} /></div>`
      : html`<form onSubmit=${save}>
          <label class="unseen" for="value">Value of ${name}</label>
          <textarea id="value" rows="12" value=${draft?.text ?? value.text} onInput=${(event) => edit(event.target.value)} />
          <div class="row">
            <button class="main" title=${lack} disabled=${lack || isOld || (!draft && newest.ModifyIndex > 0)}>Save</button>
            ${draft && html`<button type="button" onClick=${discard}>Discard changes</button>`}
            ${remove}
            <${Lack} text=${lack} />
          </div>
        </form>`}
    ${outcome}
  </section>`;
}

function facts(entry) {
  if (!entry.ModifyIndex) return "This key does not exist yet.";
  const size = entry.Value ? atob(entry.Value).length : 0;
  return [
    count(size, "byte"),
    entry.Flags ? `flags ${entry.Flags}` : "",
    entry.TTL ? `deleted ${entry.TTL} after the last write` : "",
    entry.Session ? `locked by session ${entry.Session}` : "",
  ].filter(Boolean).join(" · ");
}

/** Decode base64. `text` is null if an editor would change the bytes: for other data than UTF-8, or mixed line ends. */
function decode(value) {
  const bytes = Uint8Array.from(atob(value ?? ""), (letter) => letter.charCodeAt(0));
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    if (!text.includes("\r") || text === text.replace(/\r?\n/g, "\r\n") && !/\r(?!\n)/.test(text)) return { text };
  } catch {
    // Shown as hex.
  }
  const hex = Array.from(bytes.subarray(0, HEX_BYTES_MAX), (byte) => byte.toString(16).padStart(2, "0")).join(" ");
  return { text: null, hex: bytes.length > HEX_BYTES_MAX ? `${hex} …` : hex };
}

/** Return the text with the line ends of the old value: a text field has only line feeds. */
const encode = (text, old) => (old?.includes("\r\n") ? text.replace(/\r?\n/g, "\r\n") : text);

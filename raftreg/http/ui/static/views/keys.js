// Keys: one folder, or one key with an editor that never overwrites a newer value.

import { html, useEffect, useState } from "../vendor/preact.js";
import { Asking, useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { Page, Search, Some, count, useLive } from "../parts.js";
import { Lack, useLack } from "../rights.js";
import { Versions } from "./history/versions.js";

const HEX_BYTES_MAX = 1_024;
const FACTS_MAX = 50; // keys of a list whose size is read; a transaction has at most 64 operations
const EMPTY = { Value: null, Flags: 0, ModifyIndex: 0 };

export const Keys = () => html`<${Folder} prefix="" />`;

/** The address of a folder ends with a slash, like its keys' common prefix. */
export const Key = ({ name }) => (name.endsWith("/") ? html`<${Folder} prefix=${name} />` : html`<${Editor} key=${name} name=${name} />`);

/** The keys and folders in a folder. A search finds the keys in all folders below it. */
function Folder({ prefix }) {
  const [text, setText] = useState("");
  const live = useLive({ path: path`kv/${prefix}?keys` + (text ? "" : "&separator=/"), accept: [404] });
  const found = live.answers?.[0].data;
  const word = text.toLowerCase();
  const names = Array.isArray(found) ? found.filter((name) => name !== prefix && name.slice(prefix.length).toLowerCase().includes(word)) : [];
  const entries = useEntries(names.filter((name) => !name.endsWith("/")).slice(0, FACTS_MAX), live.answers?.[0].index);
  const create = (event) => {
    event.preventDefault();
    location.hash = path`#/keys/${prefix + new FormData(event.target).get("name")}`;
  };
  return html`<${Way} name=${prefix} />
    <${Page} what="Keys" live=${live} title=${html`<h1 tabindex="-1">${prefix || "Keys"}</h1>`}>
      ${() => html`
        <section>
          <div class="row"><${Search} text=${text} change=${setText} what="keys" hint="Part of a key's name" /></div>
          ${names.length
            ? html`<${Some} rows=${names}>${(rows) => html`<ul class="list">${rows.map((name) => html`
                <li key=${name}><a class=${name.endsWith("/") ? "folder" : ""} href=${path`#/keys/${name}`}>${name.slice(prefix.length)}</a>
                  ${entries.has(name) && html`<span class="quiet">${facts(entries.get(name))}</span>`}</li>`)}</ul>`}<//>`
            : html`<p class="empty">No key${prefix && " in this folder"} ${text ? "matches this search" : live.isFiltered ? "is visible" : "is stored"}.</p>`}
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
        <${Versions} name=${name} index=${newest.ModifyIndex} show=${formerValue} />`}
    <//>`;
}

function formerValue(entry) {
  const { text, hex } = decode(entry.Value);
  return html`<pre class="card">${text ?? hex}</pre><p class="quiet small">${facts(entry)}</p>`;
}

/**
 * The editor. `newest` is the key as the registry has it now; `base` is the version that the user has begun with.
 * While the text is unchanged, the editor follows the registry.
 */
function Form({ name, target, newest }) {
  const [base, setBase] = useState(newest);
  const [draft, setDraft] = useState(null); // null: unchanged
  const [run, outcome, forget] = useWrites();
  const lack = useLack("key", name);
  const known = draft === null ? newest : base;
  const value = decode(newest.Value);
  const isOld = draft !== null && newest.ModifyIndex !== base.ModifyIndex;

  /** Send a write with the version that it replaces. The registry refuses it if there is a newer one. */
  const write = (done, method, query, body) => run(done, async () => {
    const { data } = await ask(`${target}?cas=${known.ModifyIndex}${query}`, { method, body });
    if (data !== true) return "Not saved: the key has changed meanwhile, or it is locked";
    setDraft((now) => (now === draft ? null : now)); // the user may have gone on typing
  }, `${method} ${body}`);
  const save = (event) => {
    event.preventDefault();
    // A write without flags and TTL would remove them.
    write("Saved", "PUT", `&flags=${known.Flags}${known.TTL ? `&ttl=${known.TTL}` : ""}`, encode(draft ?? "", decode(known.Value).text));
  };
  const remove = newest.ModifyIndex > 0 && draft === null && html`<${Asking} label="Delete" lack=${lack} run=${() => write("Deleted", "DELETE", "")}
    question="The value can be restored only if the history keeps it." sure="Delete this key" />`;
  const edit = (text) => {
    if (draft === null) setBase(newest);
    forget();
    setDraft(text);
  };

  return html`<section class="editor">
    <p class="quiet">${facts(newest)}</p>
    ${isOld && html`<div class="note" role="alert">
      <strong>${newest.ModifyIndex ? "Somebody has changed this key meanwhile." : "Somebody has deleted this key meanwhile."}</strong>
      ${newest.ModifyIndex > 0 && html` Its value is now:<pre>${value.text ?? value.hex}</pre>`}
      <div class="row">
        <button type="button" onClick=${() => setBase(newest)}>Keep my text</button>
        <button type="button" onClick=${() => setDraft(null)}>Discard my text</button>
      </div>
    </div>`}
    ${value.text === null && draft === null
      ? html`<p>This value is binary. It can be changed with <code>raftreg kv put</code>.</p><pre class="card">${value.hex}</pre><div class="row">${remove}<${Lack} text=${lack} /></div>`
      : html`<form onSubmit=${save}>
          <label class="unseen" for="value">Value of ${name}</label>
          <textarea id="value" rows="12" value=${draft ?? value.text} onInput=${(event) => edit(event.target.value)} />
          <div class="row">
            <button class="main" title=${lack} disabled=${lack || isOld || (draft === null && newest.ModifyIndex > 0)}>Save</button>
            ${draft !== null && html`<button type="button" onClick=${() => setDraft(null)}>Discard changes</button>`}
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

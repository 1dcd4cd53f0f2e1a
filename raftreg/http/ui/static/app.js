// Start, routes, menu and keyboard of the page.

import { html, render, useEffect, useLayoutEffect, useState } from "./vendor/preact.js";
import { REMOTE } from "./api.js";
import { Account, useCaller } from "./parts.js";

/** Return a function that loads a file of `views` when it is needed, and returns one of its exports. */
const from = (file, name) => () => import(`./views/${file}.js`).then((module) => module[name]);

/**
 * The views by the first part of the address, in the order of the menu. `one` shows a single object; without it,
 * `view` does. `group` begins a part of the menu. `isCopied`: the view exists for other datacenters, too.
 */
const VIEWS = {
  services: { title: "Services", view: from("services", "Services"), one: from("service", "Service"), isCopied: true },
  map: { title: "Map", view: from("map", "Graph"), one: from("map", "Neighbours") },
  rollouts: { title: "Rollouts", view: from("rollouts", "Rollouts"), one: from("rollouts", "Rollout") },
  breakers: { title: "Breakers", view: from("breakers", "Breakers") },
  intentions: { title: "Intentions", view: from("intentions", "Intentions") },
  experiments: { title: "Experiments", view: from("experiments", "Experiments"), one: from("experiments", "Experiment") },
  changes: { title: "Changes", view: from("changes", "Changes"), one: from("changes", "Change") },
  keys: { title: "Keys", view: from("keys", "Keys"), one: from("keys", "Key"), group: "Registry" },
  nodes: { title: "Nodes", view: from("nodes", "Nodes"), one: from("nodes", "Node"), isCopied: true },
  sessions: { title: "Sessions", view: from("sessions", "Sessions") },
  tokens: { title: "Tokens", view: from("tokens", "Tokens") },
  cluster: { title: "Cluster", view: from("cluster", "Cluster") },
};
const ICON = new URL("icon.svg", import.meta.url).href;

/** Read the place in the page: #/view/name?key=value */
function place() {
  const [way, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [view, ...rest] = way.split("/");
  let name = rest.join("/");
  try {
    name = decodeURIComponent(name);
  } catch {
    // An address that somebody has typed: the text as it is.
  }
  return { hash: location.hash, view: Object.hasOwn(VIEWS, view) ? view : "services", name, params: new URLSearchParams(query) };
}

function load({ view, name }) {
  if (REMOTE && !VIEWS[view].isCopied) return import("./datacenters.js").then((module) => module.Unavailable, () => Missing);
  return ((name && VIEWS[view].one) || VIEWS[view].view)().catch(() => Missing);
}

/** Return the exports of datacenters.js with `names`; null without other datacenters. */
function useDatacenters(caller) {
  const [module, setModule] = useState(null);
  const names = caller?.Datacenters ?? (REMOTE ? [] : null);
  useEffect(() => {
    if (names) import("./datacenters.js").then(setModule, () => {});
  }, [caller]);
  return names && module && { ...module, names };
}

function Missing() {
  return html`<div class="note bad" role="alert">The registry does not respond, and the browser has not loaded this view yet.
    <p><button onClick=${() => location.reload()}>Reload the page</button></p></div>`;
}

/** `first`: the view of the address at the start. Another view replaces the old one when it is loaded. */
function App({ first }) {
  const [{ at, View }, setShown] = useState({ at: place(), View: first });
  const [change, setChange] = useState(null); // the last event "token"
  useLayoutEffect(() => {
    const moved = async () => {
      const next = place();
      const loaded = await load(next);
      if (next.hash !== location.hash) return; // the user has gone on meanwhile
      setShown({ at: next, View: loaded });
      scrollTo(0, 0);
      document.getElementById("main").focus(); // the link that had the focus may be gone
    };
    addEventListener("hashchange", moved);
    addEventListener("token", setChange);
  }, []);
  useLayoutEffect(() => void (change && document.getElementById("main").focus()), [change]);
  // Another token gets new components, so no data of the old one remains in a state.
  return html`<${Screen} key=${change} at=${at} View=${View} notice=${change?.detail} />`;
}

/** The menu and the view. Another place gets a new view. */
function Screen({ at, View, notice }) {
  const [isOpen, setOpen] = useState(false);
  const caller = useCaller();
  const datacenters = useDatacenters(caller);
  useLayoutEffect(() => {
    document.title = `${at.name || VIEWS[at.view].title} · raftreg`;
    setOpen(false);
  }, [at]);
  return html`
    <a class="skip" href="#main" onClick=${toMain}>Skip to content</a>
    <header>
      <a class="brand" href="#/services"><img src=${ICON} alt="" width="24" height="24" />raftreg</a>
      ${datacenters && html`<${datacenters.Selector} names=${datacenters.names} />`}
      <button class="menu" aria-expanded=${isOpen} aria-controls="views" onClick=${() => setOpen(!isOpen)}>${VIEWS[at.view].title}</button>
      <nav id="views" aria-label="Views" class=${isOpen ? "open" : ""}>${Object.entries(VIEWS).map(([name, { title, group }]) => html`
        ${group && html`<span class="group" key=${group}>${group}</span>`}
        <a key=${name} href="#/${name}" aria-current=${name === at.view ? "page" : null}>${title}</a>`)}
        <${Account} caller=${caller} />
      </nav>
    </header>
    <main id="main" tabindex="-1">${notice && html`<p class="note ended" role="alert">${notice}</p>`}
      <${View} key=${at} name=${at.name} params=${at.params} datacenters=${!REMOTE && datacenters} /></main>`;
}

function toMain(event) {
  event.preventDefault(); // the hash is the route
  document.getElementById("main").focus();
}

addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input, textarea, select");
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const search = document.getElementById("search");
  if (search) {
    event.preventDefault();
    search.focus();
  }
});

/**
 * Let a double click and a key that is held down press a button once. After that, the same button may be for the next
 * step, or for the undo before.
 */
function once(event) {
  if (!event.target.closest("button")) return;
  event.preventDefault();
  event.stopPropagation();
}
addEventListener("click", (event) => event.detail > 1 && once(event), { capture: true });
addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && once(event), { capture: true });

const first = await load(place());
const root = document.getElementById("app");
root.replaceChildren();
render(html`<${App} first=${first} />`, root);
// The other views, so that the page does not need the server for its own files later.
const prepare = () => Object.values(VIEWS).forEach(({ view, one = view }) => [view, one].forEach((each) => each().catch(() => {})));
setTimeout(() => (globalThis.requestIdleCallback ?? setTimeout)(prepare), 1_000);

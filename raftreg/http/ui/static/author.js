// The name under which the registry records changes. With a token, the registry takes the token's name.

import { html, render, useLayoutEffect, useRef } from "./vendor/preact.js";
import { token } from "./api.js";

const NAME = "raftreg-author";
const NAME_CHARS_MAX = 128;
/** Routes whose writes have an author. */
const RECORDED = /^(config|connect\/intentions|mesh)\b/;
/** Writes that end harm: they do not wait for an answer. */
const URGENT = /^mesh\/(chaos\/[^/]+\/stop|rollouts\/[^/]+\/undo)$/;
let question = null; // the answer to an open dialog

/** The user's name; null: never asked. "": the user wants none. */
export const author = {
  get: () => localStorage.getItem(NAME),
  /** Ask for the name, and keep it. Throws an Error if the user cancels. */
  ask: () => (question ??= answered().finally(() => (question = null))),
};

/** Return the header fields for the author of a write, and its reason. Ask for a name before the first write that can wait. */
export async function signature(target, reason) {
  if (target === "txn" && reason) return { "X-Raftreg-Author": encodeURIComponent(reason) }; // the mark of an undo
  if (!RECORDED.test(target)) return {};
  const name = token.get() ? "" : (author.get() ?? (URGENT.test(target) ? "" : await author.ask()));
  return {
    ...(name && { "X-Raftreg-Author": encodeURIComponent(name) }),
    ...(reason && { "X-Raftreg-Message": encodeURIComponent(reason) }),
  };
}

async function answered() {
  const place = document.body.appendChild(document.createElement("div"));
  try {
    const name = await new Promise((resolve, reject) => {
      token.life().addEventListener("abort", reject);
      render(html`<${Question} resolve=${resolve} cancel=${() => reject(new Error("You cancelled the change"))} />`, place);
    });
    localStorage.setItem(NAME, name);
    return name;
  } finally {
    render(null, place);
    place.remove();
  }
}

function Question({ resolve, cancel }) {
  const dialog = useRef();
  const field = useRef();
  useLayoutEffect(() => dialog.current.showModal(), []); // at once, so that no key is lost
  const end = (settle, name) => {
    dialog.current.close(); // gives the focus back
    settle(name);
  };
  const submit = (event) => {
    event.preventDefault();
    end(resolve, field.current.value.trim());
  };
  return html`<dialog ref=${dialog} onCancel=${() => end(cancel)} aria-labelledby="author-question">
    <form class="editor" onSubmit=${submit}>
      <h2 id="author-question">Who is making this change?</h2>
      <p>The change history shows this name. This browser remembers it.</p>
      <input ref=${field} name="author" aria-label="Your name" defaultValue=${author.get()} maxlength=${NAME_CHARS_MAX}
        required pattern=".*\\S.*" autocomplete="username" autocapitalize="off" />
      <div class="row"><button class="main">Continue</button><button type="button" onClick=${() => end(resolve, "")}>Continue without a name</button></div>
    </form>
  </dialog>`;
}

// What the user may do, so that a button names a missing permission instead of failing.

import { html, useEffect, useState } from "./vendor/preact.js";
import { CALLER, Refusal, ask, kept } from "./api.js";

const FRESH_MS = 60_000;

/**
 * Return the permission that the user lacks for a write, as text: "needs service:write for api". "" if the user
 * has it, or if that is not known yet: the registry decides in any case.
 *
 * `resource` is a word of access control (service, intention, key, node, operator, mesh), `name` the object.
 */
export function useLack(resource, name = "") {
  const [lack, setLack] = useState("");
  useEffect(() => {
    let isShown = true;
    mayWrite(resource, name).then((isAllowed) => isShown && setLack(isAllowed ? "" : `needs ${resource}:write${name && ` for ${name}`}`));
    return () => (isShown = false);
  }, [resource, name]);
  return lack;
}

/** The missing permission, beside the buttons that it disables. */
export const Lack = ({ text }) => text && html`<span class="quiet">${text}</span>`;

/** Return the permission for changes of a configuration entry, as arguments of `useLack`. */
export function needOf(kind, name) {
  if (kind === "service-intentions") return ["intention", name];
  if (/^service-(defaults|resolver|router|splitter)$/.test(kind)) return ["service", name];
  return [kind === "control-plane-request-limit" ? "operator" : "mesh", ""];
}

function mayWrite(resource, name) {
  const key = `right ${resource} ${name}`;
  const known = kept.get(key);
  if (known?.until > Date.now()) return known.answer;
  const answer = decide(resource, name).catch((error) => {
    if (error instanceof Refusal) return true; // the registry can't tell
    throw error;
  });
  kept.set(key, { answer, until: Date.now() + FRESH_MS });
  return answer;
}

async function decide(Resource, Segment) {
  // In the mode "audit" the registry only counts missing permissions.
  if ((await ask(CALLER)).data.AccessControl !== "enforce") return true;
  const body = JSON.stringify([{ Resource, Segment, Access: "write" }]);
  return (await ask("internal/acl/authorize", { method: "POST", body })).data[0].Allow;
}

// Services that are cut off by breakers, from the rows of `mesh/breakers`.

import { count } from "./parts.js";

export const NAMES_SHOWN = 3;

/** Tell whether a breaker keeps calls away. While calls fail, it alternates between open and half-open. */
export const isCut = ({ State }) => State === "open" || State === "half-open";

/** Return "a", "a and b" or "a, b and c". */
export const listed = (names) => [names.slice(0, -1).join(", "), names.at(-1)].filter(Boolean).join(" and ");

/** Return the names, or their number if there are many. */
export const named = (services) => (services.length > NAMES_SHOWN ? count(services.length, "service") : listed(services));

/**
 * Return the services that are cut off, without those that can't reach others themselves: they are victims. Services with
 * an open breaker hide those with a half-open one.
 */
export function origins(rows) {
  const cut = rows.filter(isCut);
  const victims = new Set(cut.map((row) => row.Source));
  const first = cut.filter((row) => !victims.has(row.Destination));
  const candidates = first.length ? first : cut; // services that call each other in a circle
  const open = candidates.filter((row) => row.State === "open");
  return [...new Set((open.length ? open : candidates).map((row) => row.Destination))];
}

// The difference between versions of a configuration entry, and its undo. Pure.

const INTENTIONS = "service-intentions";
const OWNER = "raftreg-owner";

/** Later changes touch the same fields as the one to undo. */
export class Overlap extends Error {}

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/** Compare two values of JSON. The order of fields does not matter. */
function isSame(a, b) {
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((value, at) => isSame(value, b[at]));
  if (isObject(a) && isObject(b)) return fields(a, b).every((field) => isSame(a[field], b[field]));
  return a === b;
}

const fields = (...objects) => [...new Set(objects.flatMap(Object.keys))];

/** Return the settings of an entry; undefined for a missing one. Sources of intentions are an object by their names and peers. */
export function settings(entry) {
  if (!entry) return undefined;
  const { Kind, Name, CreateIndex, ModifyIndex, ...own } = entry;
  if (Kind !== INTENTIONS) return own;
  const key = ({ Name, Peer }) => (Peer ? `peer:${Peer}/${Name}` : Name);
  const byName = Object.fromEntries(own.Sources.map((source) => [key(source), source]));
  return Object.keys(byName).length === own.Sources.length ? { ...own, Sources: byName } : own;
}

export const ownerOf = (entry) => entry?.Meta?.[OWNER];

/** Return an entry with the owner of another one, if that has an owner. */
export const ownedLike = (entry, other) => (entry && ownerOf(other) ? { ...entry, Meta: { ...entry.Meta, [OWNER]: ownerOf(other) } } : entry);

/** Return the operation of a batch that leaves this `Entry`, or none. */
export const operationOf = ({ Kind, Name, Entry }) => (Entry ? { Write: { ...Entry, Kind, Name } } : { Delete: { Kind, Name } });

/** Return the entry with these settings; undefined if it has none. */
export function entryOf(Kind, Name, own) {
  if (!own || Kind !== INTENTIONS) return own && { ...own, Kind, Name };
  const Sources = Object.values(own.Sources);
  return Sources.length ? { ...own, Kind, Name, Sources } : undefined;
}

/**
 * List the fields in which two settings differ, as `{field, before, after}`. A missing value is undefined. Of a new or
 * removed object, each field is listed.
 */
export function difference(before, after, field = "") {
  if (isSame(before, after)) return [];
  const known = [before, after].filter((value) => value !== undefined);
  const names = known.every(isObject) ? fields(...known) : [];
  if (names.length) return names.flatMap((name) => difference(before?.[name], after?.[name], field ? `${field}.${name}` : name));
  if (known.every(Array.isArray) && before?.length === after?.length) {
    return before.flatMap((value, at) => difference(value, after[at], `${field}[${at}]`));
  }
  return [{ field, before, after }];
}

/**
 * Take a change back without those that came later. Returns the new settings; undefined: the entry goes.
 *
 * `before` and `after` are the settings around the change, `now` are the present ones. Throws an Overlap if a field
 * of the change has another value now. A list counts as one value.
 */
export function undone(before, after, now) {
  if (isSame(before, after) || isSame(before, now)) return now;
  if (isSame(after, now)) return before;
  if (![before, after, now].every(isObject)) throw new Overlap();
  const merged = fields(before, after, now).map((field) => [field, undone(before[field], after[field], now[field])]);
  return Object.fromEntries(merged.filter(([, value]) => value !== undefined));
}

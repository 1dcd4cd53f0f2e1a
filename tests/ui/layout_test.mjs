// Properties of maps, for seeded random calls. Node.js runs this; test_map.py starts it.

import assert from "node:assert/strict";
import { BOX, LABEL, graph, keyOf, labelPlaces, namesOf, neighbours } from "./layout.mjs";

/** Random numbers from 0 to 1 (mulberry32). */
function random(seed) {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0;
    let value = Math.imul(seed ^ (seed >>> 15), 1 | seed);
    value = (value + Math.imul(value ^ (value >>> 7), 61 | value)) ^ value;
    return ((value ^ (value >>> 14)) >>> 0) / 2 ** 32;
  };
}

function shuffled(rows, next) {
  const left = [...rows];
  return rows.map(() => left.splice(Math.floor(next() * left.length), 1)[0]);
}

/** Calls between random services, some of them in cycles and to themselves. */
function calls(services, size, next) {
  const pick = () => `s${Math.floor(next() ** 2 * services)}`;
  const rows = Array.from({ length: size }, () => ({
    Source: pick(), Destination: pick(), PerSecond: Math.floor(next() * 5), level: next() < 0.8 ? 0 : 2,
  }));
  return [...new Map(rows.map((row) => [keyOf(row), row])).values()];
}

/** Check that boxes and labels do not overlap, and that edges end at the boxes of their services. */
function check(drawn, edges) {
  for (const one of drawn.nodes) {
    assert(one.layer < drawn.layers && one.y >= BOX.height / 2 && one.y <= drawn.height - BOX.height / 2);
    for (const other of drawn.nodes) {
      if (one !== other && one.layer === other.layer) assert(Math.abs(one.y - other.y) > BOX.height, `${one.name} is over ${other.name}`);
    }
  }
  const isAt = (name, { layer, y }) => drawn.nodes.some((node) => node.name === name && node.layer === layer && Math.abs(node.y - y) < BOX.height / 2);
  const known = new Map(edges.map((edge) => [keyOf(edge), edge]));
  for (const { key, points, isBack } of drawn.edges) {
    const { Source, Destination } = known.get(key);
    const [first, last] = isBack ? [Destination, Source] : [Source, Destination];
    assert(isAt(first, points[0]) && isAt(last, points.at(-1)));
  }
  const left = (layer) => layer * (BOX.width + 100);
  const labels = [...labelPlaces(drawn.edges.map((line) => ({ ...line, edge: known.get(line.key) })), left).values()];
  assert.equal(labels.length > 0, drawn.edges.length > 0);
  const boxes = drawn.nodes.map(({ layer, y }) => ({ ...BOX, x: left(layer) + BOX.width / 2, y }));
  for (const one of labels) for (const other of [...labels, ...boxes]) {
    const isBeside = Math.abs(one.x - other.x) >= (LABEL.width + (other.width ?? LABEL.width)) / 2;
    assert(one === other || isBeside || Math.abs(one.y - other.y) >= (one.height + other.height) / 2);
  }
}

for (let seed = 1; seed <= 30; seed += 1) {
  const next = random(seed);
  const edges = calls(1 + Math.floor(next() * 250), 1 + Math.floor(next() * 500), next);
  const drawn = graph(edges);
  check(drawn, edges);
  assert.deepEqual(graph(shuffled(edges, next)), drawn);
  assert(drawn.nodes.length <= 40 && drawn.edges.length <= 80);
  assert.deepEqual(drawn.more, [namesOf(edges).length - drawn.nodes.length, edges.length - drawn.edges.length]);
  const near = neighbours(edges, "s0");
  check(near, edges);
  assert.deepEqual(neighbours(shuffled(edges, next), "s0"), near);
}

const edge = (Source, Destination, level = 0, PerSecond = 1) => ({ Source, Destination, level, PerSecond });

// Without cycles, calls go to the right.
const shop = [edge("web", "api"), edge("api", "db"), edge("web", "db"), edge("shop", "api")];
assert.deepEqual(graph(shop).nodes.map(({ name, layer }) => [name, layer]).sort(), [["api", 1], ["db", 2], ["shop", 0], ["web", 0]]);
assert(graph(shop).edges.every(({ isBack }) => !isBack));
assert.equal(graph([...shop, edge("db", "web")]).edges.filter(({ isBack }) => isBack).length, 1);

// Errors come first, then calls per second.
const many = Array.from({ length: 20 }, (_, at) => edge(`c${at}`, "api", at === 3 ? 2 : 0, at));
const near = neighbours(many, "api");
assert.deepEqual(near.more, [8, 0]);
assert(near.nodes.some(({ name }) => name === "c3") && near.nodes.some(({ name }) => name === "c19"));
assert(!near.nodes.some(({ name }) => name === "c4"));

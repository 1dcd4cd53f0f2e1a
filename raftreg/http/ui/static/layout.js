// Maps of calls: which services are drawn, and where. Pure. The result depends on the edges, not on their order.
//
// An edge is a row of /v1/mesh/traffic with its `level` (see calls.js).
// A drawing has layers from left to right; `y` is the middle of a box in px.
// Method: Sugiyama, Tagawa and Toda, "Methods for Visual Understanding of Hierarchical System Structures" (1981).

export const BOX = { width: 164, height: 72 }; // px
export const LABEL = { width: 88, line: 16 }; // of an edge, px
const GAP = 14; // between the boxes of a layer, px
const BEND = 8; // room of an edge in a layer that it passes, px
const PORT = 14; // between edges at one side of a box, px
const BOW = 44; // width of an edge within a layer, px
const SIDE_MAX = 12; // callers or called services of one service
const SERVICES_MAX = 40; // more can't be taken in at a glance
const EDGES_MAX = 80;
const LAYERS_MAX = 12;
const PASSES = 8;

export const keyOf = ({ Source, Destination }) => JSON.stringify([Source, Destination]);

const compare = (a, b) => (a < b ? -1 : a > b ? 1 : 0);
const byName = (a, b) => compare(a.Source, b.Source) || compare(a.Destination, b.Destination);
/** The most important first: calls that are not served, then calls per second. */
const byWeight = (a, b) => b.level - a.level || b.PerSecond - a.PerSecond || byName(a, b);
const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

/** Draw a service with its callers and the services that it calls. `more` has the numbers of those left out. */
export function neighbours(edges, name) {
  const callers = edges.filter((edge) => edge.Destination === name).sort(byWeight);
  const called = edges.filter((edge) => edge.Source === name).sort(byWeight);
  const columns = [callers, called].map((side) => side.slice(0, SIDE_MAX).sort(byName));
  const height = Math.max(1, ...columns.map((side) => side.length)) * (BOX.height + GAP) - GAP;
  const centre = { name, layer: 1, y: height / 2 };
  const drawn = { nodes: [], edges: [], layers: 3, height, more: [callers, called].map((side) => Math.max(0, side.length - SIDE_MAX)) };
  columns.forEach((side, right) => side.forEach((edge, at) => {
    const y = height / 2 + (at - (side.length - 1) / 2) * (BOX.height + GAP);
    const node = { name: right ? edge.Destination : edge.Source, layer: right * 2, y, edge: keyOf(edge) };
    drawn.nodes.push(node);
    drawn.edges.push({ key: keyOf(edge), points: right ? [centre, node] : [node, centre], isBack: false });
  }));
  drawn.nodes.splice(columns[0].length, 0, centre);
  return { ...drawn, edges: apart(drawn.edges) };
}

/** Draw all services that call each other. `more` has the numbers of services and edges left out. */
export function graph(all) {
  const { edges, names, more } = choose(all);
  const layers = layersOf(names, edges);
  const columns = Array.from({ length: Math.max(0, ...layers.values()) + 1 }, () => []);
  const boxes = new Map(names.map((name) => [name, item(name, layers.get(name), BOX.height + GAP)]));
  for (const box of boxes.values()) columns[box.layer].push(box);
  const lines = edges.map((edge) => {
    const isBack = layers.get(edge.Source) > layers.get(edge.Destination);
    const ends = [boxes.get(edge.Source), boxes.get(edge.Destination)];
    const [left, right] = isBack ? ends.reverse() : ends;
    const points = [left];
    for (let layer = left.layer + 1; layer < right.layer; layer += 1) {
      const bend = item(keyOf(edge), layer, BEND);
      columns[layer].push(bend);
      points.push(bend);
    }
    points.push(right);
    if (left.layer < right.layer) points.slice(1).forEach((point, at) => {
      points[at].after.push(point);
      point.before.push(points[at]);
    });
    return { key: keyOf(edge), points, isBack };
  });
  sort(columns);
  place(columns);
  const items = columns.flat();
  const top = Math.min(...items.map((each) => each.y - each.room / 2));
  const height = Math.max(...items.map((each) => each.y + each.room / 2)) - top;
  const point = ({ layer, y }) => ({ layer, y: Math.round(y - top) });
  return {
    nodes: items.filter((each) => boxes.get(each.name) === each).map((each) => ({ name: each.name, ...point(each) })),
    edges: apart(lines.map((line) => ({ ...line, points: line.points.map(point) }))),
    layers: columns.length, height: Math.round(height), more,
  };
}

/** Give the edges at a side of a box places of their own, in the order of their other ends. */
function apart(lines) {
  const sides = new Map();
  const shifts = new Map(lines.map((line) => [line, line.points.map(() => 0)]));
  for (const line of lines) {
    const { points } = line;
    const last = points.length - 1;
    const isBow = points[0].layer === points[last].layer; // both ends are on the right
    for (const [at, next] of [[0, 1], [last, last - 1]]) {
      const side = `${points[at].layer} ${points[at].y} ${at === 0 || isBow}`;
      if (!sides.has(side)) sides.set(side, []);
      sides.get(side).push({ line, at, towards: points[next].y });
    }
  }
  for (const ends of sides.values()) {
    const gap = Math.min(PORT, (BOX.height - PORT) / ends.length);
    ends.sort((a, b) => a.towards - b.towards || compare(a.line.key, b.line.key) || a.at - b.at);
    ends.forEach(({ line, at }, place) => (shifts.get(line)[at] = (place - (ends.length - 1) / 2) * gap));
  }
  return lines.map((line) => ({ ...line, points: line.points.map(({ layer, y }, at) => ({ layer, y: y + shifts.get(line)[at] })) }));
}

const item = (name, layer, room) => ({ name, layer, room, y: 0, at: 0, before: [], after: [] });

/** Keep the most important edges within the limits, sorted by name. */
function choose(all) {
  const names = new Set();
  const edges = [...all].sort(byWeight).filter((edge) => {
    const both = new Set([...names, edge.Source, edge.Destination]);
    if (both.size > SERVICES_MAX) return false;
    both.forEach((name) => names.add(name));
    return true;
  }).slice(0, EDGES_MAX).sort(byName);
  const shown = namesOf(edges);
  return { edges, names: shown, more: [namesOf(all).length - shown.length, all.length - edges.length] };
}

export const namesOf = (edges) => [...new Set(edges.flatMap((edge) => [edge.Source, edge.Destination]))].sort(compare);

/** Return the layer of each service: after its callers, as far as calls form no cycle. */
function layersOf(names, edges) {
  const calls = edges.filter((edge) => edge.Source !== edge.Destination);
  const order = ordered(names, calls);
  const places = new Map(order.map((name, at) => [name, at]));
  const layers = new Map(names.map((name) => [name, 0]));
  const later = new Map(names.map((name) => [name, []]));
  for (const { Source, Destination } of calls) {
    const [first, last] = places.get(Source) < places.get(Destination) ? [Source, Destination] : [Destination, Source];
    later.get(first).push(last);
  }
  for (const name of order) for (const other of later.get(name)) layers.set(other, Math.max(layers.get(other), layers.get(name) + 1));
  return Math.max(0, ...layers.values()) < LAYERS_MAX ? layers : distances(order, calls);
}

/**
 * Order services so that few calls go back: always the one next that calls most of the others, and is called by the fewest.
 * Eades, Lin and Smyth, "A fast and effective heuristic for the feedback arc set problem" (1993).
 */
function ordered(names, calls) {
  const left = new Set(names);
  const order = [];
  while (left.size) {
    const score = new Map([...left].map((name) => [name, { called: 0, callers: 0 }]));
    for (const { Source, Destination } of calls) {
      if (left.has(Source) && left.has(Destination)) {
        score.get(Source).called += 1;
        score.get(Destination).callers += 1;
      }
    }
    const rank = ({ called, callers }) => (callers ? called - callers : Infinity);
    const next = [...left].reduce((best, name) => (rank(score.get(name)) > rank(score.get(best)) ? name : best));
    left.delete(next);
    order.push(next);
  }
  return order;
}

/** Return the number of calls to each service from the nearest one that nobody calls. Cycles make fewer layers so. */
function distances(order, calls) {
  const layers = new Map();
  const called = new Map(order.map((name) => [name, []]));
  for (const { Source, Destination } of calls) called.get(Source).push(Destination);
  const targets = new Set(calls.map((edge) => edge.Destination));
  for (const start of [order.filter((name) => !targets.has(name)), ...order.map((name) => [name])]) {
    const queue = start.filter((name) => !layers.has(name));
    queue.forEach((name) => layers.set(name, 0));
    for (const name of queue) for (const other of called.get(name)) {
      if (!layers.has(other)) {
        layers.set(other, layers.get(name) + 1);
        queue.push(other);
      }
    }
  }
  return layers;
}

/** Sort each layer so that few edges cross: by the mean place of the neighbours, in turns on the left and on the right. */
function sort(columns) {
  const number = (column) => column.forEach((each, at) => (each.at = at));
  for (const column of columns) number(column.sort((a, b) => compare(a.name, b.name)));
  for (let pass = 0; pass < PASSES; pass += 1) {
    const side = pass % 2 ? "after" : "before";
    for (const column of pass % 2 ? [...columns].reverse() : columns) {
      const wanted = new Map(column.map((each) => [each, each[side].length ? mean(each[side].map((other) => other.at)) : each.at]));
      number(column.sort((a, b) => wanted.get(a) - wanted.get(b) || compare(a.name, b.name)));
    }
  }
}

/** Set `y` so that edges are straight where there is room. */
function place(columns) {
  for (const column of columns) spread(column, column.map(() => 0));
  for (let pass = 0; pass < PASSES; pass += 1) {
    const side = pass % 2 ? "after" : "before";
    for (const column of pass % 2 ? [...columns].reverse() : columns) {
      spread(column, column.map((each) => (each[side].length ? mean(each[side].map((other) => other.y)) : each.y)));
    }
  }
}

/**
 * Set `y` of the items of a layer as near as possible to the wanted places, in their order and without overlap.
 * This is an isotonic regression: neighbours that want the same place form a block around their mean.
 */
function spread(column, wanted) {
  const offsets = [];
  const blocks = [];
  column.forEach((each, at) => {
    offsets.push(at ? offsets[at - 1] + (column[at - 1].room + each.room) / 2 : 0);
    let block = [wanted[at] - offsets[at]];
    while (blocks.length && mean(blocks.at(-1)) > mean(block)) block = [...blocks.pop(), ...block];
    blocks.push(block);
  });
  blocks.flatMap((block) => block.map(() => mean(block))).forEach((start, at) => (column[at].y = start + offsets[at]));
}

/**
 * Return the middle of each edge's label, by key. An edge has no label if that would cover a more important one.
 *
 * `lines` are edges of a drawing, each with its `edge` of the traffic. `left`: see `pathOf`.
 */
export function labelPlaces(lines, left) {
  const places = new Map();
  const covers = (a, b) => Math.abs(a.x - b.x) < LABEL.width && Math.abs(a.y - b.y) < (a.height + b.height) / 2;
  for (const { key, points, edge } of [...lines].sort((a, b) => byWeight(a.edge, b.edge))) {
    const height = LABEL.line * (edge.level ? 2 : 1) + 4;
    // No edges cross in a layer, but only one line fits between its boxes.
    const straight = edge.level ? [] : points.slice(1, -1).map(({ layer, y }) => ({ x: left(layer) + BOX.width / 2, y }));
    const spots = [...straight, ...points.slice(1).flatMap((to, at) => spotsOn(points[at], to, left))].map((spot) => ({ ...spot, height }));
    const free = spots.find((spot) => ![...places.values()].some((other) => covers(spot, other)));
    if (free) places.set(key, free);
  }
  return places;
}

/** Return points of the curve between two layers at which a label touches no box, the best first. */
function spotsOn(from, to, left) {
  const start = left(from.layer) + BOX.width;
  if (from.layer === to.layer) return [{ x: start + LABEL.width / 2 + 4, y: (from.y + to.y) / 2 }];
  const width = left(to.layer) - start;
  return [0.5, 0.62, 0.38, 0.72, 0.28]
    .map((t) => ({ x: start + width * (1.5 * t * (1 - t) + t ** 3), y: from.y + (to.y - from.y) * t * t * (3 - 2 * t) }))
    .filter(({ x }) => Math.abs(x - start - width / 2) <= (width - LABEL.width) / 2);
}

/** Return the path of an edge for SVG, from left to right. `left` returns the left side of the boxes of a layer, in px. */
export function pathOf({ points }, left) {
  const [first, ...rest] = points;
  let [x, y] = [left(first.layer) + BOX.width, first.y];
  let path = `M${x} ${y}`;
  if (first.layer === rest[0].layer) return `${path}C${x + BOW} ${y} ${x + BOW} ${rest[0].y} ${x} ${rest[0].y}`;
  rest.forEach((to, at) => {
    const end = left(to.layer);
    path += `C${(x + end) / 2} ${y} ${(x + end) / 2} ${to.y} ${end} ${to.y}`;
    [x, y] = [end + BOX.width, to.y];
    if (at < rest.length - 1) path += `H${x}`;
  });
  return path;
}

// Map of calls: one service with its neighbours, or all services.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { path } from "../api.js";
import { sum, troubleOf } from "../calls.js";
import { named } from "../cutoff.js";
import { rate } from "../figures.js";
import { useGateways } from "../gateways.js";
import { BOX, graph, keyOf, labelPlaces, namesOf, neighbours, pathOf } from "../layout.js";
import { Mark, Page, Search, Some, Verdict, count, useLive, useSearchText } from "../parts.js";
import { useProblems } from "../problems.js";
import { ALL, WORDS, statusOf, useDrains, versionsOf } from "./services.js";
import { CallTable, Loss, NoCalls, Rate, ServiceLink, isOthers, nameOf } from "./traffic.js";

const FREE = { min: 100, max: 260 }; // px between two layers
const FRAME = 44; // px of border and padding on both sides
const ZOOM_MIN = 0.8; // a wider map scrolls
const WIDTH_MAX = 8; // px of an edge
const FADE_MS = 60_000; // an edge without calls stays so long
const LEVELS = ["under 1 % fail or are denied", "1 to 5 %", "over 5 %"];
const ROLES = { ingress: "ingress", outside: "outside" };
const TABLE = "calls";

const hasSidecars = (service) => service?.Sidecars > 0;

/**
 * Follow the health of all services and their calls. `edges` have the fields of their `sum`.
 * `ways` also has an idle edge for each site without calls.
 */
function useCalls(target) {
  const live = useLive(ALL, target);
  const [all, traffic] = live.answers ?? [];
  const edges = (traffic?.data?.Edges ?? []).map((edge) => ({ ...edge, ...sum([edge]) }));
  const services = new Map(useDrains(all?.data ?? [], useProblems().hosts).map((service) => [service.Name, service]));
  const gateways = useGateways(services);
  const idle = gateways.sites.map(({ edge, service }) => ({ Source: edge, Destination: service, ...sum([]), isIdle: true }));
  const ways = [...new Map([...idle, ...edges].map((edge) => [keyOf(edge), edge])).values()];
  // The first drawing stays, so it waits for the sites.
  return { live: gateways.isKnown ? live : { ...live, answers: undefined }, edges, ways, services, gateways };
}

/** The map of one service: who calls it, and which services it calls. */
export function Neighbours({ name }) {
  const { live, edges, ways, services, gateways } = useCalls(path`mesh/traffic?service=${name}`);
  const isNear = (edge) => edge.Source === name || edge.Destination === name;
  const sides = { Source: edges.filter((edge) => edge.Destination === name), Destination: edges.filter((edge) => edge.Source === name) };
  return html`
    <p class="path"><a href="#/map">Map</a></p>
    <${Page} what="Calls" live=${live} title=${html`<div><h1 tabindex="-1">${name}</h1><a href=${path`#/services/${name}`}>Instances and checks</a></div>`}>
      ${() => html`
        <${Drawing} edges=${ways.filter(isNear)} draw=${(now) => neighbours(now, name)} live=${live} services=${services} gateways=${gateways} centre=${name}
          empty=${html`<${NoCalls} live=${live} answer=${live.answers?.[1]} name=${name} hasSidecars=${hasSidecars(services.get(name))} />`} />
        <section class="columns" id=${TABLE} tabindex="-1">${Object.entries({ Source: "Called by", Destination: "Calls" }).map(([end, title]) => sides[end].length > 0 && html`
          <div key=${end}><h2>${title}</h2>
            <${Some} rows=${sides[end]}>${(rows) => html`<${CallTable} edges=${rows} ends=${{ [end]: "Service" }} view="#/map" />`}<//></div>`)}
        </section>
        <${Gateways} ...${gateways} shows=${(each) => each === name} />`}
    <//>`;
}

/** The map of all services. A search leaves the services with the word in their name, and their neighbours. */
export function Graph() {
  const { live, edges: all, ways, services, gateways } = useCalls("mesh/traffic");
  const [text, setText] = useSearchText();
  const shows = (name) => name.toLowerCase().includes(text.toLowerCase());
  const isFound = (edge) => shows(edge.Source) || shows(edge.Destination);
  const edges = all.filter(isFound);
  const title = all.length ? html`<${Verdict} ...${verdictOf(all, services, live.isFiltered)} />` : html`<h1 tabindex="-1">Which services call each other?</h1>`;
  const empty = ways.length && live.answers?.[1].data
    ? html`<p class="empty">No calls match this search.</p>`
    : html`<${NoCalls} live=${live} answer=${live.answers?.[1]} hasSidecars=${[...services.values()].some(hasSidecars)} />`;
  return html`<${Page} what="Calls" live=${live} title=${title}>
    ${() => html`
      ${ways.length > 0 && html`<div class="tools"><${Search} text=${text} change=${setText} what="the map" hint="Name of a service" /></div>`}
      <${Drawing} key=${text} edges=${ways.filter((edge) => isFound(edge) && !isOthers(edge.Source))} draw=${graph} live=${live} services=${services}
        gateways=${gateways} empty=${empty} />
      ${edges.length > 0 && html`<section id=${TABLE} tabindex="-1"><h2>All calls</h2>
        <${Some} rows=${edges}>${(rows) => html`<${CallTable} edges=${rows} ends=${{ Source: "Caller", Destination: "Called service" }} view="#/map" />`}<//>
      </section>`}
      <${Gateways} ...${gateways} shows=${shows} />`}
  <//>`;
}

/** Tables of the sites and outside services whose names pass `shows`, with or without calls. */
function Gateways({ sites, outside, shows }) {
  const link = (name) => html`<${ServiceLink} view="#/map" name=${name} />`;
  const tables = [
    ["Sites", ["Host", "Edge", "Service"], sites.filter(({ edge, service }) => shows(edge) || shows(service))
      .flatMap(({ edge, service, hosts }) => hosts.map((host) => [host, link(edge), link(service)]))],
    ["Outside services", ["Service", "TLS of the sidecar"], [...outside.values()].filter(({ Name }) => shows(Name))
      .map(({ Name, SNI }) => [link(Name), SNI ? `verifies ${SNI}` : "none"])],
  ].filter(([, , rows]) => rows.length);
  return tables.length > 0 && html`<section class="columns" id="gateways">${tables.map(([title, heads, all]) => html`
    <div key=${title}><h2>${title}</h2><${Some} rows=${all}>${(rows) => html`<table>
      <thead><tr>${heads.map((head) => html`<th>${head}</th>`)}</tr></thead>
      <tbody>${rows.map(([first, ...rest]) => html`<tr><th scope="row">${first}</th>${rest.map((cell) => html`<td>${cell}</td>`)}</tr>`)}</tbody>
    </table>`}<//></div>`)}</section>`;
}

/** Name the worst: calls that are not served, then services with failing checks. */
function verdictOf(edges, services, isFiltered) {
  const names = namesOf(edges);
  const about = `${count(names.length, "service")}, ${rate(sum(edges).PerSecond).replace("/s", " calls a second")} in the last 20 seconds`;
  const bad = Map.groupBy(edges.filter((edge) => edge.level === 2), (edge) => edge.losses[0].word);
  const texts = [...bad].sort().map(([word, rows]) =>
    `to ${named([...new Set(rows.map((edge) => nameOf(edge.Destination)))].sort())} ${word === "errors" ? "fail" : `are ${word}`}`);
  if (texts.length) return { status: "critical", text: `Calls ${texts.join(", calls ")}`, about };
  const ill = names.filter((name) => services.has(name) && ["critical", "warning"].includes(statusOf(services.get(name))));
  if (ill.length) return { status: "warning", text: `Checks of ${named(ill)} fail`, about };
  if (edges.some((edge) => edge.level)) return { status: "warning", text: "A few calls fail or are denied", about };
  return { status: "passing", text: isFiltered ? "The visible calls succeed" : "Calls succeed", about };
}

/**
 * A map that keeps its places until the user redraws it: new numbers change only labels, and the width and colour of edges.
 * A phone shows the same boxes and labels as a list.
 *
 * `draw` makes places from edges. `centre` is the service in the middle of its neighbours, if the map has one.
 * `empty` stands in place of a map without edges.
 */
function Drawing({ edges, draw, live, services, gateways, centre, empty }) {
  const frame = useRef();
  const width = useWidth(frame);
  const [drawn, setDrawn] = useState(null);
  const [active, setActive] = useState(null); // the service whose edges are shown alone
  const last = useRef(new Map()); // edges by key, with the time of their last calls
  for (const edge of edges) last.current.set(keyOf(edge), { edge, at: live.at });
  for (const [key, { at }] of last.current) if (live.at - at > FADE_MS) last.current.delete(key);
  const redraw = () => setDrawn(edges.length ? { ...draw(edges), names: new Set(namesOf(edges)), levels: new Map(edges.map((edge) => [keyOf(edge), edge.level])) } : null);
  useEffect(() => {
    if (drawn ? !last.current.size : edges.length) redraw();
  }, [live.at, edges.length]);
  if (!drawn) return html`<div ref=${frame}>${empty}</div>`;

  const free = (width - FRAME - drawn.layers * BOX.width) / Math.max(1, drawn.layers - 1);
  const left = (layer) => layer * (BOX.width + Math.min(FREE.max, Math.max(FREE.min, Math.floor(free))));
  const size = { width: left(drawn.layers - 1) + BOX.width, height: drawn.height };
  const lines = drawn.edges.filter(({ key }) => last.current.has(key)).map((line) => {
    const { edge, at } = last.current.get(line.key);
    return { ...line, edge, isSilent: at < live.at || edge.isIdle, isOff: active !== null && edge.Source !== active && edge.Destination !== active };
  });
  const near = new Set(namesOf(lines.filter((line) => !line.isOff).map((line) => line.edge)));
  const places = labelPlaces(lines.filter((line) => !line.isOff && !line.isSilent), left);
  const [callers, called] = [Map.groupBy(edges, (edge) => edge.Destination), Map.groupBy(lines, (line) => line.edge.Source)];
  const box = (node) => {
    const isSide = node.edge !== undefined; // only its calls with the centre are known
    const own = (called.get(node.name) ?? []).filter((line) => centre === undefined || line.points[0].layer === node.layer);
    return html`<${Box} key="${node.layer}/${node.name}" node=${node} left=${left(node.layer)} service=${services.get(node.name)} gateways=${gateways}
      isCentre=${centre !== undefined && !isSide} activate=${centre === undefined ? setActive : () => {}} isOff=${active !== null && !near.has(node.name)}
      calls=${isSide ? null : (callers.get(node.name) ?? [])} isCaller=${own.length > 0} />
      ${own.filter((line) => !line.isSilent).map(({ key, edge }) => html`<${Label} key=${key} edge=${edge} place=${places.get(key)} />`)}`;
  };
  const title = (text, layer) => html`<p class="side" style=${{ left: `${left(layer)}px` }}>${text}</p>`;
  const [before, after] = [drawn.nodes.filter((node) => node.layer < 2), drawn.nodes.filter((node) => node.layer > 1)];
  return html`<div ref=${frame}>
    <${News} edges=${edges} drawn=${drawn} silent=${drawn.edges.filter(({ key }) => !last.current.has(key)).length} redraw=${redraw} />
    ${centre === undefined && drawn.more[0] > 0 && html`<p class="hint">The ${drawn.nodes.length} services with the most errors and calls. The search finds the others.</p>`}
    <div class="map ${centre === undefined ? "" : "one"}">
      <div style=${{ width: `${size.width}px`, height: `${size.height}px`, zoom: Math.max(ZOOM_MIN, Math.min(1, (width - FRAME) / size.width)) }}>
        <svg width=${size.width} height=${size.height} aria-hidden="true">
          <defs>${LEVELS.map((_, level) => html`<marker key=${level} id="arrow${level}" class="level${level}" viewBox="0 0 8 8" refX="8" refY="4"
            markerWidth="10" markerHeight="10" markerUnits="userSpaceOnUse" orient="auto-start-reverse"><path d="M0 0 8 4 0 8Z" /></marker>`)}</defs>
          ${lines.map((line) => html`<${Line} ...${line} key="${line.points[0].layer}/${line.key}" way=${pathOf(line, left)} />`)}
        </svg>
        ${centre === undefined ? drawn.nodes.map(box) : html`
          ${before.length > 1 && title("Called by", 0)}${before.map(box)}${after.length > 0 && title("Calls", 2)}${after.map(box)}`}
      </div>
    </div>
    <${Legend} more=${drawn.more} units=${centre === undefined ? ["service", "pair of services", "pairs of services"] : ["caller", "called service"]} />
  </div>`;
}

/** Return the width of an element in px, also after it has changed. */
function useWidth(element) {
  const [width, setWidth] = useState(0);
  useEffect(() => {
    const observer = new ResizeObserver(([{ contentRect }]) => setWidth(contentRect.width));
    observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return width;
}

/** Offer a new drawing if there are calls that this one does not show, or if it shows services without calls. */
function News({ edges, drawn, silent, redraw }) {
  const services = namesOf(edges).filter((name) => !drawn.names.has(name)).length;
  const shown = new Set(drawn.edges.map(({ key }) => key));
  const isWorse = (edge) => !shown.has(keyOf(edge)) && edge.level > drawn.levels.get(keyOf(edge)); // than when it was left out
  const isNew = edges.some((edge) => !drawn.levels.has(keyOf(edge)) || isWorse(edge));
  if (!isNew && !silent) return null;
  const text = services ? count(services, "new service") : isNew ? "Other calls between these services" : "Some calls have ended";
  return html`<p class="after"><button onClick=${redraw}>${text}: redraw</button></p>`;
}

function Line({ edge, way, isBack, isSilent, isOff }) {
  const level = isSilent ? 0 : edge.level;
  const width = Math.min(WIDTH_MAX, 1 + 2 * Math.log10(1 + edge.PerSecond));
  const dashes = [null, `${3 * width} ${2 * width}`, `0 ${2 * width}`][level];
  const arrow = { [isBack ? "marker-start" : "marker-end"]: `url(#arrow${level})` };
  return html`<path class="level${level} ${isSilent ? "silent" : ""} ${isOff ? "off" : ""}" d=${way} stroke-width=${width.toFixed(1)}
    stroke-dasharray=${dashes} ...${arrow} />`;
}

/** The rate of an edge, and the largest part of its calls that is not served. Without a `place`, only a phone shows it. */
function Label({ edge, place }) {
  return html`<p class="edge level${edge.level} ${place ? "" : "covered"}" style=${place && { left: `${place.x}px`, top: `${place.y}px` }}>
    <span class="to">calls ${nameOf(edge.Destination)}</span> <span>${rate(edge.PerSecond)}</span> ${edge.level > 0 && html`<${Loss} ...${edge.losses[0]} />`}</p>`;
}

/** A service with its health, its versions and the `calls` that it gets; null if those are not known. An edge shows its hosts. */
function Box({ node, left, service, gateways, isCentre, isCaller, isOff, activate, calls }) {
  const status = service ? statusOf({ ...service, trouble: troubleOf(calls ?? []) }) : "unknown";
  const hosts = gateways.sites.filter(({ edge }) => edge === node.name).flatMap((site) => site.hosts);
  const role = hosts.length ? "ingress" : gateways.outside.has(node.name.toLowerCase()) ? "outside" : "";
  const versions = ROLES[role] ?? (service ? versionsOf(service).join(", ") : "");
  const text = html`
    <strong><${Mark} status=${status} />${service && html`<span class="unseen">${WORDS[status]}: </span>`}<span class="name">${nameOf(node.name)}</span>
      <span class="versions">${versions}</span></strong>
    <span class="quiet">${service ? healthOf(service) : "no known instance"}</span>
    ${hosts.length ? html`<span class="hosts"><span>${hosts[0]}</span>${hosts.length > 1 && ` +${hosts.length - 1}`}</span>` : calls && html`<span class="quiet">${!calls.length && isCaller ? "only calls others" : html`<${Rate} rows=${calls} />`}</span>`}`;
  const place = {
    class: `box ${status} ${role} ${isCentre ? "centre" : ""} ${isOff ? "off" : ""}`, title: node.name, style: { left: `${left}px`, top: `${node.y - BOX.height / 2}px` },
    onMouseEnter: () => activate(node.name), onMouseLeave: () => activate(null), onFocus: () => activate(node.name), onBlur: () => activate(null),
  };
  return isCentre || nameOf(node.name) !== node.name
    ? html`<div ...${place}>${text}</div>`
    : html`<a href=${path`#/map/${node.name}`} ...${place}>${text}</a>`;
}

const healthOf = ({ Passing, Warning, Critical, Maintenance }) =>
  (Maintenance && Maintenance === Critical && !Warning ? `${Passing} up, ${Maintenance} maintenance` : `${Passing} of ${Passing + Warning + Critical} healthy`);

function Legend({ more, units: [first, second, seconds] }) {
  const left = [more[0] && count(more[0], `more ${first}`), more[1] && count(more[1], `more ${second}`, seconds && `more ${seconds}`)].filter(Boolean);
  const toTable = () => {
    const table = document.getElementById(TABLE);
    table.scrollIntoView();
    table.focus({ preventScroll: true });
  };
  return html`<div class="legend">
    ${left.length > 0 && html`<button onClick=${toTable}>${left.join(", ")}: see the table</button>`}
    <span>Thicker line: more calls</span>
    ${LEVELS.map((text, level) => html`<span key=${level}><svg width="36" height="8" aria-hidden="true"><${Line} edge=${{ PerSecond: 2, level }} way="M2 4H34" /></svg>${text}</span>`)}
  </div>`;
}

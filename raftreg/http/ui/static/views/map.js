// Map of calls: one service with its neighbours, or all services.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { path } from "../api.js";
import { BOX, graph, keyOf, namesOf, neighbours, pathOf, severity } from "../layout.js";
import { Mark, Page, Some, count, shellWord, useLive } from "../parts.js";
import { WORDS, statusOf } from "./services.js";
import { CallTable, NoCalls, Rate, isOthers, nameOf } from "./traffic.js";

const FREE = { min: 56, max: 260 }; // px between two layers
const FRAME = 44; // px of border and padding on both sides
const WIDTH_MAX = 8; // px of an edge
const FADE_MS = 60_000; // an edge without calls stays so long
const UNHEALTHY = path`health/services?page-size=1000&filter=${"Critical != 0 or Warning != 0"}`;
const LEVELS = ["under 1 % errors", "1 to 5 %", "over 5 %"];
const TABLE = "calls";

/** The map of one service: who calls it, and which services it calls. */
export function Neighbours({ name }) {
  const live = useLive(path`mesh/traffic?service=${name}`, UNHEALTHY);
  const edges = (live.answers?.[0].data?.Edges ?? []).filter((edge) => edge.Source === name || edge.Destination === name);
  const sides = { Source: edges.filter((edge) => edge.Destination === name), Destination: edges.filter((edge) => edge.Source === name) };
  return html`
    <p class="path"><a href="#/map">Map</a></p>
    <${Page} what="Calls" live=${live} title=${html`<div><h1 tabindex="-1">${name}</h1><a href=${path`#/services/${name}`}>Instances and checks</a></div>`}>
      ${() => html`
        <${Drawing} edges=${edges} draw=${(now) => neighbours(now, name)} live=${live} centre=${name} command="raftreg proxy --service ${shellWord(name)}" />
        <section class="columns" id=${TABLE} tabindex="-1">${Object.entries({ Source: "Called by", Destination: "Calls" }).map(([end, title]) => sides[end].length > 0 && html`
          <div key=${end}><h2>${title}</h2>
            <${Some} rows=${sides[end]}>${(rows) => html`<${CallTable} edges=${rows} ends=${{ [end]: "Service" }} view="#/map" />`}<//></div>`)}
        </section>`}
    <//>`;
}

/** The map of all services. */
export function Graph() {
  const live = useLive("mesh/traffic", UNHEALTHY);
  const edges = live.answers?.[0].data?.Edges ?? [];
  return html`<${Page} what="Calls" live=${live} title=${html`<h1 tabindex="-1">Which services call each other?</h1>`}>
    ${() => html`
      <${Drawing} edges=${edges.filter((edge) => !isOthers(edge.Source))} draw=${graph} live=${live} command="raftreg proxy --service web" />
      ${edges.length > 0 && html`<section id=${TABLE} tabindex="-1"><h2>All calls</h2>
        <${Some} rows=${edges}>${(rows) => html`<${CallTable} edges=${rows} ends=${{ Source: "Caller", Destination: "Called service" }} view="#/map" />`}<//>
      </section>`}`}
  <//>`;
}

/**
 * A map that keeps its places until the user redraws it: new numbers change the width and colour of edges only.
 *
 * `draw` makes places from edges. `centre` is the service in the middle of its neighbours, if the map has one.
 */
function Drawing({ edges, draw, live, centre, command }) {
  const frame = useRef();
  const width = useWidth(frame);
  const [drawn, setDrawn] = useState(null);
  const [active, setActive] = useState(null); // the service whose edges are shown alone
  const last = useRef(new Map()); // edges by key, with the time of their last calls
  for (const edge of edges) last.current.set(keyOf(edge), { edge, at: live.at });
  for (const [key, { at }] of last.current) if (live.at - at > FADE_MS) last.current.delete(key);
  const redraw = () => setDrawn(edges.length ? { ...draw(edges), names: new Set(namesOf(edges)), keys: new Set(edges.map(keyOf)) } : null);
  useEffect(() => {
    if (drawn ? !last.current.size : edges.length) redraw();
  }, [live.at]);
  if (!drawn) return html`<div ref=${frame}><${NoCalls} command=${command} /></div>`;

  const free = (width - FRAME - drawn.layers * BOX.width) / Math.max(1, drawn.layers - 1);
  const left = (layer) => layer * (BOX.width + Math.min(FREE.max, Math.max(FREE.min, Math.floor(free))));
  const size = { width: left(drawn.layers - 1) + BOX.width, height: drawn.height };
  const states = new Map((live.answers[1].data?.Services ?? []).map((service) => [service.Name, statusOf(service)]));
  const box = (node) => html`<${Box} key="${node.layer}/${node.name}" node=${node} left=${left(node.layer)} status=${states.get(node.name)}
    isCentre=${node.layer === 1 && centre !== undefined} activate=${centre === undefined ? setActive : () => {}} isOff=${near !== null && !near.has(node.name)}
    calls=${edges.filter((edge) => (node.edge ? keyOf(edge) === node.edge : edge.Destination === node.name))} />`;
  const near = active === null ? null : new Set(namesOf(edges.filter((edge) => edge.Source === active || edge.Destination === active)));
  const title = (text, layer) => html`<p class="side" style=${{ left: `${left(layer)}px` }}>${text}</p>`;
  const [before, after] = [drawn.nodes.filter((node) => node.layer < 2), drawn.nodes.filter((node) => node.layer > 1)];
  return html`<div ref=${frame}>
    <${News} edges=${edges} drawn=${drawn} silent=${drawn.edges.filter(({ key }) => !last.current.has(key)).length} redraw=${redraw} />
    <div class="map ${centre === undefined ? "" : "one"}">
      <div style=${size}>
        <svg width=${size.width} height=${size.height} aria-hidden="true">
          <defs>${LEVELS.map((_, level) => html`<marker key=${level} id="arrow${level}" class="level${level}" viewBox="0 0 8 8" refX="8" refY="4"
            markerWidth="10" markerHeight="10" markerUnits="userSpaceOnUse" orient="auto-start-reverse"><path d="M0 0 8 4 0 8Z" /></marker>`)}</defs>
          ${drawn.edges.filter(({ key }) => last.current.has(key)).map((line) => {
            const { edge, at } = last.current.get(line.key);
            const isOff = active !== null && edge.Source !== active && edge.Destination !== active;
            return html`<${Line} key="${line.points[0].layer}/${line.key}" edge=${edge} isBack=${line.isBack} way=${pathOf(line, left)} isSilent=${at < live.at} isOff=${isOff} />`;
          })}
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
  const isNew = edges.some((edge) => !drawn.keys.has(keyOf(edge)));
  if (!isNew && !silent) return null;
  const text = services ? count(services, "new service") : isNew ? "New calls between these services" : "Some calls have ended";
  return html`<p class="after"><button onClick=${redraw}>${text}: redraw</button></p>`;
}

function Line({ edge, way, isBack, isSilent, isOff }) {
  const level = isSilent ? 0 : severity(edge.ErrorShare);
  const width = Math.min(WIDTH_MAX, 1 + 2 * Math.log10(1 + edge.PerSecond));
  const dashes = [null, `${3 * width} ${2 * width}`, `0 ${2 * width}`][level];
  const arrow = { [isBack ? "marker-start" : "marker-end"]: `url(#arrow${level})` };
  return html`<path class="level${level} ${isSilent ? "silent" : ""} ${isOff ? "off" : ""}" d=${way} stroke-width=${width.toFixed(1)}
    stroke-dasharray=${dashes} ...${arrow} />`;
}

/** A service with the calls that it gets, or those between it and the centre. */
function Box({ node, left, status, isCentre, isOff, activate, calls }) {
  const text = html`
    <strong>${status && html`<${Mark} status=${status} /><span class="unseen">${WORDS[status]}: </span>`}<span>${nameOf(node.name)}</span></strong>
    <span class="quiet">${calls.length ? html`<${Rate} rows=${calls} />` : node.edge ? "no calls" : "not called"}</span>`;
  const place = {
    class: `box ${isCentre ? "centre" : ""} ${isOff ? "off" : ""}`, title: node.name, style: { left: `${left}px`, top: `${node.y - BOX.height / 2}px` },
    onMouseEnter: () => activate(node.name), onMouseLeave: () => activate(null), onFocus: () => activate(node.name), onBlur: () => activate(null),
  };
  return isCentre || nameOf(node.name) !== node.name
    ? html`<div ...${place}>${text}</div>`
    : html`<a href=${path`#/map/${node.name}`} ...${place}>${text}</a>`;
}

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
    ${LEVELS.map((text, level) => html`<span key=${level}><svg width="36" height="8" aria-hidden="true"><${Line} edge=${{ PerSecond: 2, ErrorShare: [0, 0.02, 1][level] }} way="M2 4H34" /></svg>${text}</span>`)}
  </div>`;
}

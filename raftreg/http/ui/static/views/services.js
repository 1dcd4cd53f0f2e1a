// The first screen: what is wrong now, then all services.

import { html, useEffect, useMemo, useState } from "../vendor/preact.js";
import { ask, path } from "../api.js";
import { Labels, LongBody, Page, Search, State, Verdict, count, useLive } from "../parts.js";
import { Problems, awayText, isAlarm, isOfCheck, useProblems, verdictOfList } from "../problems.js";

const MATCHES_MAX = 1_000; // on a page of the API
const SERVERS = "consul"; // the service of the registry's servers; its version is that of Consul's API
const ORDER = { critical: 0, warning: 1, passing: 2 };
const NONE = [];
/** Each service with the checks of its sidecars. */
export const ALL = { path: "health/services?sidecars", key: (service) => service.Name };

/**
 * "critical": no instance can take calls. One failing instance of ten is no outage. A service with `trouble` is
 * degraded, whatever its checks say.
 */
export function statusOf(service) {
  if (service.Critical && !service.Passing && !service.Warning) return "critical";
  return service.Critical || service.Warning || service.trouble ? "warning" : "passing";
}

export const WORDS = { critical: "critical", warning: "degraded", passing: "healthy" };

export const versionsOf = ({ Name, Meta }) => (Name === SERVERS ? NONE : (Meta.version ?? NONE));

export function Services({ params, datacenters }) {
  const [text, setText] = useState(params.get("filter") ?? "");
  const live = useLive(ALL, "operator/usage");
  const [all, usage] = live.answers ?? [];
  const search = useSearch(text.trim(), all?.index);
  const change = (value) => {
    setText(value);
    history.replaceState(null, "", value ? path`#/services?filter=${value}` : "#/services");
  };
  const services = all?.data ?? NONE;
  const problems = useProblems();
  const troubles = useTroubles(problems.rows);
  const { bad, shownBad, shownGood } = useMemo(() => sorted(services, troubles, search.holds), [services, troubles, search.holds]);
  return html`
    <${Page} what="Services" live=${live} title=${all?.data && html`<${Verdict} ...${verdictOf(bad, services, usage?.data, live.isFiltered, problems)} />`}>
      ${() => html`
        <${Problems} ...${problems} />
        ${datacenters && html`<${datacenters.Failovers} names=${datacenters.names} services=${services} isFiltered=${live.isFiltered} />`}
        <div class="tools"><${Search} text=${text} change=${change} what="services" hint="Name, tag, version, address or filter"
          title=${'Part of a name, address, node or instance id, or a filter such as: "prod" in Tags and "v2" in Meta.version'} /></div>
        ${search.message && html`<div class="note" role="alert">${search.message}</div>`}
        ${shownBad.length > 0 && html`<${Table} title="Needs attention" rows=${shownBad} />`}
        ${shownGood.length > 0 && html`<${Table} title=${problems.isWhole ? "Healthy" : "Checks pass"} rows=${shownGood} isSure=${problems.isWhole} />`}
        ${!shownBad.length && !shownGood.length && html`<${Nothing} text=${text} isFiltered=${live.isFiltered} />`}`}
    <//>`;
}

const isTrouble = (row) => isAlarm(row) && !isOfCheck(row);

/** Return the subjects with other problems than checks, in lower case. The result is the same object until they change. */
function useTroubles(rows) {
  const found = rows.filter(isTrouble).map((row) => row.Subject.toLowerCase());
  return useMemo(() => new Set(found), [JSON.stringify(found.sort())]);
}

/** Return the services that need attention, and those that the search selects, in their order. */
function sorted(services, troubles, holds) {
  const all = services.map((service) => (troubles.has(`service ${service.Name.toLowerCase()}`) ? { ...service, trouble: "has a problem" } : service));
  const bad = all.filter((service) => statusOf(service) !== "passing");
  const good = all.filter((service) => statusOf(service) === "passing");
  return { bad, shownBad: bad.filter(holds).sort(worstFirst), shownGood: good.filter(holds).sort(byName) };
}

/**
 * Search services. Returns `holds`, which selects them, and a `message`. The registry evaluates a filter, and looks for
 * a word in the instances, at first and after each change of `index`. If it refuses a filter, the last search holds.
 */
function useSearch(text, index) {
  const isFilter = /[\s"`]/.test(text);
  const [found, setFound] = useState({ word: isFilter ? "" : text, names: NONE, message: "" });
  useEffect(() => {
    const word = isFilter ? null : text;
    if (!isFilter) setFound((old) => (old.word === word ? { ...old, message: "" } : { word, names: NONE, message: "" }));
    if (!text) return undefined;
    const end = new AbortController();
    ask(path`health/services?sidecars&page-size=${MATCHES_MAX}&${isFilter ? "filter" : "search"}=${text}`, { signal: end.signal }).then(
      ({ data }) => setFound({ word, ...matchesOf(data) }),
      (error) => end.signal.aborted || setFound((old) => ({ ...old, message: error.message })),
    );
    return () => end.abort();
  }, [text, text && index]);
  const holds = useMemo(() => {
    const names = new Set(found.names);
    return (service) => names.has(service.Name) || (found.word !== null && hasWord(service, found.word.toLowerCase()));
  }, [found]);
  return { holds, message: found.message };
}

/** Return `names` and `message` of a search. */
function matchesOf({ Services: rows, After }) {
  return { names: rows.map((row) => row.Name), message: After && "There may be more services that match." };
}

/** Look for a word in the name and the versions, and for a whole tag. */
const hasWord = (service, word) => [service.Name, ...versionsOf(service)].some((text) => text.toLowerCase().includes(word))
  || service.Tags.some((tag) => tag.toLowerCase() === word);

const byName = (a, b) => (a.Name < b.Name ? -1 : 1);

const shareOf = (service) => service.Passing / (service.Passing + service.Warning + service.Critical);

/** Compare two services: critical ones first, then by the share of failing instances. */
const worstFirst = (a, b) => ORDER[statusOf(a)] - ORDER[statusOf(b)] || shareOf(a) - shareOf(b) || byName(a, b);

/** Say in one sentence whether anything is wrong, and in a second one what the sentence is about. */
function verdictOf(bad, all, usage, isFiltered, problems) {
  const critical = bad.filter((service) => statusOf(service) === "critical").length;
  const degraded = bad.length - critical;
  const [size] = Object.values(usage?.Usage ?? {});
  const about = size && `${count(size.BillableServiceInstances, "service instance")} on ${count(size.Nodes, "node")}${awayText(problems.hosts)}`;
  const listed = verdictOfList(problems, "All services are healthy");
  if (isFiltered && !all.length) return { status: "unknown", text: "No service is visible" };
  if (!bad.length) return { ...listed, about };
  const text = critical ? `${count(critical, "service")} critical${degraded ? `, ${degraded} degraded` : ""}` : `${count(degraded, "service")} degraded`;
  if (problems.rows.some(isTrouble)) return { status: "critical", text: `${text}; ${listed.text}`, about };
  return { status: critical ? "critical" : "warning", text, about };
}

function Nothing({ text, isFiltered }) {
  if (text) return html`<p class="empty">No service matches this search.</p>`;
  if (isFiltered) return html`<p class="empty">No service is visible.</p>`;
  return html`<p class="empty">No service is registered. Register one: <code>raftreg services register --name web --port 8080</code></p>`;
}

function Table({ title, rows, isSure }) {
  return html`<section>
    <h2>${title} <span class="quiet">${rows.length}</span></h2>
    <table class="services long" aria-label=${title} aria-rowcount=${rows.length + 1}>
      <thead><tr><th>Service</th><th>Status</th><th>Instances</th><th class="wide">Tags</th><th class="wide">Versions</th></tr></thead>
      <${LongBody} rows=${rows}>${(service, at) => html`<${Row} key=${service.Name} service=${service} at=${at} isSure=${isSure} />`}<//>
    </table>
  </section>`;
}

/** Without `isSure`, the service may have a problem that the page does not know. */
function Row({ service, at, isSure }) {
  const status = statusOf(service);
  const word = { warning: service.trouble, passing: !isSure && "passing" }[status] || WORDS[status];
  return html`<tr aria-rowindex=${at}>
    <th scope="row"><a href=${path`#/services/${service.Name}`} title=${service.Name}>${service.Name}</a>
      ${service.Name === SERVERS && html`<div class="quiet small">servers of the registry</div>`}</th>
    <td><${State} status=${status} word=${word} /></td>
    <td><${Instances} service=${service} /></td>
    <td class="wide"><${Labels} values=${service.Tags} chars=${20} /></td>
    <td class="wide"><${Labels} values=${versionsOf(service)} chars=${14} /></td>
  </tr>`;
}

/** The instances by health, as a bar and as text. */
function Instances({ service }) {
  const parts = [["critical", service.Critical], ["warning", service.Warning], ["passing", service.Passing]].filter(([, number]) => number);
  return html`<span class="instances">
    <span class="bar" aria-hidden="true">${parts.map(([status, number]) => html`<i key=${status} class=${status} style=${{ flexGrow: number }} />`)}</span>
    <span>${parts.map(([status, number]) => `${number} ${status}`).join(", ")}</span>
  </span>`;
}

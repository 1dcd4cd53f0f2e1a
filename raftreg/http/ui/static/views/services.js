// The first screen: what is wrong now, then all services.

import { html, useEffect, useMemo, useState } from "../vendor/preact.js";
import { ask, path } from "../api.js";
import { Empty, Labels, LongBody, Page, Search, State, Verdict, count, isMaintenance, noneVisible, useLive, useSearchText } from "../parts.js";
import { Problems, awayText, isAlarm, isDrained, isOfCheck, useProblems, verdictOfList } from "../problems.js";

const MATCHES_MAX = 1_000; // on a page of the API
const SERVERS = "consul"; // the service of the registry's servers; its version is that of Consul's API
const ORDER = { critical: 0, warning: 1, maintenance: 2, passing: 3 };
const WORDS_MAX = 5; // that the registry looks for in instances
/** Signs of a filter: quotes, or an operator. */
const FILTER = /["`]|[=!]=|\s(in|contains|matches)\s+\S|\sis\s+(not\s+)?empty/;
const NONE = [];
/** Each service with the checks of its sidecars. */
export const ALL = { path: "health/services?sidecars", key: (service) => service.Name };

/**
 * "critical": no instance can take calls. One failing instance of ten is no outage. A service with `trouble` is
 * degraded, whatever its checks say. Instances in maintenance do not fail, though the API counts them as critical.
 */
export function statusOf({ Passing, Warning, Critical, Maintenance = 0, trouble }) {
  if (Critical && !Passing && !Warning) return Critical > Maintenance ? "critical" : "maintenance";
  return Critical > Maintenance || Warning || trouble ? "warning" : "passing";
}

export const WORDS = { critical: "critical", warning: "degraded", maintenance: "maintenance", passing: "healthy" };

export const versionsOf = ({ Name, Meta }) => (Name === SERVERS ? NONE : (Meta.version ?? NONE));

export function Services({ datacenters }) {
  const [text, change] = useSearchText();
  const live = useLive(ALL, "operator/usage");
  const [all, usage] = live.answers ?? [];
  const search = useSearch(text.trim(), all?.index);
  const problems = useProblems();
  const services = useDrains(all?.data ?? NONE, problems.hosts);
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
        ${!shownBad.length && !shownGood.length && html`<${Nothing} text=${text} live=${live} />`}`}
    <//>`;
}

/** Return the `services` with the instances of drained `hosts` counted as maintenance. The registry counts only checks. */
export function useDrains(services, hosts) {
  const [rows, setRows] = useState(NONE);
  const silent = JSON.stringify(hosts?.Drained.filter((host) => host.State === "silent") ?? []);
  useEffect(() => {
    if (silent === "[]") return setRows(NONE);
    const end = new AbortController();
    ask(`health/services?sidecars&status=critical&instances&page-size=${MATCHES_MAX}`, { signal: end.signal }).then(({ data }) => setRows(data.Services), () => {});
    return () => end.abort();
  }, [silent, services.reduce((sum, service) => sum + service.Critical, 0)]);
  return useMemo(() => {
    const paused = new Map(rows.map((row) => [row.Name, row.Instances.filter(({ Node, Checks }) => isDrained(hosts, Node.Node) || Checks.some(isMaintenance)).length]));
    return services.map((each) => (paused.get(each.Name) ? { ...each, Maintenance: Math.min(each.Critical, paused.get(each.Name)) } : each));
  }, [services, rows]);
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
 * each word in the instances, at first and after each change of `index`. If it refuses a filter, the last search holds.
 */
function useSearch(text, index) {
  const words = FILTER.test(text) ? null : text.toLowerCase().split(/\s+/);
  // A service must meet each term: by its own fields with the `word`, or by being among the `names`.
  const termsOf = (pages = []) => (words ?? [null]).map((word, at) => ({ word, names: new Set(pages[at]?.Services.map((row) => row.Name)) }));
  const [found, setFound] = useState({ text, terms: words ? termsOf() : NONE });
  useEffect(() => {
    if (words) setFound((old) => (old.text === text ? { ...old, message: "" } : { text, terms: termsOf() }));
    if (!text) return undefined;
    const end = new AbortController();
    const queries = words?.slice(0, WORDS_MAX).map((word) => path`search=${word}`) ?? [path`filter=${text}`];
    const read = async (query) => (await ask(`health/services?sidecars&page-size=${MATCHES_MAX}&${query}`, { signal: end.signal })).data;
    Promise.all(queries.map(read)).then(
      (pages) => setFound({ text, terms: termsOf(pages), message: pages.some((page) => page.After) && "There may be more services that match." }),
      (error) => end.signal.aborted || setFound((old) => ({ ...old, message: error.message })),
    );
    return () => end.abort();
  }, [text, text && index]);
  const holds = useMemo(() => (service) => found.terms.every(({ word, names }) => names.has(service.Name) || (word !== null && hasWord(service, word))), [found]);
  return { holds, message: found.message };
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
  const [critical, degraded, paused] = ["critical", "warning", "maintenance"].map((status) => bad.filter((service) => statusOf(service) === status).length);
  const [size] = Object.values(usage?.Usage ?? {});
  const about = size && `${count(size.BillableServiceInstances, "service instance")} on ${count(size.Nodes, "node")}${awayText(problems.hosts)}`;
  const listed = verdictOfList(problems, `All ${isFiltered ? "visible " : ""}services are healthy`);
  if (isFiltered && !all.length) return noneVisible("service");
  if (!bad.length) return { ...listed, about };
  const text = [[critical, "critical"], [degraded, "degraded"], [paused, "in maintenance"]].filter(([number]) => number)
    .map(([number, word], at) => `${at ? number : count(number, "service")} ${word}`).join(", ");
  if (problems.rows.some(isTrouble)) return { status: "critical", text: `${text}; ${listed.text}`, about };
  return { status: critical ? "critical" : degraded ? "warning" : "maintenance", text, about };
}

const Nothing = ({ text, live }) => html`<${Empty} unit=${text ? "such service" : "service"} live=${live}>${text
  ? "No service matches this search."
  : html`No service is registered. Register one: <code>raftreg services register --name web --port 8080</code>`}<//>`;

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
function Instances({ service: { Passing, Warning, Critical, Maintenance = 0 } }) {
  const parts = [["critical", Critical - Maintenance], ["warning", Warning], ["maintenance", Maintenance], ["passing", Passing]].filter(([, number]) => number);
  return html`<span class="instances">
    <span class="bar" aria-hidden="true">${parts.map(([status, number]) => html`<i key=${status} class=${status} style=${{ flexGrow: number }} />`)}</span>
    <span>${parts.map(([status, number]) => `${number} ${status}`).join(", ")}</span>
  </span>`;
}

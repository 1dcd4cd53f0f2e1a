// The first screen: what is wrong now, then all services.

import { html, useEffect, useMemo, useState } from "../vendor/preact.js";
import { ask, path } from "../api.js";
import { CutOff } from "../cutoff.js";
import { Labels, LongBody, Page, Search, State, Verdict, count, useLive } from "../parts.js";

const MATCHES_MAX = 1_000; // on a page of the API
const SIDECAR = "connect-proxy";
const ORDER = { critical: 0, warning: 1, passing: 2 };
const NONE = [];
const ALL = { path: "health/services", key: (service) => service.Name };

/** "critical": no instance can take calls. One failing instance of ten is no outage. */
export function statusOf(service) {
  if (!service.Critical && !service.Warning) return "passing";
  return service.Passing || service.Warning ? "warning" : "critical";
}

export const WORDS = { critical: "critical", warning: "degraded", passing: "healthy" };

export function Services({ params }) {
  const [text, setText] = useState(params.get("filter") ?? "");
  const live = useLive(ALL, "operator/usage");
  const [all, usage] = live.answers ?? [];
  const search = useSearch(text.trim(), all?.index);
  const change = (value) => {
    setText(value);
    history.replaceState(null, "", value ? path`#/services?filter=${value}` : "#/services");
  };
  const services = all?.data ?? NONE;
  const { bad, shownBad, shownGood } = useMemo(() => sorted(services, text, search.holds), [services, text, search.holds]);
  return html`
    <${Page} what="Services" live=${live} title=${all?.data && html`<${Verdict} ...${verdictOf(bad, services, usage?.data, live.isFiltered)} />`}>
      ${() => html`
        <${CutOff} />
        <div class="tools"><${Search} text=${text} change=${change} what="services" hint="Name, tag or filter"
          title=${'A word, or a filter such as: "prod" in Tags and "v2" in Meta.version'} /></div>
        ${search.message && html`<div class="note" role="alert">${search.message}</div>`}
        ${shownBad.length > 0 && html`<${Table} title="Needs attention" rows=${shownBad} />`}
        ${shownGood.length > 0 && html`<${Table} title="Healthy" rows=${shownGood} />`}
        ${!shownBad.length && !shownGood.length && html`<${Nothing} text=${text} isFiltered=${live.isFiltered} />`}`}
    <//>`;
}

/** Return the services that need attention, and those that the search selects, in their order. */
function sorted(services, text, holds) {
  const unhealthy = services.filter((service) => statusOf(service) !== "passing");
  const good = services.filter((service) => statusOf(service) === "passing" && (text || service.Kind !== SIDECAR));
  const bad = withoutEchoes(unhealthy);
  return { bad, shownBad: (text ? unhealthy : bad).filter(holds).sort(worstFirst), shownGood: good.filter(holds).sort(byName) };
}

/**
 * Search services. Returns `holds`, which selects them, and a `message`. The registry evaluates a filter, at first and
 * after each change of `index`. Until it has done so, and if it refuses the filter, the last search holds.
 */
function useSearch(text, index) {
  const isFilter = /[\s"`]/.test(text);
  const [search, setSearch] = useState({ holds: isFilter ? () => true : hasWord(text), message: "" });
  useEffect(() => {
    if (!isFilter) return setSearch({ holds: hasWord(text), message: "" });
    const end = new AbortController();
    ask(path`health/services?page-size=${MATCHES_MAX}&filter=${text}`, { signal: end.signal }).then(
      ({ data }) => {
        const names = new Set(data.Services.map((service) => service.Name));
        setSearch({ holds: ({ Name }) => names.has(Name), message: data.After && "There may be more services that match." });
      },
      (error) => end.signal.aborted || setSearch((old) => ({ ...old, message: error.message })),
    );
    return () => end.abort();
  }, [text, isFilter && index]);
  return search;
}

/** Look for a word in names, and for a whole tag. */
function hasWord(text) {
  const word = text.toLowerCase();
  return ({ Name, Tags }) => Name.toLowerCase().includes(word) || Tags.some((tag) => tag.toLowerCase() === word);
}

/** Leave out sidecars whose service is in the list: a sidecar fails with its service. */
function withoutEchoes(services) {
  const names = new Set(services.map((service) => service.Name));
  return services.filter(({ Kind, Name }) => Kind !== SIDECAR || !names.has(Name.replace(/-sidecar-proxy$/, "")));
}

const byName = (a, b) => (a.Name < b.Name ? -1 : 1);

const shareOf = (service) => service.Passing / (service.Passing + service.Warning + service.Critical);

/** Compare two services: critical ones first, then by the share of failing instances. */
const worstFirst = (a, b) => ORDER[statusOf(a)] - ORDER[statusOf(b)] || shareOf(a) - shareOf(b) || byName(a, b);

/** Say in one sentence whether anything is wrong, and in a second one what the sentence is about. */
function verdictOf(bad, all, usage, isFiltered) {
  const critical = bad.filter((service) => statusOf(service) === "critical").length;
  const degraded = bad.length - critical;
  const [size] = Object.values(usage?.Usage ?? {});
  const about = size && `${count(size.BillableServiceInstances, "service instance")} on ${count(size.Nodes, "node")}`;
  if (critical && degraded) {
    return { status: "critical", text: `${count(critical, "service")} critical, ${degraded} degraded`, about };
  }
  if (critical) return { status: "critical", text: `${count(critical, "service")} critical`, about };
  if (degraded) return { status: "warning", text: `${count(degraded, "service")} degraded`, about };
  if (isFiltered && !all.length) return { status: "unknown", text: "No service is visible" };
  if (isFiltered) return { status: "passing", text: "All visible services are healthy", about };
  return { status: "passing", text: "All services are healthy", about };
}

function Nothing({ text, isFiltered }) {
  if (text) return html`<p class="empty">No service matches this search.</p>`;
  if (isFiltered) return html`<p class="empty">No service is visible.</p>`;
  return html`<p class="empty">No service is registered. Register one: <code>raftreg services register --name web --port 8080</code></p>`;
}

function Table({ title, rows }) {
  return html`<section>
    <h2>${title} <span class="quiet">${rows.length}</span></h2>
    <table class="services long" aria-label=${title} aria-rowcount=${rows.length + 1}>
      <thead><tr><th>Service</th><th>Status</th><th>Instances</th><th class="wide">Tags</th><th class="wide">Versions</th></tr></thead>
      <${LongBody} rows=${rows}>${(service, at) => html`<${Row} key=${service.Name} service=${service} at=${at} />`}<//>
    </table>
  </section>`;
}

function Row({ service, at }) {
  const status = statusOf(service);
  return html`<tr aria-rowindex=${at}>
    <th scope="row"><a href=${path`#/services/${service.Name}`} title=${service.Name}>${service.Name}</a></th>
    <td><${State} status=${status} word=${WORDS[status]} /></td>
    <td><${Instances} service=${service} /></td>
    <td class="wide"><${Labels} values=${service.Tags} /></td>
    <td class="wide"><${Labels} values=${service.Meta.version ?? []} /></td>
  </tr>`;
}

/** The instances by health, as a bar and as text. */
export function Instances({ service }) {
  const parts = [["critical", service.Critical], ["warning", service.Warning], ["passing", service.Passing]].filter(([, number]) => number);
  return html`<span class="instances">
    <span class="bar" aria-hidden="true">${parts.map(([status, number]) => html`<i key=${status} class=${status} style=${{ flexGrow: number }} />`)}</span>
    <span>${parts.map(([status, number]) => `${number} ${status}`).join(", ")}</span>
  </span>`;
}

// Edges and outside services, from their entries. The rules are those of raftreg/mesh/edge.py and outside.py.

import { useLive } from "./parts.js";

const hasTls = ({ TLS }) => TLS?.Enabled || Object.values(TLS?.SDS ?? {}).some(Boolean);

/** Return the sites of an entry as `{edge, service, hosts}`, without those of closed listeners. */
function sitesOf(entry) {
  const isOpen = (each) => ["http", "tcp"].includes(each.Protocol ?? "tcp") && ![entry, each, ...(each.Services ?? [])].some(hasTls);
  return (entry.Listeners ?? []).filter(isOpen).flatMap(({ Port, Protocol, Services = [] }) => Services.filter(({ Name }) => Name !== "*").map(({ Name, Hosts }) => ({
    edge: entry.Name, service: Name, hosts: Protocol !== "http" ? [`TCP port ${Port}`] : Hosts?.length ? Hosts : [`${Name}.ingress.*`],
  })));
}

/**
 * Follow the `sites` of all edges, and the entries of the `outside` services by their names in lower case.
 *
 * `services` are summaries by name. An entry counts if `raftreg edge add` wrote it, or if its edge is registered.
 */
export function useGateways(services) {
  const { answers, outage } = useLive({ path: "config/ingress-gateway", isPolled: true }, "config/terminating-gateway");
  const [ingress, terminating] = answers ?? [];
  const isEdge = ({ Name, Meta }) => Meta?.["raftreg-edge"] !== undefined || services.get(Name)?.Kind === "ingress-gateway";
  const listed = terminating?.data?.find(({ Name }) => Name === "external")?.Services ?? [];
  return {
    isKnown: Boolean(answers ?? outage),
    sites: (ingress?.data ?? []).filter(isEdge).flatMap(sitesOf),
    outside: new Map(listed.filter(({ Name }) => Name !== "*").map((each) => [each.Name.toLowerCase(), each])),
  };
}

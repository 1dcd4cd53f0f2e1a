"""Edits of the entries that `raftreg edge add` and `remove` make. Pure."""

import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, cast

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import INGRESS_GATEWAY
from raftreg.core.config.entries.gateway_effects import EDGE_MARK, closed_because
from raftreg.errors import Conflict, InvalidRequest
from raftreg.mesh.edge import EDGE_ADMIN_PORT, canonical_host, listeners_of
from raftreg.mesh.types import UPSTREAMS_MAX
from raftreg.wording import listed
from raftreg_cli.config.draft import Draft, Json
from raftreg_cli.config.names import dns_name

_META: Final = {EDGE_MARK: "true"}


class Site(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A way into a service.

    Attributes:
        host: See `host_of`; "" at a TCP listener.
        closed: Reason why the edge does not serve it; "" if it does.
    """

    edge: str
    port: int
    protocol: str
    host: str
    service: str
    closed: str = ""

    @property
    def place(self) -> str:
        """The host or the port, for a sentence."""
        return self.host or f"port {self.port}"


def host_of(text: str) -> str:
    """Return a host as it is stored: a name, `*.example.com` or `*`.

    Raises:
        InvalidRequest: The text is none of these.
    """
    if "://" in text:
        raise InvalidRequest("HOST is a name such as shop.example.com, not a URL")
    if "/" in text:
        raise InvalidRequest("HOST has no path: a service-router sends paths to other services")
    if ":" in text:
        raise InvalidRequest("HOST has no port: a host matches with any port")
    if text == WILDCARD:
        return text
    name = text.removeprefix("*.")
    if WILDCARD in name:
        raise InvalidRequest("a wildcard is the whole first part of HOST, as in *.example.com")
    return text.removesuffix(name) + dns_name(name)


def stored_host(text: str) -> str:
    """Return a host as `host_of`, or else as an entry that was written by hand may have it."""
    with suppress(InvalidRequest):
        return host_of(text)
    return canonical_host(text)


def sites_of(edge: str, entry: Json) -> Iterator[Site]:
    """Iterate over the sites of an ingress-gateway entry."""
    for listener in entry.get("Listeners", ()):
        closed = closed_because(cast("Any", entry), listener)
        for each in listener["Services"]:
            for host in _hosts(listener, each):
                yield Site(
                    edge=edge,
                    port=listener["Port"],
                    protocol=listener.get("Protocol", "tcp"),
                    host=canonical_host(host),
                    service=each["Name"],
                    closed="* is not exposed" if each["Name"] == WILDCARD else closed,
                )


def found_at(edge: str, entry: Json, host: str, port: int | None) -> list[Site]:
    """Return the sites with a host ("": TCP) at a port; None: at any port."""
    return [s for s in sites_of(edge, entry) if s.host == host and port in (None, s.port)]


def add(
    draft: Draft, site: Site, tcp_callers: Sequence[str], needed: Collection[str], *, replace: bool
) -> None:
    """Add a site with its intention and protocol.

    Args:
        draft: Has the edge's entry, `keys_of` the service, and the intentions of replaced sites.
        site: The site.
        tcp_callers: Other services that are known to call the service.
        needed: See `remove`.
        replace: Take the host from another service.

    Raises:
        InvalidRequest, Conflict: The site would not work, or would change other traffic.
    """
    entry = draft.body(INGRESS_GATEWAY, site.edge)
    entry.setdefault("Meta", {}).update(_META)
    listener = _listener(entry, site)
    present = found_at(site.edge, entry, site.host, site.port)
    others = [each for each in present if fold(each.service) != fold(site.service)]
    if others and not replace:
        raise Conflict(f"{site.place} goes to {others[0].service}: use --replace to move it")
    _set_protocol(draft, site, tcp_callers)
    if len(others) == len(present):
        _list(listener, site)
    remove(draft, others, needed)
    if len({each.service for each in sites_of(site.edge, entry)}) > UPSTREAMS_MAX:
        raise Conflict(f"an edge has at most {UPSTREAMS_MAX} services: use another --name")
    draft.allow([site.edge], site.service, _mark(site.edge))


def remove(draft: Draft, sites: Sequence[Site], needed: Collection[str]) -> None:
    """Remove sites, and the intentions that `add` has created for them alone.

    `needed` names the services to which the routes of the edge's other services lead.
    """
    for site in sites:
        entry = draft.body(INGRESS_GATEWAY, site.edge)
        for listener in entry["Listeners"]:
            if listener["Port"] == site.port:
                _unlist(listener, site)
        entry["Listeners"] = [each for each in entry["Listeners"] if each["Services"]]
        draft.done.append(f"Removed {site.place} from {site.service}.")
        left = [*needed, *(each.service for each in sites_of(site.edge, entry))]
        if fold(site.service) not in map(fold, left):
            draft.revoke(site.service, _mark(site.edge))
    for edge in {site.edge for site in sites}:
        if (entry := draft.body(INGRESS_GATEWAY, edge)) == {"Listeners": [], "Meta": _META}:
            entry.clear()


def still_served(entry: Json, host: str) -> Iterator[str]:
    """Describe the listeners that serve a host by a wildcard."""
    for each in listeners_of(cast("Any", entry)) if host else ():
        if not each.tcp and host not in each.hosts and (service := each.service(host)):
            yield f"{host} matches a wildcard at port {each.port}, and so goes to {service}."


def _mark(edge: str) -> str:
    return f"Created by raftreg edge add --name {fold(edge)}"


def _hosts(listener: Json, service: Json) -> list[str]:
    """Return the hosts of a service, with Consul's default; [""] at a TCP listener."""
    if listener.get("Protocol", "tcp") == "tcp":
        return [""]
    return service.get("Hosts") or [f"{service['Name']}.ingress.*"]


def _listener(entry: Json, site: Site) -> Json:
    """Return the listener for a site. A missing one is added, without services."""
    if site.port == EDGE_ADMIN_PORT:
        raise InvalidRequest(f"{site.port} is the admin port of an edge: use another --port")
    listeners: list[Json] = entry.setdefault("Listeners", [])
    listener = next((each for each in listeners if each["Port"] == site.port), None)
    if listener is None:
        listeners.append(listener := {"Port": site.port, "Protocol": site.protocol, "Services": []})
    if why := closed_because(cast("Any", entry), cast("Any", listener)):
        raise Conflict(
            f"port {site.port} of {site.edge} stays closed: {why}. Change the entry "
            f"(`raftreg config read {INGRESS_GATEWAY} {site.edge}`), or use another --name"
        )
    if (protocol := listener.get("Protocol", "tcp")) != site.protocol:
        raise Conflict(f"port {site.port} of {site.edge} is for {protocol}: use another --port")
    return listener


def _list(listener: Json, site: Site) -> None:
    for each in listener["Services"]:
        if fold(each["Name"]) == fold(site.service):
            each["Hosts"] = [*_hosts(listener, each), site.host]
            return
    hosts = {"Hosts": [site.host]} if site.host else {}
    listener["Services"].append({"Name": site.service, **hosts})


def _unlist(listener: Json, site: Site) -> None:
    for each in [each for each in listener["Services"] if each["Name"] == site.service]:
        each["Hosts"] = [h for h in _hosts(listener, each) if canonical_host(h) != site.host]
        if not each["Hosts"]:  # the default host would apply
            listener["Services"].remove(each)


def _set_protocol(draft: Draft, site: Site, tcp_callers: Sequence[str]) -> None:
    """Set a missing protocol. Raises `Conflict` if the service has another one."""
    table, service = draft.table(), site.service
    if (protocol := table.protocol(service)) == site.protocol:
        return
    entry = {"Kind": "service-defaults", "Name": service, "Protocol": site.protocol}
    write = f"`echo {shlex.quote(msgspec.json.encode(entry).decode())} | raftreg config write -`"
    if table.own_protocol(service):
        option = {"tcp": "use --tcp", "http": "leave out --tcp"}.get(protocol)
        raise Conflict(
            f"{service} has the protocol {protocol}: {option or 'an edge speaks http and tcp'}, or "
            f"change Protocol in its service-defaults to {site.protocol}"
        )
    if table.proxy_defaults().get("Config", {}).get("protocol"):
        cause = f"{service} has the protocol {protocol} from proxy-defaults"
    elif tcp_callers:
        cause = f"{service} has no protocol, and is called by TCP from {listed(tcp_callers)}"
    else:
        draft.set_protocol(service, site.protocol)
        return
    if table.defaults(service).keys() - {"Kind"}:
        write = "add Protocol to its service-defaults"
    raise Conflict(f"{cause}. If it speaks {site.protocol}, set that first: {write}")

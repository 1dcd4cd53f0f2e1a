"""Finds the endpoints that a proxy may call, here and in other datacenters. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from raftreg.core.changes import fold
from raftreg.core.config.chain_graph import Chain, ChainTarget
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import Directory
from raftreg.mesh import outside
from raftreg.mesh.intention import CallerRules
from raftreg.mesh.proxy_config import (
    ConfigRequest,
    Endpoint,
    PeerBody,
)
from raftreg.mesh.reach.endpoints import (
    Endpoints,
    Instances,
    instances_of,
    topics_endpoints,
)
from raftreg.mesh.reach.route_changes import changed_parts, rules_of
from raftreg.runtime.steps import Steps
from raftreg_agent.datacenters.remote_names import RemoteRows
from raftreg_agent.mesh.caller_rules import guarded, outside_of
from raftreg_agent.mesh.parts import Part, UsedParts, part_of
from raftreg_agent.mesh.proxy_context import ProxyContext
from raftreg_agent.mesh.remote_endpoints import remote_endpoints

_NO_ENDPOINTS: Final[Part[tuple[Endpoint, ...]]] = part_of(())


class Targets:
    """The targets of one proxy's upstreams.

    Args:
        parts: Cache of compiled parts.
        context: The registry and the host.
        request: Request of the proxy.
        entries: The configuration entries in force.
        stamp: Version of the parts that are made from these entries.
        listed: Outside services, by folded name.
        directory: The datacenters.

    Attributes:
        endpoints: Endpoints by target id. The caller adds them once their upstream is complete.
        called: Whether each datacenter with a target is down.
        pending, strict, refusals, outside, plaintext: The fields of `ProxyConfig`.
    """

    def __init__(
        self,
        parts: UsedParts,
        context: ProxyContext,
        request: ConfigRequest,
        entries: ConfigTable,
        stamp: object,
        listed: Mapping[str, LinkedService],
        directory: Directory,
    ) -> None:
        self._parts = parts
        self._context = context
        self._request = request
        self._entries = entries
        self._stamp = stamp
        self._listed = listed
        self._directory = directory
        peers = directory.peers if request.datacenters else {}
        self._peers = {name: peer for name, peer in sorted(peers.items()) if peer.trusted}
        #: Services of the local targets other than outside services, by target id.
        self._inside: dict[str, str] = {}
        self.endpoints: dict[str, Part[tuple[Endpoint, ...]]] = {}
        self.called: dict[str, bool] = {}
        self.pending: set[str] = set()
        self.strict: set[str] = set()
        self.refusals: dict[str, str] = {}
        self.outside: dict[str, outside.Outside] = {}
        self.plaintext: dict[str, CallerRules] = {}

    def endpoints_of(
        self, target: ChainTarget, blocks: Sequence[Mapping[str, Any]]
    ) -> Steps[Part[tuple[Endpoint, ...]]]:
        """Return the instances of a target, whose service has the settings `blocks`."""
        catalog = self._context.catalog
        if target["Datacenter"] != self._context.datacenter:
            wanted = instances_of(target, self._entries, blocks)
            return (yield from self._remote_endpoints(target, wanted))
        if not self._admits(target):
            return _NO_ENDPOINTS
        linked = self._listed.get(fold(target["Service"]))
        if linked is None:
            self._inside[target["ID"]] = target["Service"]
        wanted = instances_of(target, self._entries, blocks, linked)
        if wanted.strict and self._context.shows(wanted.service):
            self.strict.add(target["ID"])
        readable = self._context.readable
        if readable is not None and readable is not catalog:
            return part_of((yield from Endpoints(wanted).read(readable)))  # not shared with others
        known = self._parts.get(("instances", wanted), None, lambda: Endpoints(wanted))
        index = catalog.last_change(topics_endpoints(wanted.service))
        found = () if self._parts.has(wanted, index) else (yield from known.read(catalog))
        return self._parts.get(wanted, index, lambda: part_of(found))

    def _admits(self, target: ChainTarget) -> bool:
        """Record how an outside service is called, and return whether a target gets endpoints.

        A caller that intentions shut out gets none.
        """
        id_, service, caller = target["ID"], target["Service"], self._request.service
        shows = self._context.shows(service)
        refusal = outside.unverifiable(self._listed, self._context.catalog, service)
        if linked := self._listed.get(fold(service)):
            if not shows:
                return False
            found = self.outside[id_] = outside_of(linked, self._rules(service))
            if not refusal and found.access().shut_out(caller):
                refusal = f"an intention denies calls from {caller} to {service}"
        if refusal and shows:
            self.refusals[id_] = refusal
        return not refusal

    # -- intentions that the caller applies ----------------------------------------------------

    def _rules(self, service: str) -> CallerRules:
        caller = self._request.service
        key = ("rules", service, caller)
        return self._parts.get(key, self._stamp, lambda: rules_of(service, caller, self._entries))

    def guard_plaintext(self, chains: Sequence[Chain]) -> Steps[None]:
        """Keep the calls that intentions deny from the instances without TLS.

        Args:
            chains: The chains of all upstreams of the proxy.
        """
        for id_, service in self._inside.items():
            rules, part = self._rules(service), self.endpoints.get(id_, _NO_ENDPOINTS)
            if rules.restricts and not all(each.secure for each in part.value):
                caller, protocol = self._request.service, self._entries.protocol(service)
                found = guarded(part.value, rules, caller, protocol, _changed(chains, id_))
                if found.endpoints is not part.value:
                    self.endpoints[id_] = part_of(found.endpoints)
                if found.rules:
                    self.plaintext[id_] = found.rules
                if found.refusal:
                    self.refusals[id_] = found.refusal
            yield

    # -- other datacenters ---------------------------------------------------------------------

    def remote_rows(self, target: ChainTarget) -> RemoteRows | None:
        """Return the rows of a target in another datacenter; None if there are none to use."""
        datacenter, service = target["Datacenter"], target["Service"]
        is_called = datacenter in self._peers and self._context.shows_in(datacenter, service)
        return self._context.remote(datacenter, service) if is_called else None

    def _remote_endpoints(
        self, target: ChainTarget, wanted: Instances
    ) -> Steps[Part[tuple[Endpoint, ...]]]:
        """Return the instances of a target in another datacenter, as far as they are known."""
        context, datacenter = self._context, target["Datacenter"]
        if datacenter not in self._peers or not context.shows_in(datacenter, wanted.service):
            return _NO_ENDPOINTS
        self.called.setdefault(datacenter, False)
        rows = context.remote(datacenter, wanted.service)
        if rows is None:
            self.pending.add(target["ID"])
            return _NO_ENDPOINTS
        self.called[datacenter] |= rows.is_down
        # While the datacenter is down a new grant can't arrive, so the called sidecar decides.
        if not rows.terms.is_granted and not rows.is_down:
            own = self._directory.name
            self.refusals[target["ID"]] = f"{datacenter} does not grant {wanted.service} to {own}"
            return _NO_ENDPOINTS
        readable = context.visible_in(datacenter, rows.catalog)
        steps = remote_endpoints(readable, wanted, datacenter, context.node)
        if readable is not rows.catalog:
            return part_of((yield from steps))  # not shared with others
        key, source = (datacenter, wanted), rows.version
        found = () if self._parts.has(key, source) else (yield from steps)
        return self._parts.get(key, source, lambda: part_of(found))

    def peer_bodies(self, *, is_sidecar: bool) -> dict[str, PeerBody]:
        """Return the datacenters that the proxy calls, and those that may call its service."""
        found = {}
        for name, peer in self._peers.items():
            may_call = is_sidecar and peer.may_call(self._request.service)
            if may_call or name in self.called:
                found[name] = PeerBody(
                    trust_domain=peer.trust_domain,
                    setting=peer.setting,
                    trusted=peer.trusted,
                    may_call=may_call,
                )
        return found


def _changed(chains: Sequence[Chain], target_id: str) -> frozenset[str]:
    """Return the parts of a request that the routes to a target change."""
    found = (changed_parts(each)[target_id] for each in chains if target_id in each["Targets"])
    return frozenset[str]().union(*found)

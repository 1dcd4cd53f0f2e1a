"""The discovery chain of a service: its router, splitters and resolvers, compiled into one graph.

Proxies, the HTTP API and the validation of new entries all use this compilation. Names, shapes and
error texts are those of Consul's compiled chain
(https://developer.hashicorp.com/consul/api-docs/discovery-chain).

Nested splitters are flattened: the splits of an inner splitter become splits of the outer one, with
multiplied weights. The size of a chain is limited, since a few nested splitters can produce any
number of splits.
"""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from raftreg.core.config.chain_graph import (
    Chain,
    ChainError,
    ChainFailover,
    ChainNode,
    ChainResolver,
    ChainRoute,
    ChainSplit,
    ChainTarget,
    flatten,
    reachable,
    refuse_cycles,
    targets_of,
)
from raftreg.core.config.common_rules import is_http
from raftreg.core.config.entries.common import MeshGateway
from raftreg.core.config.entries.routing import Failover, Route, ServiceResolver, Split
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.results import quoted

NODES_MAX = 2048
NESTING_MAX = 32  #: levels of splitters that lead to splitters
CONNECT_TIMEOUT = "5s"
HASHING = frozenset({"ring_hash", "maglev"})


class Overrides(msgspec.Struct, frozen=True):
    """Settings of a chain that a caller overrides; "" keeps the configured value.

    Attributes:
        protocol: Protocol of the chain. If it is not HTTP, routers and splitters are ignored.
        connect_timeout: Timeout of all targets, as a Go duration.
        mesh_gateway: Mode of all targets.
    """

    protocol: str = ""
    connect_timeout: str = ""
    mesh_gateway: str = ""


class TargetRef(msgspec.Struct, frozen=True):
    """Reference to a target: a service, or a subset of it, in a datacenter."""

    service: str
    subset: str
    datacenter: str

    @property
    def id(self) -> str:
        """The key of the target in a chain."""
        prefix = f"{self.subset}." if self.subset else ""
        return f"{prefix}{self.service}.default.default.{self.datacenter}"


NO_OVERRIDES = Overrides()


def compile_chain(
    entries: ConfigTable,
    service: str,
    *,
    datacenter: str,
    trust_domain: str,
    overrides: Overrides = NO_OVERRIDES,
    spend: Callable[[int], None] = lambda steps: None,
    canonical: Callable[[str], str] = str,
) -> Chain:
    """Compile the discovery chain of a service.

    Args:
        entries: All configuration entries.
        service: Name of the service.
        datacenter: Datacenter in which names are resolved.
        trust_domain: Last part of each target's SNI.
        overrides: Settings that replace the configured ones.
        spend: Called with the steps of work: one for each reference that is followed, and for each
            nested split. It may raise an error to stop the work.
        canonical: Returns one name for all names of a datacenter.

    Raises:
        ChainError: The entries do not form a valid chain.
    """
    return _Compiler(
        entries, service, datacenter, trust_domain, overrides, spend=spend, canonical=canonical
    ).compile()


class _Compiler:
    """Compiles the chain of one service. `compile_chain` makes a new object for each chain."""

    def __init__(
        self,
        entries: ConfigTable,
        service: str,
        datacenter: str,
        trust_domain: str,
        overrides: Overrides,
        *,
        spend: Callable[[int], None],
        canonical: Callable[[str], str],
    ) -> None:
        self._canonical = canonical
        self._spend = spend
        self._entries = entries
        self._service = service
        self._datacenter = canonical(datacenter)
        self._trust_domain = trust_domain
        self._overrides = overrides
        self._not_http = bool(overrides.protocol) and not is_http(overrides.protocol)
        #: Overrides that differ from the configured values. Their hash is in the chain.
        self._overridden: dict[str, str] = {}
        self._protocol = ""
        #: The chain has a router or a splitter, so its protocol must be HTTP.
        self._routed = False
        self._nodes: dict[str, ChainNode] = {}
        self._targets: dict[str, ChainTarget] = {}

    # -- chain ---------------------------------------------------------------------------------

    def compile(self) -> Chain:
        """Build the graph, check and simplify it, and return the chain.

        Raises:
            ChainError: The entries do not form a valid chain.
        """
        start = self._start()
        refuse_cycles(self._nodes, start)
        flatten(self._nodes, self._spend)
        nodes = reachable(self._nodes, start)
        if self._routed and not is_http(self._protocol):
            raise ChainError(
                f"discovery chain {quoted(self._service)} uses a protocol "
                f"{quoted(self._protocol)} that does not permit advanced routing or splitting "
                "behavior"
            )
        wanted = self._overrides.protocol
        if wanted and wanted != self._protocol:
            self._protocol = self._overridden["protocol"] = wanted
        used = targets_of(nodes.values())
        chain = Chain(
            ServiceName=self._service,
            Namespace="default",
            Partition="default",
            Datacenter=self._datacenter,
            Protocol=self._protocol,
            StartNode=start,
            Nodes=nodes,
            Targets={id_: target for id_, target in self._targets.items() if id_ in used},
        )
        self._add_optional_fields(chain, nodes[start])
        return chain

    def _add_optional_fields(self, chain: Chain, start: ChainNode) -> None:
        """Set the fields that a chain only has in some cases."""
        resolver = start.get("Resolver")
        if resolver is not None and resolver.get("Default"):
            target = chain["Targets"][resolver["Target"]]
            if target["Service"] == self._service:
                chain["Default"] = True
        meta = self._entries.defaults(self._service).get("Meta")
        if meta:
            chain["ServiceMeta"] = meta
        if self._overridden:
            text = msgspec.json.encode(self._overridden, order="sorted")
            chain["CustomizationHash"] = hashlib.sha256(text).hexdigest()[:8]

    def _start(self) -> str:
        """Build all nodes and return the key of the first one."""
        router = self._entries.router(self._service)
        if router is not None and self._not_http:
            router, self._overridden["protocol"] = None, self._overrides.protocol
        if router is None:
            return self._next(self._service)
        self._routed = True
        self._use_protocol(self._service)
        routes = [
            ChainRoute(Definition=route, NextNode=self._route_target(route))
            for route in router.get("Routes", ())
        ]
        last = Route(
            Match={"HTTP": {"PathPrefix": "/"}},
            Destination={
                "Service": self._service,
                "Namespace": "default",
                "Partition": "default",
            },
        )
        routes.append(ChainRoute(Definition=last, NextNode=self._next(self._service)))
        name = f"{self._service}.default.default"
        return self._record(ChainNode(Type="router", Name=name, Routes=routes))

    def _route_target(self, route: Route) -> str:
        """Return the key of the node that a route leads to.

        A route to a subset bypasses the splitter of the service.
        """
        destination = route.get("Destination", {})
        service = destination.get("Service") or self._service
        subset = destination.get("ServiceSubset", "")
        if subset:
            return self._resolver(TargetRef(service, subset, self._datacenter))
        return self._next(service)

    def _next(self, service: str) -> str:
        """Return the key of a service's splitter, else of its resolver."""
        return self._splitter(service, 0) or self._resolver(
            TargetRef(service, "", self._datacenter)
        )

    def _record(self, node: ChainNode) -> str:
        """Add a node and return its key. Raises `ChainError` if there are too many."""
        if len(self._nodes) >= NODES_MAX:
            raise ChainError(
                f"discovery chain {quoted(self._service)} uses more than {NODES_MAX} nodes"
            )
        key = f"{node['Type']}:{node['Name']}"
        self._nodes[key] = node
        return key

    # -- protocols -----------------------------------------------------------------------------

    def _use_protocol(self, service: str) -> None:
        """Require that a service has the protocol of the chain, which the first service defines.

        Raises:
            ChainError: The service has another protocol.
        """
        protocol = self._entries.protocol(service)
        if not self._protocol:
            self._protocol = protocol
        elif self._protocol != protocol:
            raise ChainError(
                f"discovery chain {quoted(self._service)} uses inconsistent protocols; service "
                f"{quoted(service)} has {quoted(protocol)} which is not {quoted(self._protocol)}",
                service,
            )

    # -- splitters -----------------------------------------------------------------------------

    def _splitter(self, service: str, depth: int) -> str:
        """Build the splitter of a service with the nodes behind it.

        Args:
            service: Name of the service.
            depth: Number of splitters above this one.

        Returns:
            The key of the splitter; "" if the service has none, or if an override of the protocol
                excludes splitters.

        Raises:
            ChainError: Too many splitters are nested.
        """
        key = f"splitter:{service}.default.default"
        if key in self._nodes:
            self._spend(1)
            return key
        splitter = self._entries.splitter(service)
        if splitter is not None and self._not_http:
            splitter, self._overridden["protocol"] = None, self._overrides.protocol
        if splitter is None:
            return ""
        if depth >= NESTING_MAX:
            raise ChainError(
                f"discovery chain {quoted(self._service)} nests more than {NESTING_MAX} splitters"
            )
        self._routed = True
        splits: list[ChainSplit] = []
        node = ChainNode(Type="splitter", Name=f"{service}.default.default", Splits=splits)
        self._record(node)  # before its splits, so that a split that leads back here finds it
        for split in splitter.get("Splits", ()):
            next_node = self._split_target(service, split, depth + 1)
            splits.append(
                ChainSplit(Definition=split, Weight=split.get("Weight", 0.0), NextNode=next_node)
            )
            balancer = self._nodes[next_node].get("LoadBalancer")
            # Requests are hashed before a split is chosen, so the first such policy applies to all.
            if balancer and balancer.get("Policy") in HASHING:
                node.setdefault("LoadBalancer", balancer)
        return key

    def _split_target(self, service: str, split: Split, depth: int) -> str:
        """Return the key of the node that a split of a service leads to.

        This is the splitter of another service, if it has one. A subset, or the service itself, has
        a resolver.
        """
        wanted, subset = split.get("Service") or service, split.get("ServiceSubset", "")
        if wanted != service and not subset:
            inner = self._splitter(wanted, depth)
            if inner:
                return inner
        return self._resolver(TargetRef(wanted, subset, self._datacenter))

    # -- resolvers -----------------------------------------------------------------------------

    def _resolver(self, ref: TargetRef) -> str:
        """Build the resolver that a reference leads to, with its failover targets.

        Returns:
            The key of the resolver.
        """
        ref = self._redirected(ref)
        key = f"resolver:{ref.id}"
        if key in self._nodes:
            return key
        entry = self._resolver_entry(ref.service)
        node = self._resolver_node(ref, entry)
        self._record(node)
        failover = entry.get("Failover", {})
        found = failover.get(ref.subset) or failover.get("*")
        if found:
            self._fail_over(node["Resolver"], ref, found)
        return key

    def _redirected(self, ref: TargetRef) -> TargetRef:
        """Follow redirects and default subsets to the final target.

        Raises:
            ChainError: They lead back to a target, are too many, or end at a subset that is not
                defined.
        """
        seen: dict[str, str] = {}
        while True:
            self._spend(1)
            self._use_protocol(ref.service)
            if (key := ref.id) in seen:
                path = " -> ".join([*seen, key])
                raise ChainError(f"detected circular resolver redirect: [{path}]", *seen.values())
            seen[key] = ref.service
            if len(seen) > NODES_MAX:
                raise ChainError(
                    f"discovery chain {quoted(self._service)} follows more than {NODES_MAX} "
                    "redirects"
                )
            entry = self._resolver_entry(ref.service)
            following = _next_ref(ref, entry, self._canonical)
            if following == ref:
                return self._checked(ref, entry)
            ref = following

    def _resolver_entry(self, service: str) -> ServiceResolver:
        """Return the resolver entry of a service; an empty one if there is none."""
        return self._entries.resolver(service) or ServiceResolver(Kind="service-resolver")

    def _checked(self, ref: TargetRef, entry: ServiceResolver) -> TargetRef:
        """Return the reference. Raises `ChainError` if its subset is not defined."""
        if ref.subset and ref.subset not in entry.get("Subsets", {}):
            raise ChainError(
                f"service {quoted(ref.service)} does not have a subset named {quoted(ref.subset)}",
                ref.service,
                subset=ref.subset,
            )
        return ref

    def _resolver_node(self, ref: TargetRef, entry: ServiceResolver) -> ChainNode:
        """Build the node of a resolver. `Default` marks a resolver without settings."""
        target = self._target(ref, entry)
        resolver = ChainResolver(ConnectTimeout=target["ConnectTimeout"], Target=target["ID"])
        if not any(entry.get(field) for field in _CUSTOMIZING):
            resolver["Default"] = True
        if entry.get("RequestTimeout"):
            resolver["RequestTimeout"] = entry["RequestTimeout"]
        node = ChainNode(Type="resolver", Name=target["ID"], Resolver=resolver)
        if entry.get("LoadBalancer"):
            node["LoadBalancer"] = entry["LoadBalancer"]
        return node

    def _fail_over(self, resolver: ChainResolver, ref: TargetRef, failover: Failover) -> None:
        """Add the failover targets to a resolver, unless all of them are the target itself."""
        targets: list[str] = []
        for place in failover_places(failover):
            other = _rewritten(ref, place, self._canonical)
            if other.id == ref.id:
                self._spend(1)
                continue
            ended = self._redirected(other)
            self._target(ended, self._resolver_entry(ended.service))
            targets.append(ended.id)
        if not targets:
            return
        resolver["Failover"] = ChainFailover(Targets=targets)
        policy = failover.get("Policy") or self._entries.proxy_defaults().get("FailoverPolicy")
        if policy:
            resolver["Failover"]["Policy"] = policy

    # -- targets -------------------------------------------------------------------------------

    def _target(self, ref: TargetRef, entry: ServiceResolver) -> ChainTarget:
        """Return the target of a reference. Each target is built once.

        Raises:
            ChainError: There are too many, or the resolver of a service with an external SNI has
                redirects, subsets or failover.
        """
        known = self._targets.get(ref.id)
        if known is not None:
            return known
        if len(self._targets) >= 2 * NODES_MAX:
            raise ChainError(
                f"discovery chain {quoted(self._service)} uses more than {2 * NODES_MAX} targets"
            )
        name = self._sni(ref)
        target = ChainTarget(
            ID=ref.id,
            Service=ref.service,
            Namespace="default",
            Partition="default",
            Datacenter=ref.datacenter,
            MeshGateway={},
            Subset=entry.get("Subsets", {}).get(ref.subset, {}),
            TransparentProxy={},
            ConnectTimeout=self._timeout(entry),
            SNI=name,
            Name=name,
        )
        if ref.subset:
            target["ServiceSubset"] = ref.subset
        external = self._entries.defaults(ref.service).get("ExternalSNI")
        if external:
            _refuse_for_external(ref.service, entry)
            target["SNI"], target["External"] = external, True
        else:
            self._add_gateways(target)
        self._targets[ref.id] = target
        return target

    def _sni(self, ref: TargetRef) -> str:
        """Return the server name of a target in TLS (Consul: agent/connect/sni)."""
        prefix = f"{ref.subset}." if ref.subset else ""
        return f"{prefix}{ref.service}.default.{ref.datacenter}.internal.{self._trust_domain}"

    def _timeout(self, entry: ServiceResolver) -> str:
        """Return the connection timeout: the override, else the resolver's, else the default.

        An effective override is noted in `_overridden`.
        """
        own = entry.get("ConnectTimeout") or CONNECT_TIMEOUT
        wanted = self._overrides.connect_timeout
        if wanted and wanted != own:
            self._overridden["connect-timeout"] = wanted
            return wanted
        return own

    def _add_gateways(self, target: ChainTarget) -> None:
        """Set mesh gateway and direct dialling, from the defaults of the service or all proxies."""
        own = self._entries.defaults(target["Service"])
        shared = self._entries.proxy_defaults()
        mode = _first(own.get("MeshGateway", {}), shared.get("MeshGateway", {}))
        wanted = self._overrides.mesh_gateway
        if wanted and wanted != mode:
            mode = self._overridden["mesh-gateway"] = wanted
        if mode:
            target["MeshGateway"] = {"Mode": mode}  # type: ignore[typeddict-item]
        if any(each.get("TransparentProxy", {}).get("DialedDirectly") for each in (own, shared)):
            target["TransparentProxy"] = {"DialedDirectly": True}


_CUSTOMIZING = (
    "DefaultSubset",
    "Subsets",
    "Redirect",
    "Failover",
    "ConnectTimeout",
    "RequestTimeout",
    "LoadBalancer",
)


def _first(*gateways: MeshGateway) -> str:
    """Return the first mode that is set; "" if there is none."""
    return next((str(each["Mode"]) for each in gateways if each.get("Mode")), "")


def _next_ref(ref: TargetRef, entry: ServiceResolver, canonical: Callable[[str], str]) -> TargetRef:
    """Return the next reference: the redirect, else the default subset, else the same reference."""
    redirect = entry.get("Redirect")
    if redirect:
        following = _rewritten(ref, redirect, canonical)
        if following != ref:
            return following
    if not ref.subset and entry.get("DefaultSubset"):
        return msgspec.structs.replace(ref, subset=entry["DefaultSubset"])
    return ref


def _rewritten(
    ref: TargetRef, other: Mapping[str, Any], canonical: Callable[[str], str]
) -> TargetRef:
    """Replace the parts of a reference that a redirect or failover names.

    A subset is dropped if the service changes.
    """
    service = other.get("Service") or ref.service
    subset = other.get("ServiceSubset", "")
    if not subset and service == ref.service:
        subset = ref.subset
    return TargetRef(service, subset, canonical(other.get("Datacenter") or ref.datacenter))


def failover_places(failover: Failover) -> Sequence[Mapping[str, Any]]:
    """Return the places to try after a target, in order.

    `Datacenters` excludes `Targets`; without both, the failover itself names the place.
    """
    if datacenters := failover.get("Datacenters"):
        return [{**failover, "Datacenter": datacenter} for datacenter in datacenters]
    return failover.get("Targets") or [failover]


def _refuse_for_external(service: str, entry: ServiceResolver) -> None:
    """Refuse redirects, subsets and failover for a service with an external SNI."""
    for field, what in (
        ("Redirect", "redirects"),
        ("Subsets", "subsets"),
        ("Failover", "failover"),
    ):
        if entry.get(field):
            raise ChainError(
                f"service {quoted(service)} has an external SNI set; cannot define {what} for "
                "external services",
                service,
                field=field,
            )

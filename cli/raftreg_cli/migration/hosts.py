"""Hosts with their instances and checks, as both registries list them at /v1/internal/ui/nodes.

Rows stay JSON objects with Consul's field names, because they are compared with and sent to the
other registry. They have only the fields that a copy has, with null and missing values replaced, so
equal rows are equal objects. Copies lack identifiers of nodes, which must be unique, definitions
of checks, which the source runs, and settings of the mesh.
"""

from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Any, Final

import msgspec

from raftreg.model import REPLACES_META
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.catalog.service_definition import InstanceBody, service_port_of

Row = dict[str, Any]
#: An instance's ID and the name of its service.
InstanceKey = tuple[str, str]

#: Node metadata of a copy: the bridge that made it, the name of the copied node, the time (seconds
#: since 1970) until which rows stay that the source has lost, and whether its host goes back to
#: Consul.
BRIDGE_META: Final = "raftreg-bridge"
SOURCE_META: Final = "raftreg-bridge-node"
HELD_META: Final = "raftreg-bridge-held"
RETURNS_META: Final = "raftreg-bridge-returns"
_OWN_META: Final = frozenset({BRIDGE_META, SOURCE_META, HELD_META, RETURNS_META})
#: Node metadata that copies lack. `external-…` would make servers, or consul-esm, probe the copy as
#: well as the original.
_NOT_COPIED: Final = frozenset({"external-node", "external-probe", REPLACES_META})
_META_PAIRS_MAX: Final = 64  # of a node, in both registries
#: Node metadata that Consul 1.16 and newer adds to its list, also for copies: the version of the
#: agent with this address. It is not compared.
VERSION_META: Final = "consul-version"

#: The check of the agent on a host, and its copy. Consul deletes a node with `serfHealth` that its
#: gossip does not know, and raftreg expects a lease for it.
AGENT_CHECK: Final = "serfHealth"
HOST_CHECK: Final = "host-alive"
#: Service under which servers of both registries register.
SERVER_SERVICE: Final = "consul"

#: Copied fields with their defaults.
_NODE: Final[Row] = {"Address": "", "TaggedAddresses": {}, "Meta": {}}
_SERVICE: Final[Row] = {
    "ID": "",
    "Service": "",
    "Tags": [],
    "Address": "",
    "TaggedAddresses": {},
    "Meta": {},
    "Port": 0,
    "Weights": {"Passing": 1, "Warning": 1},
    "EnableTagOverride": False,
}
_CHECK: Final[Row] = {
    "CheckID": "",
    "Name": "",
    "Status": "critical",
    "Notes": "",
    "Output": "",
    "ServiceID": "",
}
#: Stands for the check of an agent on nodes without one.
_PASSING: Final[Row] = {**_CHECK, "Name": "Node without an agent", "Status": "passing"}
_RANKS: Final = {"passing": 0, "warning": 1, "critical": 2}
_OUTPUT_CHARS_MAX: Final = 4000
_NOTES_CHARS_MAX: Final = 16_000  # raftreg takes 64 KiB


class Instance(msgspec.Struct, frozen=True):
    """An instance of a service with its checks, by ID."""

    row: Row
    checks: Mapping[str, Row]

    @property
    def key(self) -> InstanceKey:
        """ID and service."""
        return self.row["ID"], self.row["Service"]


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """A node.

    Attributes:
        name: Name of the node.
        row: Its other fields.
        instances: Its instances, without servers, sidecars and gateways.
        checks: Checks of the node itself, by ID.
        is_server: A server of the registry runs there.
    """

    name: str
    row: Row
    instances: Mapping[InstanceKey, Instance]
    checks: Mapping[str, Row]
    is_server: bool = False

    @property
    def bridge(self) -> str:
        """Name of the bridge that made this copy; "" for an original."""
        return str(self.row["Meta"].get(BRIDGE_META, ""))

    @property
    def source(self) -> str:
        """Name of the copied node; for an original, its own name."""
        return str(self.row["Meta"].get(SOURCE_META, self.name))

    @property
    def held_until(self) -> int:
        """Time until which this copy keeps rows that the source has lost; 0: none are kept."""
        text = str(self.row["Meta"].get(HELD_META, ""))
        return int(text) if text.isascii() and text.isdecimal() and len(text) < 12 else 0

    @property
    def returns(self) -> bool:
        """True for a copy of a host that goes back to Consul."""
        return RETURNS_META in self.row["Meta"]

    @property
    def has_agent(self) -> bool:
        """False for a node that programs have registered, such as a database or a load balancer."""
        return AGENT_CHECK in self.checks

    @property
    def is_alive(self) -> bool:
        """False while the agent on this host is silent."""
        return bool(self.checks.get(AGENT_CHECK, _PASSING)["Status"] != "critical")

    def health(self, key: InstanceKey) -> int:
        """Return the worst state of an instance's checks: 0 passing, 1 warning, 2 critical."""
        checks = (*self.checks.values(), *self.instances[key].checks.values())
        return max((rank(row) for row in checks), default=0)

    def all_checks(self) -> dict[str, Row]:
        """Return the checks of the node and of its instances, by ID."""
        found = dict(self.checks)
        for instance in self.instances.values():
            found.update(instance.checks)
        return found


Hosts = Mapping[str, Host]


def rank(check: Row) -> int:
    """Return the state of a check as a number; see `Host.health`."""
    return _RANKS.get(check["Status"], 2)


def copies(hosts: Hosts, bridge: str) -> list[Host]:
    """Return the copies that a bridge has made."""
    return [host for host in hosts.values() if host.bridge == bridge]


def original(hosts: Hosts, name: str) -> Host | None:
    """Return a node if it exists and is no copy."""
    host = hosts.get(name)
    return None if host is None or host.bridge else host


def instances_at(hosts: Hosts, name: str) -> Set[InstanceKey]:
    """Return the instances of a node; none if it is a copy."""
    host = original(hosts, name)
    return frozenset() if host is None else host.instances.keys()


def without_leftovers(consul: Hosts, raftreg: Hosts) -> Hosts:
    """Return the hosts of Consul without those that a replaced agent has left behind.

    Consul's agent may synchronize once more while it leaves. Its node is then back for up to a
    minute, without `AGENT_CHECK`, and nothing updates its health.
    """
    moved = {(h.name, h.row["Address"]) for h in raftreg.values() if REPLACES_META in h.row["Meta"]}
    return {
        name: host
        for name, host in consul.items()
        if host.has_agent or host.bridge or (name, host.row["Address"]) not in moved
    }


def hosts_of(nodes: Iterable[Row]) -> Hosts:
    """Convert the JSON of /v1/internal/ui/nodes."""
    return {node["Node"]: _host(node) for node in own_nodes(nodes)}


def own_nodes(nodes: Iterable[Row]) -> Iterator[Row]:
    """Yield the nodes of a list that the registry owns.

    Consul 1.13 and newer also lists those that other clusters share with it. They may have the same
    names, and only its service mesh reaches them.
    """
    return (node for node in nodes if not node.get("PeerName"))


def _host(node: Row) -> Host:
    rows = [_copied(check, _CHECK) for check in node.get("Checks") or ()]
    for row in rows:
        row["Output"] = row["Output"][:_OUTPUT_CHARS_MAX]
        row["Notes"] = row["Notes"][:_NOTES_CHARS_MAX]
    services = [_service(s) for s in node.get("Services") or () if _is_copied(s)]
    instances = [Instance(service, _checks_of(rows, service["ID"])) for service in services]
    row = _copied(node, _NODE)
    row["Meta"] = {name: text for name, text in row["Meta"].items() if name != VERSION_META}
    return Host(
        name=node["Node"],
        row=row,
        instances={instance.key: instance for instance in instances},
        checks=_checks_of(rows, ""),
        is_server=any(row["Service"] == SERVER_SERVICE for row in node.get("Services") or ()),
    )


def _service(service: Row) -> Row:
    """Return the copied fields of an instance. Consul 1.22 has `Ports` in place of `Port`."""
    row = _copied(service, _SERVICE)
    if service.get("Ports"):
        row["Port"] = service_port_of(convert(InstanceBody, service, Rules.PARTIAL))
    return row


def _is_copied(service: Row) -> bool:
    """Return False for servers of a registry, sidecars and gateways."""
    return not service.get("Kind") and service["Service"] != SERVER_SERVICE


def _copied(row: Row, defaults: Row) -> Row:
    return {name: row.get(name) or default for name, default in defaults.items()}


def _checks_of(checks: Iterable[Row], service_id: str) -> dict[str, Row]:
    """Return the checks of an instance by ID; "": those of the node."""
    return {row["CheckID"]: row for row in checks if row["ServiceID"] == service_id}


def copy_of(
    host: Host, instances: Iterable[Instance], *, name: str, bridge: str, for_consul: bool
) -> Host:
    """Return a copy of a node with some of its instances. It always has the check `HOST_CHECK`.

    Args:
        host: The original.
        instances: Instances that the copy has.
        name: Name of the copy.
        bridge: Name of the bridge.
        for_consul: The copy is written to Consul, whose transactions drop the tagged addresses of
            services. It needs room for `VERSION_META`.
    """
    if for_consul:
        instances = [
            msgspec.structs.replace(each, row={**each.row, "TaggedAddresses": {}})
            for each in instances
        ]
    meta = {k: v for k, v in sorted(host.row["Meta"].items()) if k not in _NOT_COPIED}
    kept = dict(list(meta.items())[: _META_PAIRS_MAX - len(_OWN_META) - for_consul])
    checks = dict(host.checks)
    alive = checks.pop(
        AGENT_CHECK, {**_CHECK, "Name": "Node without an agent", "Status": "passing"}
    )
    checks[HOST_CHECK] = {**alive, "CheckID": HOST_CHECK}
    return Host(
        name=name,
        row={**host.row, "Meta": {**kept, BRIDGE_META: bridge, SOURCE_META: host.name}},
        instances={instance.key: instance for instance in instances},
        checks=checks,
    )

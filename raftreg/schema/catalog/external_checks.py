"""Health checks of nodes without an agent, which servers run. Pure.

The conventions are those of consul-esm (https://github.com/hashicorp/consul-esm). A node with the
metadata `external-node: true` has no agent, and servers run the checks that have a `Definition`.
With `external-probe: true`, servers also probe the node itself, by a TCP connection to the port in
`external-probe-port`, or else to the port of its first TCP or HTTP check.
"""

from typing import Final
from urllib.parse import urlsplit

from raftreg.config import split_host_port
from raftreg.config.addresses import bracketed
from raftreg.core.catalog.table import Catalog
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.model import EXTERNAL_HEALTH, EXTERNAL_META, Check, Node
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.catalog.checks import (
    CatalogDefinitionBody,
    CheckDefinition,
    CheckKind,
    check_definition,
    times_of,
    with_host,
)
from raftreg.schema.fields import PORT_MAX, seconds

PROBE_META: Final = "external-probe"
PROBE_PORT_META: Final = "external-probe-port"
#: Check of the node itself; the counterpart of `serfHealth` for nodes with an agent.
HOST_CHECK: Final = EXTERNAL_HEALTH
HOST_CHECK_NAME: Final = "External Node Status"
INTERVAL_DEFAULT_S: Final = 30.0
HOST_INTERVAL_S: Final = 10.0
HOST_TIMEOUT_S: Final = 5.0
#: Scripts must run on the node itself, and an alias has nothing to probe.
_KINDS: Final = frozenset(
    {
        CheckKind.TTL,
        CheckKind.HTTP,
        CheckKind.TCP,
        CheckKind.UDP,
        CheckKind.GRPC,
        CheckKind.H2PING,
    }
)


def is_external(node: Node | None) -> bool:
    """Return whether a node has no agent."""
    return node is not None and node.meta.get(EXTERNAL_META) == "true"


def external_definition(check: Check, address: str = "") -> CheckDefinition | None:
    """Return the definition for servers to run; None if there is none, or they can't run it.

    Args:
        check: The row in the catalog.
        address: Address of its node, for a target that names no host.
    """
    if not check.definition:
        return None
    try:
        given = convert(CatalogDefinitionBody, check.definition, Rules.PARTIAL)
        default = {} if seconds(given.get("TTL")) else {"Interval": f"{INTERVAL_DEFAULT_S:g}s"}
        named = {"CheckID": check.check_id, "Name": check.name, "ServiceID": check.service_id}
        definition = check_definition(
            {**given, **default, **times_of(given), **named}, Rules.PARTIAL
        )
    except InvalidRequest:
        return None
    return with_host(definition, address) if definition.kind in _KINDS else None


def host_definition(node: Node, catalog: Catalog) -> CheckDefinition | None:
    """Return the probe of a node itself; None if it is not enabled, or no port is known."""
    if node.meta.get(PROBE_META) != "true" or not node.address:
        return None
    text = node.meta.get(PROBE_PORT_META, "")
    port = int(text) if text.isascii() and text.isdecimal() and len(text) <= 5 else 0
    if not text:
        port = _first_port(node, catalog)
    if not 0 < port <= PORT_MAX:
        return None
    host = bracketed(node.address)
    return CheckDefinition(
        check_id=HOST_CHECK,
        name=HOST_CHECK_NAME,
        kind=CheckKind.TCP,
        tcp=f"{host}:{port}",
        interval_s=HOST_INTERVAL_S,
        timeout_s=HOST_TIMEOUT_S,
    )


def _first_port(node: Node, catalog: Catalog) -> int:
    """Return the port of the first TCP or HTTP check of a node, by check id; 0 if there is none."""
    for check in catalog.checks_of(node.name):
        definition = external_definition(check, node.address)
        if definition is None:
            continue
        port = _port_of(definition)
        if port:
            return port
    return 0


def _port_of(definition: CheckDefinition) -> int:
    """Return the port that a TCP or HTTP check connects to; 0 for others, and if it is invalid."""
    try:
        if definition.kind is CheckKind.TCP:
            return split_host_port(definition.tcp, 0)[1]
        if definition.kind is CheckKind.HTTP:
            url = urlsplit(definition.url)
            return url.port or (443 if url.scheme == "https" else 80)
    except ConfigurationError, ValueError:
        return 0
    return 0

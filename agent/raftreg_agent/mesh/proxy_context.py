"""Input of the compilation of a proxy's configuration."""

from collections.abc import Callable, Mapping

import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.model import Node, ServiceInstance
from raftreg_agent.datacenters.remote_names import RemoteRows


class ProxyContext(msgspec.Struct, frozen=True):
    """The registry and the host of a proxy.

    Attributes:
        catalog: The catalog.
        readable: The part of it that the proxy may read, from which its endpoints come; None: all.
        entries: The configuration entries for the mesh.
        node: Catalog entry of this host.
        own: Instances of this host by id. Without a leader, the catalog lacks the new ones.
        datacenter: Name of this datacenter.
        trust_domain: Trust domain of the mesh's identities; "" while it is unknown.
        shows: Returns whether the proxy may read a service. A hidden upstream counts as one
            without entries of its own.
        remote: Returns the rows of a service (second argument) in another datacenter; None while
            they are unknown.
        shows_in: Like `shows`, for a service (second argument) in another datacenter.
        visible_in: Returns the part of that datacenter's rows that the proxy may read.
    """

    catalog: Catalog
    entries: ConfigTable
    node: Node
    datacenter: str
    trust_domain: str = ""
    readable: Catalog | None = None
    shows: Callable[[str], bool] = lambda _: True
    remote: Callable[[str, str], RemoteRows | None] = lambda *_: None
    shows_in: Callable[[str, str], bool] = lambda *_: True
    visible_in: Callable[[str, Catalog], Catalog] = lambda _, catalog: catalog
    own: Mapping[str, ServiceInstance] = {}

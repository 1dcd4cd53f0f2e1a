"""The public facts about the joined datacenters, in an entry that agents get with their view."""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.core.changes import Topic, fold
from raftreg.core.config.entries import DATACENTERS
from raftreg.model import ConfigEntry

#: Key of the entry. `/v1/config` does not show it.
ENTRY: Final = (DATACENTERS, "all")
#: Published at servers and agents when the entry changes.
TOPIC: Final[Topic] = ("config", DATACENTERS)
#: A datacenter is down when its copy is this old.
DOWN_S: Final = 10.0
#: This datacenter, as the origin of a call.
LOCAL: Final = "local"


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """Another datacenter.

    Attributes:
        id: Id of the join. Indexes of two joins are not comparable.
        setting: Its setting `datacenter`, which the SPIFFE ids of its services have.
        trusted: Certificates in PEM format that verify only identities of its trust domain.
        services: Local services that its sidecars may call: names, and prefixes with `*`.
    """

    id: str
    setting: str
    trust_domain: str
    trusted: str = ""
    services: tuple[str, ...] = ()

    def may_call(self, service: str) -> bool:
        """Return whether its sidecars may call a local service, as far as intentions allow."""
        return is_granted(self.services, service)


def is_granted(grants: tuple[str, ...], service: str) -> bool:
    """Return whether a service is among names, and prefixes with `*`."""
    name = fold(service)
    return any(name.startswith(g[:-1]) if g.endswith("*") else name == g for g in map(fold, grants))


def callers_by_domain(own: str, others: Mapping[str, str]) -> dict[str, str]:
    """Return the datacenter of callers by their trust domain, as intentions and headers name it.

    Another datacenter whose name is `LOCAL` goes by its trust domain.

    Args:
        own: Trust domain of this datacenter.
        others: Trust domains by the names of the datacenters that may call.
    """
    named = {domain: domain if name == LOCAL else name for name, domain in others.items()}
    return {**named, own: LOCAL}


class Directory(msgspec.Struct, frozen=True, kw_only=True):
    """The datacenters. All names are in lower case.

    Attributes:
        name: The name by which others know this datacenter; "" before its first join.
        peers: The others by name.
    """

    name: str = ""
    peers: dict[str, Peer] = {}

    def is_own(self, name: str, setting: str) -> bool:
        """Return whether a name, or "", means this datacenter, whose `datacenter` is `setting`."""
        return fold(name) in ("", self.name, fold(setting))

    def canonical(self, name: str, setting: str) -> str:
        """Return `setting` for a name of this datacenter, and any other name in lower case."""
        return setting if self.is_own(name, setting) else fold(name)

    def entry(self, index: int) -> ConfigEntry:
        """Return the configuration entry."""
        body = msgspec.json.decode(msgspec.json.encode(self))
        return ConfigEntry(
            kind=ENTRY[0], name=ENTRY[1], body=body, create_index=index, modify_index=index
        )


ALONE: Final = Directory()


def directory_of(config: Mapping[tuple[str, str], ConfigEntry]) -> Directory:
    """Return the directory in the entries of a server or an agent; `ALONE` if there is none."""
    entry = config.get(ENTRY)
    return ALONE if entry is None else msgspec.convert(entry.body, Directory)

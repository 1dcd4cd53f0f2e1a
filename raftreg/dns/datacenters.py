"""Names in other datacenters: the source of their rows, and the targets of their records."""

from collections.abc import Sequence
from typing import Protocol

import dns.exception
import dns.name

from raftreg.core.datacenters.directory import ALONE, Directory
from raftreg.core.datacenters.rows import Kind, RemoteRows
from raftreg.dns.question import split_name
from raftreg.dns.records import Namer, host_name


class RemoteSource(Protocol):
    """The datacenters, and the rows of single names in them."""

    def directory(self) -> Directory:
        """Return the datacenters, as one object until they change."""
        ...

    def find(self, datacenter: str, kind: Kind, name: str) -> RemoteRows | None:
        """Return the rows of a name; None if they are not known."""
        ...

    async def fetch(self, datacenter: str, kind: Kind, name: str) -> RemoteRows | None:
        """Do the same, but wait for the first rows."""
        ...


def directory_in(source: RemoteSource | None) -> Directory:
    """Return the datacenters of a source, if there is one."""
    return ALONE if source is None else source.directory()


class RemoteNamer(Namer):
    """Builds names in another datacenter, and translates the host names in its rows.

    In a row of east, `db.service.consul` means `db.service.east.consul`.

    Args:
        domain: The absolute domain.
        datacenter: Public name of the other datacenter.
        domains: All domains of this server, the longest first.
        theirs: Its setting `datacenter`.
        ours: The own setting, unless that is also the public name; else None. Others don't know
            this datacenter by it, so a host name with it is unusable.
    """

    def __init__(
        self,
        domain: dns.name.Name,
        datacenter: str,
        domains: Sequence[dns.name.Name],
        theirs: str,
        ours: str | None,
    ) -> None:
        super().__init__(domain, datacenter)
        self._datacenter, self._domains = datacenter, domains
        self._theirs, self._ours = theirs, ours

    def _host(self, text: str) -> dns.name.Name | None:
        name = host_name(text)
        domain = name and next(filter(name.is_subdomain, self._domains), None)
        if name is None or domain is None:
            return name
        if (parts := split_name(name, domain)) is None:
            return None
        prefix, kind, datacenter = parts
        if datacenter not in ("", self._theirs):
            return None if datacenter == self._ours else name
        labels = (label.encode() for label in (*prefix, kind, self._datacenter))
        try:
            return dns.name.Name((*labels, *domain.labels))
        except dns.exception.DNSException:  # too long
            return None

"""The question that `Collector` gets, and the draft of its answer."""

from collections.abc import Iterator, Mapping

import dns.name
import dns.rdatatype
import dns.rrset
import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic
from raftreg.core.datacenters.directory import Directory
from raftreg.core.datacenters.rows import Usage
from raftreg.dns import records
from raftreg.dns.external_data import (
    ExternalData,
    LookupKey,
)


class Draft:
    """The records of an answer, before they are fitted into a message.

    Attributes:
        answers: Records of the answer section, in order.
        extras: For the answer at the same position: additional records, such as the address of an
            SRV target.
        authority, additional: Records of these sections, which are never left out.
        exists: False gives NXDOMAIN.
        failed: True gives SERVFAIL.
        aliases: Number of CNAME records that led here.
        missing: External lookups that the answer still needs.
        topics: The records stay the same while none of these topics changes; None: they also depend
            on external data, or are not worth caching.
        directory: The datacenters, if the records depend on them.
        usage: That of the remote rows behind the records.
        shuffles: The order of the answers is random.
        work: Work so far, in records.
        rest: Steps that complete a long draft (`raftreg.runtime.slices`); None if it is complete.
    """

    def __init__(self, aliases: int = 0) -> None:
        self.aliases = aliases
        self.answers: list[dns.rrset.RRset] = []
        self.extras: list[list[dns.rrset.RRset]] = []
        self.authority: list[dns.rrset.RRset] = []
        self.additional: list[dns.rrset.RRset] = []
        self.exists = True
        self.failed = False
        self.missing: dict[LookupKey, None] = {}
        self.topics: tuple[Topic, ...] | None = None
        self.directory: Directory | None = None
        self.usage: Usage | None = None
        self.shuffles = False
        self.work = 0
        self.rest: Iterator[None] | None = None

    def add(self, answer: dns.rrset.RRset, *extras: dns.rrset.RRset) -> None:
        """Add an answer with its additional records."""
        self.answers.append(answer)
        self.extras.append(list(extras))
        self.work += 1 + len(extras) // 2


class ServiceTtls:
    """TTLs by service name. An exact name wins over the longest prefix, and that over the default.

    Args:
        by_name: Seconds by name in any letter case; a name that ends with `*` is a prefix.
        default_s: Seconds for all other names.
    """

    def __init__(self, by_name: Mapping[str, int], default_s: int) -> None:
        lower = {name.lower(): ttl_s for name, ttl_s in by_name.items()}
        self._exact = {name: ttl_s for name, ttl_s in lower.items() if not name.endswith("*")}
        self._prefixes = sorted(
            ((name[:-1], ttl_s) for name, ttl_s in lower.items() if name.endswith("*")),
            key=lambda one: len(one[0]),
            reverse=True,
        )
        self._default_s = default_s

    def of(self, service: str) -> int:
        """Return the TTL of a service in seconds. The name must be in lower case."""
        exact = self._exact.get(service)
        if exact is not None:
            return exact
        for prefix, ttl_s in self._prefixes:
            if service.startswith(prefix):
                return ttl_s
        return self._default_s


class Zone(msgspec.Struct, frozen=True):
    """A domain for which this server is authoritative, with the names that it builds in it."""

    domain: dns.name.Name
    namer: records.Namer


class Question(msgspec.Struct, frozen=True):
    """A question, with the data to answer it from.

    Attributes:
        name: The absolute name, in the letter case of the query.
        rdtype: The record type.
        view: The catalog, or the rows of the name in another datacenter.
        own_view: The catalog of this datacenter.
        external: Results of external lookups.
        zone: The zone of the name; names in the answer are in the same zone.
        recursive: Recursors may be asked for the addresses of host names in other domains.
        answers_max: No more answers than these can be sent, so one more is enough.
    """

    name: dns.name.Name
    rdtype: dns.rdatatype.RdataType
    view: Catalog
    own_view: Catalog
    external: ExternalData
    zone: Zone
    recursive: bool
    answers_max: int

    def of(self, name: dns.name.Name, rdtype: dns.rdatatype.RdataType) -> Question:
        """Return the same question for another name and type."""
        return msgspec.structs.replace(self, name=name, rdtype=rdtype, view=self.own_view)

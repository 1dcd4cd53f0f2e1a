"""External lookups that an answer needs, and their results.

`Answerer` is pure. When it lacks data it returns `NeedsData`; the responder does these lookups and
calls it again with the results. The number of rounds is limited; in the last one the answerer has
to do with the data that it gets.
"""

import enum
from collections.abc import Mapping

import dns.name
import dns.rdatatype
import dns.rrset
import msgspec

from raftreg.core.datacenters.rows import Kind, RemoteRows
from raftreg.dns.backends import QueryAnswer

HOSTS_MAX = 4  #: host names looked up for one answer
HOST_RECORDS_MAX = 8  #: records used of one host name


class LookupKind(enum.Enum):
    """Backend that executes a lookup."""

    QUERY = "query"
    INGRESS = "ingress"


class QueryKey(msgspec.Struct, frozen=True):
    """A prepared query, or the ingress gateways of a service, by name in lower case."""

    name: str
    kind: LookupKind = LookupKind.QUERY
    datacenter: str = ""  # "" for this one


class RowsKey(msgspec.Struct, frozen=True):
    """The rows of a service or node in another datacenter."""

    datacenter: str
    kind: Kind
    name: str


class HostKey(msgspec.Struct, frozen=True):
    """The addresses of a host name outside of the domain.

    Attributes:
        name: The absolute name as text, in lower case.
        rdtype: A or AAAA.
    """

    name: str
    rdtype: dns.rdatatype.RdataType


class Failed(msgspec.Struct, frozen=True):
    """Result of a lookup that failed."""


FAILED = Failed()
LookupKey = QueryKey | HostKey | RowsKey


class NeedsData(msgspec.Struct, frozen=True):
    """External lookups that an answer depends on.

    Attributes:
        keys: The lookups.
        source_address: Address of the client subnet (RFC 7871); "" if the query has none.
    """

    keys: tuple[LookupKey, ...]
    source_address: str = ""

    @property
    def is_remote(self) -> bool:
        """True if a lookup is for another datacenter."""
        return any(not isinstance(key, HostKey) and key.datacenter for key in self.keys)


class ExternalData(msgspec.Struct, frozen=True):
    """Results of external lookups.

    Attributes:
        queries: Results by key; None: there is no such query or gateway.
        hosts: Records by key; empty: nothing was found.
        rows: Rows by key; None: the lookup failed.
        final: No more lookups follow; answer from what is there.
    """

    queries: Mapping[QueryKey, QueryAnswer | Failed | None] = {}
    hosts: Mapping[HostKey, tuple[dns.rrset.RRset, ...]] = {}
    final: bool = False
    rows: Mapping[RowsKey, RemoteRows | None] = {}


NO_EXTERNAL_DATA = ExternalData()


def host_key(name: dns.name.Name, rdtype: dns.rdatatype.RdataType) -> HostKey:
    """Return the key for the addresses of a host name."""
    return HostKey(name.to_text().lower(), rdtype)

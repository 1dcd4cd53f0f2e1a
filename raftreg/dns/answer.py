"""Answer DNS queries from a view of the catalog. Pure: no sockets, no clock of its own.

Any bytes get an answer, or None when they can't be a query; nothing is raised. Rules: RFC
1034/1035, 2308 (negative answers), 2782 (SRV), 6891 (EDNS0), 7871 (client subnet), 8020 (NXDOMAIN),
and Consul's documentation of its DNS interface.
"""

import enum
from collections.abc import Callable
from random import Random

import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdataclass
import dns.rdatatype
import dns.rrset
import msgspec

from raftreg.config import DnsSettings
from raftreg.core.catalog.table import Catalog
from raftreg.core.datacenters.directory import Directory
from raftreg.dns.collect import Collector
from raftreg.dns.datacenters import RemoteSource, directory_in
from raftreg.dns.drafts import Draft, Zone
from raftreg.dns.external_data import NO_EXTERNAL_DATA, ExternalData, NeedsData, QueryKey
from raftreg.dns.fit import fit
from raftreg.runtime.steps import Steps, at_once

HEADER_BYTES = 12
_QR, _OPCODE, _RD = 0x80, 0x78, 0x01  # bits of the third byte
EDNS_PAYLOAD_BYTES = 4096  #: largest datagram that this server accepts, sent in OPT
PLAIN_BYTES_MAX = 512  #: a UDP answer to a client without EDNS0 (RFC 1035, 4.2.1)
STREAM_BYTES_MAX = 65_535
_RECORD_BYTES_MIN = 16  #: an A record


class Transport(enum.Enum):
    """Transport of a query. It limits the size of the answer."""

    UDP = "udp"
    TCP = "tcp"


class Forward(msgspec.Struct, frozen=True):
    """A query that a recursor has to answer. `servfail` is the answer when no recursor has one."""

    query: bytes
    servfail: bytes


class LongAnswer(msgspec.Struct, frozen=True):
    """An answer with many records, which is made in slices."""

    steps: Steps[bytes | NeedsData]


class Answerer:
    """Answers queries by one set of settings.

    `Responder` calls it, and does the lookups that it asks for.

    Args:
        settings: DNS settings.
        rng: Shuffles answers.
        wall: Returns seconds since the epoch, for the serial of SOA records.
        datacenter: Overrides the datacenter of the settings; "" keeps it.
        remote: Has the other datacenters.
    """

    def __init__(
        self,
        settings: DnsSettings,
        rng: Random,
        wall: Callable[[], float],
        *,
        datacenter: str = "",
        remote: RemoteSource | None = None,
    ) -> None:
        self._settings = settings
        self._collector = Collector(settings, rng, wall, datacenter or settings.datacenter, remote)
        self._remote = remote

    def answer(
        self,
        query: bytes,
        view: Catalog,
        transport: Transport,
        external: ExternalData = NO_EXTERNAL_DATA,
    ) -> bytes | Forward | NeedsData | LongAnswer | None:
        """Answer one query.

        Args:
            query: The whole DNS message.
            view: The current catalog.
            transport: Transport of the query.
            external: Results of external lookups that an earlier call asked for.

        Returns:
            The whole reply; `Forward` for a query of another domain; `NeedsData` when external
                lookups are needed first (never if `external.final`); `LongAnswer` for a large
                service; None when the query deserves no reply.
        """
        message = read_query(query)
        if not isinstance(message, dns.message.Message):
            return message
        refused = _refusal(message)
        if refused is not None:
            return self._bare(message, refused).to_wire()
        return self._answer(query, message, view, transport, external)

    def of_other_domain(self, query: bytes, view: Catalog) -> bytes | Forward | None:
        """Answer a query that the view has nothing for, as `answer` does; None for all others."""
        message = read_query(query)
        if not isinstance(message, dns.message.Message) or _refusal(message) is not None:
            return None
        name, rdtype = message.question[0].name, message.question[0].rdtype
        if name.is_subdomain(self.zone(name).domain):
            return None
        if (
            self._collector.collect(name, rdtype, view, NO_EXTERNAL_DATA, recursive=False)
            is not None
        ):
            return None  # the name of an address in the view
        return self._other_domain(query, message, recursive=self._recurses(message))

    def servfail(self, query: bytes) -> bytes | None:
        """Return a SERVFAIL reply, or None when the query deserves no reply."""
        message = read_query(query)
        if isinstance(message, dns.message.Message):
            return self._bare(message, dns.rcode.SERVFAIL).to_wire()
        return message

    def truncated(self, query: bytes, reply: bytes, transport: Transport) -> bytes:
        """Return a recursor's reply, or an empty one with the TC flag if it is too large.

        TC tells the client to ask again over TCP.
        """
        message = read_query(query)
        if not isinstance(message, dns.message.Message):
            return reply
        bytes_max, _ = self._limits(message, transport)
        if len(reply) <= bytes_max:
            return reply
        short = self._bare(message, dns.rcode.NOERROR)
        short.flags |= dns.flags.TC
        return short.to_wire()

    def draft(self, name: dns.name.Name, rdtype: dns.rdatatype.RdataType, view: Catalog) -> Draft:
        """Return the records for a question, from the view alone.

        The draft has no topics when the name is outside of the domain, or needs external lookups.
        """
        return (
            self._collector.collect(name, rdtype, view, NO_EXTERNAL_DATA, recursive=self._recursive)
            or Draft()
        )

    def directory(self) -> Directory:
        """Return the datacenters, as one object until they change."""
        return directory_in(self._remote)

    def zone(self, name: dns.name.Name) -> Zone:
        """Return the zone of a name."""
        return self._collector.zone(name)

    def soa(self, name: dns.name.Name) -> dns.rrset.RRset:
        """Return the current SOA record of the zone of a name."""
        return self._collector.soa(self.zone(name))

    @property
    def _recursive(self) -> bool:
        return bool(self._settings.recursors)

    def _recurses(self, message: dns.message.Message) -> bool:
        return self._recursive and bool(message.flags & dns.flags.RD)

    def _answer(
        self,
        query: bytes,
        message: dns.message.Message,
        view: Catalog,
        transport: Transport,
        external: ExternalData,
    ) -> bytes | Forward | NeedsData | LongAnswer:
        """Answer a well-formed query. See `answer` for the result."""
        question = message.question[0]
        if question.rdtype in (dns.rdatatype.AXFR, dns.rdatatype.IXFR):
            return self._bare(message, dns.rcode.NOTIMP).to_wire()
        recursive = self._recurses(message)
        bytes_max, answers_max = self._limits(message, transport)
        draft = self._collector.collect(
            question.name,
            question.rdtype,
            view,
            external,
            recursive=recursive,
            answers_max=min(answers_max, bytes_max // _RECORD_BYTES_MIN),
        )
        if draft is None:
            return self._other_domain(query, message, recursive=recursive)
        steps = self._fitted(message, draft, transport, external)
        return at_once(steps) if draft.rest is None else LongAnswer(steps)

    def _limits(self, message: dns.message.Message, transport: Transport) -> tuple[int, int]:
        return limits(self._settings, transport, message.payload if message.edns >= 0 else None)

    def _fitted(
        self,
        message: dns.message.Message,
        draft: Draft,
        transport: Transport,
        external: ExternalData,
    ) -> Steps[bytes | NeedsData]:
        """Complete a draft, and render it within the limits of the transport.

        A UDP reply that leaves out answers gets the TC flag, if the settings ask for it.
        """
        yield from draft.rest or ()
        if draft.missing and not external.final:
            return NeedsData(tuple(draft.missing), _subnet_address(message))
        tailored = any(isinstance(ask, QueryKey) for ask in external.queries)
        if draft.failed:
            return self._bare(message, dns.rcode.SERVFAIL).to_wire()
        rcode = dns.rcode.NOERROR if draft.exists else dns.rcode.NXDOMAIN
        reply = self._bare(message, rcode, tailored=tailored)
        reply.flags |= dns.flags.AA
        reply.authority = draft.authority
        if not draft.answers:
            reply.authority.append(self.soa(message.question[0].name))
        bytes_max, answers_max = self._limits(message, transport)
        fitted = yield from fit(
            reply,
            draft.answers,
            draft.extras,
            draft.additional,
            bytes_max,
            answers_max,
            compress=not self._settings.disable_compression,
        )
        if fitted.truncated and self._settings.enable_truncate and transport is Transport.UDP:
            return fitted.with_flag(dns.flags.TC)
        return fitted.packet

    def _other_domain(
        self, query: bytes, message: dns.message.Message, *, recursive: bool
    ) -> bytes | Forward:
        """Forward the query if the client and the settings allow recursion; else refuse it."""
        if recursive:
            servfail = self._bare(message, dns.rcode.SERVFAIL)
            return Forward(query, servfail.to_wire())
        return self._bare(message, dns.rcode.REFUSED).to_wire()

    def _bare(
        self, message: dns.message.Message, rcode: dns.rcode.Rcode, *, tailored: bool = False
    ) -> dns.message.Message:
        """Return a reply without records.

        It repeats the question in the same letter case, and has an OPT record if the query has one.

        Args:
            message: The query.
            rcode: Response code.
            tailored: The answer may differ for another client subnet (RFC 7871).
        """
        reply = dns.message.make_response(message, recursion_available=self._recursive, pad=0)
        if message.edns >= 0:
            options: list[dns.edns.Option] = [
                dns.edns.ECSOption(one.address, one.srclen, one.srclen if tailored else 0)
                for one in message.options
                if isinstance(one, dns.edns.ECSOption)
            ]
            reply.use_edns(0, 0, EDNS_PAYLOAD_BYTES, options=options[:1])
        reply.set_rcode(rcode)
        return reply


def limits(
    settings: DnsSettings, transport: Transport, client_bytes_max: int | None
) -> tuple[int, int]:
    """Return the maximum size in bytes and the maximum number of answers of a reply.

    Args:
        settings: DNS settings.
        transport: Transport of the query.
        client_bytes_max: Size that the client accepts by EDNS0; None without EDNS0.
    """
    if transport is Transport.TCP:
        return STREAM_BYTES_MAX, STREAM_BYTES_MAX
    bytes_max = PLAIN_BYTES_MAX
    if client_bytes_max is not None:
        bytes_max = max(bytes_max, min(client_bytes_max, settings.udp_bytes_max))
    if bytes_max == PLAIN_BYTES_MAX:
        return bytes_max, settings.udp_answer_limit
    return bytes_max, STREAM_BYTES_MAX


def read_query(query: bytes) -> dns.message.Message | bytes | None:
    """Parse a query.

    Returns:
        The message; an error reply as bytes when it can't be parsed; None when it is no query.
    """
    if len(query) < HEADER_BYTES or query[2] & _QR:
        return None  # answering a response could start a loop
    if query[2] & _OPCODE:
        return _header_only(query, dns.rcode.NOTIMP)
    try:
        return dns.message.from_wire(query, ignore_trailing=True)
    except dns.exception.DNSException, ValueError, KeyError:
        return _header_only(query, dns.rcode.FORMERR)


def _subnet_address(message: dns.message.Message) -> str:
    """Return the address of the EDNS client subnet (RFC 7871), or ""."""
    options = (one for one in message.options if isinstance(one, dns.edns.ECSOption))
    return next((one.address for one in options), "")


def _refusal(message: dns.message.Message) -> dns.rcode.Rcode | None:
    """Return the error code for a well-formed query that is not supported, or None."""
    if message.edns > 0:
        return dns.rcode.BADVERS
    if len(message.question) != 1:
        return dns.rcode.FORMERR
    if message.question[0].rdclass not in (dns.rdataclass.IN, dns.rdataclass.ANY):
        return dns.rcode.REFUSED
    return None


def _header_only(query: bytes, rcode: dns.rcode.Rcode) -> bytes:
    """Build a reply from the header alone: with the id, opcode and RD flag of the query."""
    flags = _QR | query[2] & (_OPCODE | _RD)
    return bytes((query[0], query[1], flags, rcode)) + bytes(8)

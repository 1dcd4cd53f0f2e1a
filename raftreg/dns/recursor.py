"""Forward queries for other domains to recursive resolvers, over the transport of the client."""

import asyncio
import struct
from collections.abc import Iterator, Sequence
from random import Random

import dns.exception
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import dns.rrset

from raftreg.config import is_loopback, is_wildcard
from raftreg.dns import records
from raftreg.dns.answer import HEADER_BYTES, Transport
from raftreg.dns.external_data import HOST_RECORDS_MAX, HostKey
from raftreg.dns.lookup import as_ip
from raftreg.dns.problems import RecursorFailures
from raftreg.errors import ConfigurationError
from raftreg.problems import Problem
from raftreg.runtime import resolver
from raftreg.runtime.tracebacks import Ignored

PORT = 53
_REPLY_BYTES_MAX = 65_535
_PAYLOAD_BYTES = 1_232  #: a datagram that no network fragments (DNS flag day 2020)
_TC = 0x02  # of the third byte
_RA, _RCODE = 0x80, 0x0F  # of the fourth byte


def parse_address(text: str) -> tuple[str, int]:
    """Parse "host", "host:port" or "[v6]:port".

    Raises:
        ConfigurationError: The text has none of these forms.
    """
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":")
    elif as_ip(text) is not None:  # also an IPv6 address without brackets
        host, port = text, ""
    else:
        host, _, port = text.partition(":")
    if not host or (port and not (port.isascii() and port.isdecimal() and int(port) < 65_536)):
        raise ConfigurationError(f"recursor {text!r} is not host or host:port")
    return host, int(port or PORT)


class _ReplyWaiter(asyncio.DatagramProtocol):
    """Waits for the reply to one query on a connected UDP socket."""

    def __init__(self, query: bytes) -> None:
        self._query = query
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, addr: object) -> None:
        del addr
        if _is_reply_to(self._query, data) and not self.reply.done():
            self.reply.set_result(data)

    def error_received(self, exc: Exception) -> None:
        if not self.reply.done():
            self.reply.set_exception(exc)


class Recursors:
    """The configured resolvers, asked one after the other until one has an answer.

    Equal queries share one request. This also ends a forwarding loop back to this server, by its
    timeout.

    Args:
        addresses: "host[:port]" of each resolver.
        timeout_s: Time limit of each resolver, in seconds.
        rng: Makes query ids, which a forger would have to guess, and shuffles the resolvers.
        shuffled: Ask in random order instead of the given one.

    Raises:
        ConfigurationError: An address is invalid.
    """

    def __init__(
        self, addresses: Sequence[str], timeout_s: float, rng: Random, *, shuffled: bool = False
    ) -> None:
        self._addresses = [parse_address(address) for address in addresses]
        self._failures = RecursorFailures(addresses)
        self._timeout_s = timeout_s
        self._rng = rng
        self._shuffled = shuffled
        self._in_flight: dict[tuple[Transport, bytes], asyncio.Future[bytes | None]] = {}

    def problems(self) -> Iterator[Problem]:
        """Yield a problem while all resolvers keep failing."""
        return self._failures.problems(asyncio.get_running_loop().time())

    def refuse_self(self, host: str, port: int) -> None:
        """Check that no recursor is the listener at this address.

        Raises:
            ConfigurationError: A recursor is this server: queries would loop.
        """
        for address, its_port in self._addresses:
            same = address == host or (is_wildcard(host) and is_loopback(address))
            if same and its_port == port:
                raise ConfigurationError(f"recursor {address}:{port} is this DNS server itself")

    async def ask(self, query: bytes, transport: Transport) -> bytes | None:
        """Return the first reply with NOERROR or NXDOMAIN, else the last reply; None without any.

        Args:
            query: The whole message; the reply has its id.
            transport: Transport for the request. A UDP reply may have the TC flag.
        """
        key = (transport, query[2:])
        running = self._in_flight.get(key)
        if running is None:
            running = self._in_flight[key] = asyncio.get_running_loop().create_future()
            try:
                running.set_result(await self._first_reply(query, transport))
            finally:
                del self._in_flight[key]
                if not running.done():  # the task that asked was cancelled
                    running.set_result(None)
        reply = await asyncio.shield(running)
        if reply is None:
            return None
        return query[:2] + reply[2:3] + bytes((reply[3] | _RA,)) + reply[4:]

    async def addresses(self, host: HostKey) -> tuple[dns.rrset.RRset, ...]:
        """Look up the addresses of a host name; over TCP if the reply does not fit into UDP.

        Returns:
            CNAME and address records, one per RRset; empty when nothing was found.
        """
        message = dns.message.make_query(host.name, host.rdtype, use_edns=0, payload=_PAYLOAD_BYTES)
        message.id = self._rng.getrandbits(16)
        query = message.to_wire()
        reply = await self.ask(query, Transport.UDP)
        if reply is not None and reply[2] & _TC:
            reply = await self.ask(query, Transport.TCP) or reply
        return () if reply is None else _chain(reply, host)

    async def _first_reply(self, query: bytes, transport: Transport) -> bytes | None:
        """Ask the resolvers in turn, each with a new query id.

        Returns:
            The first reply with NOERROR or NXDOMAIN, else the last valid one; None without any.
        """
        exchange = self._udp if transport is Transport.UDP else self._tcp
        addresses = list(self._addresses)
        if self._shuffled:
            self._rng.shuffle(addresses)
        last = None
        for host, port in addresses:
            request = struct.pack("!H", self._rng.getrandbits(16)) + query[2:]
            # An invalid reply is treated like a timeout.
            with Ignored(OSError, asyncio.IncompleteReadError):
                async with asyncio.timeout(self._timeout_s):
                    reply = await exchange(request, host, port)
                if _is_reply_to(request, reply):
                    last = reply
                    if reply[3] & _RCODE in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
                        break
        rcode = None if last is None else last[3] & _RCODE
        self._failures.observe(_question(query), rcode, asyncio.get_running_loop().time())
        return last

    async def _udp(self, query: bytes, host: str, port: int) -> bytes:
        """Send a query over UDP and wait for its reply; other datagrams are ignored."""
        transport, protocol = await resolver.connect_udp(lambda: _ReplyWaiter(query), host, port)
        try:
            transport.sendto(query)
            return await protocol.reply
        finally:
            transport.close()

    async def _tcp(self, query: bytes, host: str, port: int) -> bytes:
        """Send a query over a new TCP connection and read the reply."""
        reader, writer = await resolver.open_streams(host, port)
        try:
            writer.write(struct.pack("!H", len(query)) + query)
            await writer.drain()
            (length,) = struct.unpack("!H", await reader.readexactly(2))
            return await reader.readexactly(length)
        finally:
            writer.close()


def _is_reply_to(query: bytes, reply: bytes) -> bool:
    """Report whether a message is a response with the id and question of a query."""
    if not HEADER_BYTES <= len(reply) <= _REPLY_BYTES_MAX:
        return False
    if reply[:2] != query[:2] or not reply[2] & 0x80:
        return False
    # An error response may come without the question.
    return reply[4:6] == b"\0\0" or _question(reply) == _question(query)


def _question(message: bytes) -> bytes:
    """Return the first question in lower case. Questions are never compressed."""
    at = HEADER_BYTES
    while at < len(message) and message[at]:
        at += message[at] + 1
    return message[HEADER_BYTES : at + 5].lower()


def _chain(reply: bytes, host: HostKey) -> tuple[dns.rrset.RRset, ...]:
    """Return the CNAME and address records of a reply that belong to a host name.

    Empty if the reply has none or is malformed.
    """
    try:
        message = dns.message.from_wire(reply, ignore_trailing=True, one_rr_per_rrset=True)
    except dns.exception.DNSException, ValueError, KeyError:
        return ()
    owners = {dns.name.from_text(host.name)}
    found = []
    for one in message.answer:
        if one.name not in owners or one.rdtype not in (dns.rdatatype.CNAME, host.rdtype):
            continue
        if one.rdtype == dns.rdatatype.CNAME:
            owners.add(one[0].target)
        found.append(records.with_ttl(one, one.ttl))
    return tuple(found[:HOST_RECORDS_MAX])

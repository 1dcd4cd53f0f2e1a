"""Cache of DNS answers as bytes, valid until the catalog rows behind them change.

Three tables: the bytes of a query (without its id) lead to a `_QueryForm`; forms of the same
question with the same limits share a `_Ring` of packets in different orders; rings of the same
question share a `_Template`, its records. A template is valid while none of its topics changes. All
tables are limited in size; flooding them costs speed, nothing else.

By default each answer is a new packet, so that all instances come first in turn. That takes several
times as long as the rest of an answer. When a question is asked more than about a thousand times a
second, packets of its ring are reused: with so many answers the load is still even.
"""

import asyncio
from collections.abc import Callable
from random import Random
from weakref import WeakValueDictionary

import dns.name
import dns.rcode
import dns.rdatatype
import msgspec

from raftreg.caches import BY_CATALOG, KIB, MIB, Cache
from raftreg.config import DnsSettings
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic
from raftreg.core.datacenters.directory import Directory
from raftreg.core.datacenters.rows import Usage
from raftreg.dns.answer import EDNS_PAYLOAD_BYTES, HEADER_BYTES, Answerer, Transport, limits
from raftreg.dns.drafts import Draft
from raftreg.dns.fastpath.wire import (
    AnswerRecord,
    Assembler,
    Body,
    answer_records,
    authority,
    wire_name,
)
from raftreg.runtime.slices import start
from raftreg.runtime.steps import Steps, at_once

FORMS_BYTES_MAX = BY_CATALOG.limit(64 * KIB, 4 * MIB)
TEMPLATES_BYTES_MAX = BY_CATALOG.limit(256 * KIB, 48 * MIB)
#: Memory of each object, besides its names, records and packets.
_FORM_BYTES, _TEMPLATE_BYTES, _RING_BYTES, _BODY_BYTES = 300, 1000, 700, 150
RINGS_MAX = 16  #: per template
QUERY_BYTES_MAX = 512
LABEL_BYTES_MAX, NAME_BYTES_MAX = 63, 255  #: RFC 1035, 2.3.4
#: Longer answers are built for each query. Over TCP all fit, since a long one takes milliseconds.
BODY_BYTES_MAX = {Transport.UDP: 4_096, Transport.TCP: 65_535}
#: Work per second up to which a ring builds a packet for each answer. A packet counts as 1, plus 1
#: for every `FRESH_BYTES` of its size; one unit takes a microsecond or two.
FRESH_MAX = 1_024
FRESH_BYTES = 64
#: Above that, answers reuse the 2 ** RING_BITS packets of the ring. The oldest packet is replaced
#: after `USES` answers, plus `USES` for every `USES_BYTES` of its size.
RING_BITS = 3
USES = 64
USES_BYTES = 256

_RD = 0x01
_UNUSED = 0xCF  # fourth byte: all bits but AD and CD, which are ignored
_QR_AA, _TC, _RA = 0x84, 0x02, 0x80
_COOKIE = 10
_OPT = b"\0\0\x29" + EDNS_PAYLOAD_BYTES.to_bytes(2, "big") + bytes(6)
_FREQUENT_TYPES = frozenset(
    {
        dns.rdatatype.A,
        dns.rdatatype.AAAA,
        dns.rdatatype.SRV,
        dns.rdatatype.TXT,
        dns.rdatatype.ANY,
    }
)
_IN = b"\0\x01"


class NotReady(Exception):
    """The records for a question are being made, in slices.

    Attributes:
        ready: Ends when `PacketCache.get` has them; with None if they can't be cached. Its result
            keeps them for the waiting queries, even if the cache evicts them.
    """

    def __init__(self, ready: asyncio.Future[object]) -> None:
        super().__init__()
        self.ready = ready


class _Ring:
    """Packets with the same answers in different orders.

    Attributes:
        assembler: Builds packets.
        second, work_done: The current second, and the work spent on packets in it.
        bodies: The packets, at most 2 ** RING_BITS.
        bodies_bytes: Their memory.
        reuses_left: Number of answers to take from `bodies` before the next packet is built.
        next_slot: Position in `bodies` to replace next.
        order, at: Shuffled records, and the position at which the next packet begins.
    """

    __slots__ = (
        "assembler",
        "at",
        "bodies",
        "bodies_bytes",
        "next_slot",
        "order",
        "reuses_left",
        "second",
        "work_done",
    )

    def __init__(self, assembler: Assembler) -> None:
        self.assembler = assembler
        self.second = self.work_done = 0
        self.clear()

    def clear(self) -> None:
        """Drop the packets."""
        self.bodies: list[Body] = []
        self.bodies_bytes = 0
        self.reuses_left = 0
        self.next_slot = 0
        self.order: list[AnswerRecord] = []
        self.at = 0


class _Template:
    """The records for a question.

    Attributes:
        key: The question in lower case.
        records_bytes: Memory of `answer_records`.
        rings: Packets by (size limit, limit of answers, whether the client uses EDNS0).
        answer_records: The answers; empty if the name has no records of this type.
        shuffles: The order of the answers is random.
        exists: The name exists and its answers can be cached.
        topics: The records are valid while none of these changes; None: the question can't be
            cached.
        changed: Index of the last change of these topics.
        checked: Index of the view for which the records were last found valid.
        directory, usage: See `Draft`.
        making: The job that makes new records; None if there is none.
    """

    __slots__ = (
        "__weakref__",
        "answer_records",
        "changed",
        "checked",
        "directory",
        "exists",
        "key",
        "making",
        "name",
        "rdtype",
        "records_bytes",
        "rings",
        "shuffles",
        "topics",
        "usage",
    )

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.name = dns.name.from_wire(key, 0)[0]
        self.rdtype = dns.rdatatype.RdataType(int.from_bytes(key[-4:-2], "big"))
        self.records_bytes = 0
        self.rings: dict[tuple[int, int, bool], _Ring] = {}
        self.topics: tuple[Topic, ...] | None = None
        self.answer_records: list[AnswerRecord] = []
        self.shuffles = False
        self.exists = False
        self.changed = 0
        self.checked = -1
        self.directory: Directory | None = None
        self.usage: Usage | None = None
        self.making: asyncio.Future[object] | None = None


class _QueryForm(msgspec.Struct, frozen=True):
    """A question in the bytes of a query, with its letter case, flags and EDNS0 options.

    Attributes:
        template, ring: Their keys, so that a form keeps no evicted records.
        head: Flags and question count in the header of the answer.
        truncated_head: The same, for an answer that leaves out records.
        question: Bytes of the question, which the answer repeats.
    """

    template: bytes
    ring: tuple[int, int, bool]
    head: bytes
    truncated_head: bytes
    question: bytes


class PacketCache:
    """Answers by the bytes of the query, for one transport.

    `TransportResponder` calls it first, and `Answerer` if it has no answer.

    Args:
        answerer: Collects the records for a question.
        settings: DNS settings.
        transport: Transport of the queries.
        rng: Seeds the random order of answers.
        wall: Returns seconds since the epoch, for the serial of SOA records.
    """

    def __init__(
        self,
        answerer: Answerer,
        settings: DnsSettings,
        transport: Transport,
        rng: Random,
        wall: Callable[[], float],
    ) -> None:
        self._answerer = answerer
        self._settings = settings
        self._transport = transport
        self._body_bytes_max = BODY_BYTES_MAX[transport]
        # The order of answers needs no secure randomness, which costs a system call.
        self._rng = Random(rng.getrandbits(128))
        self._random_bits = self._rng.getrandbits
        self._wall = wall
        #: `Answerer` handles a limit on the number of answers, and answers without compression.
        self._disabled = bool(settings.a_record_limit) or settings.disable_compression
        self._view: Catalog | None = None
        self._forms: Cache[bytes, _QueryForm] = Cache("dns_queries", FORMS_BYTES_MAX)
        self._templates: Cache[bytes, _Template] = Cache("dns_answers", TEMPLATES_BYTES_MAX)
        #: Templates that were made in slices; see `NotReady.ready`.
        self._awaited: WeakValueDictionary[bytes, _Template] = WeakValueDictionary()
        self._soas: dict[dns.name.Name, tuple[int, bytes]] = {}

    def __len__(self) -> int:
        return len(self._templates)

    def get(self, query: bytes, view: Catalog, since: int | None = None) -> bytes | None:
        """Return the answer, or None when `Answerer.answer` has to make it.

        Args:
            query: The query.
            view: The present catalog.
            since: For a query that has waited: the index of the view when it arrived. Records of
                that time or later are new enough.

        Raises:
            NotReady: The query has to wait for the records of a large service.
        """
        if (
            (form := self._forms.recent.get(query[2:])) is None
            or (template := self._templates.recent.get(form.template)) is None
            or (ring := template.rings.get(form.ring)) is None
            or view is not self._view
            or not self._refresh(template, view, since)
        ):
            if (learned := self._learn_form(query, view, since)) is None:
                return None
            form, template = learned
            ring = template.rings[form.ring]
        ring.reuses_left -= 1
        if ring.reuses_left < 0 or not template.answer_records:
            body = self._next(template, ring)
        else:
            body = ring.bodies[self._random_bits(RING_BITS)]
        head = form.truncated_head if body.truncated else form.head
        return b"".join((query[:2], head, body.counts, form.question, body.rest))

    # -- new query forms -----------------------------------------------------------------------

    def _learn_form(
        self, query: bytes, view: Catalog, since: int | None
    ) -> tuple[_QueryForm, _Template] | None:
        """Parse and cache a new query form; None if the cache can't answer it.

        A form for a name that does not exist is not cached.
        """
        if view is not self._view:
            self._clear()
            self._view = view
        end = None if self._disabled else _question_end(query)
        client_bytes_max = 0 if end is None else _edns_bytes(query, end)
        if end is None or client_bytes_max == 0:
            return None
        template = self._template(query[HEADER_BYTES:end], view, since)
        if template is None:
            return None
        form = self._make_form(query, end, template, client_bytes_max)
        if template.exists:
            self._forms.put(query[2:], form, _FORM_BYTES + 2 * len(query))
        return form, template

    def _template(self, question: bytes, view: Catalog, since: int | None) -> _Template | None:
        """Return the template of a question.

        None if it can't be cached. A template for a name that does not exist is stored only if
        it took slices to find that out.
        """
        key = question.lower()
        found = self._templates.get(key) or self._awaited.get(key) or _Template(key)
        exists = self._refresh(found, view, since)
        if found.topics is None or not (exists or key in self._awaited):
            self._templates.pop(key)
            return None if found.topics is None else found
        if key not in self._templates:
            self._keep(found)
        return found

    def _keep(self, template: _Template) -> None:
        """Store a template with its present size."""
        size_bytes = _TEMPLATE_BYTES + 4 * len(template.key) + template.records_bytes
        for ring in template.rings.values():
            size_bytes += _RING_BYTES + ring.bodies_bytes + 8 * len(ring.order)
        self._templates.put(template.key, template, size_bytes)

    def _make_form(
        self, query: bytes, end: int, template: _Template, client_bytes_max: int | None
    ) -> _QueryForm:
        """Build a query form, with the ring for its limits."""
        bytes_max, answers_max = limits(self._settings, self._transport, client_bytes_max)
        key = (bytes_max, answers_max, client_bytes_max is not None)
        if key not in template.rings:
            if len(template.rings) >= RINGS_MAX:
                template.rings.clear()
            opt = b"" if client_bytes_max is None else _OPT
            assembler = Assembler(wire_name(template.name), opt, bytes_max, answers_max)
            template.rings[key] = _Ring(assembler)
            if template.key in self._templates:
                self._keep(template)
        flags = _QR_AA | query[2] & _RD
        truncated_flags = flags
        if self._settings.enable_truncate and self._transport is Transport.UDP:
            truncated_flags |= _TC
        rcode = dns.rcode.NOERROR if template.exists else dns.rcode.NXDOMAIN
        last = bytes((rcode | (_RA if self._settings.recursors else 0), 0, 1))
        return _QueryForm(
            template.key,
            key,
            bytes((flags,)) + last,
            bytes((truncated_flags,)) + last,
            query[HEADER_BYTES:end],
        )

    def _clear(self) -> None:
        """Drop all cached answers."""
        self._forms.clear()
        self._templates.clear()
        self._awaited.clear()

    # -- records -------------------------------------------------------------------------------

    def _refresh(self, template: _Template, view: Catalog, since: int | None) -> bool:
        """Bring a template up to date with the view; False when its answer is not worth caching."""
        usage = template.usage
        if usage is not None:
            usage.is_used = True
        if template.checked == view.index and (usage is None or usage.is_current):
            return template.exists
        if since is not None and template.checked >= since:
            return template.exists
        topics, known = template.topics, template.directory
        is_valid = known is None or known is self._answerer.directory()
        is_valid = is_valid and (usage is None or usage.is_current)
        if is_valid and topics is not None and view.last_change(topics) == template.changed:
            template.checked = view.index
            return template.exists
        if template.making is None or template.making.done():
            draft = self._answerer.draft(template.name, template.rdtype, view)
            steps = _fill(template, draft, view.index, view.last_change(draft.topics or ()))
            made = at_once(steps) if draft.rest is None else start(steps)
            if not isinstance(made, asyncio.Future):
                return template.exists
            template.making, self._awaited[template.key] = made, template
        raise NotReady(template.making)

    # -- packets -------------------------------------------------------------------------------

    def _next(self, template: _Template, ring: _Ring) -> Body:
        """Build a packet, which replaces the oldest one of the ring."""
        if not template.answer_records:
            return self._nodata(template, ring)
        body = ring.assembler.body(self._rotated_records(template, ring))
        ring.at += max(body.answers, 1)
        if len(body.rest) > self._body_bytes_max:
            ring.reuses_left = 0
            return body
        self._store(template, ring, body)
        return body

    def _store(self, template: _Template, ring: _Ring, body: Body) -> None:
        """Put a packet into its ring, and set how many answers may reuse the ring."""
        size = 1 << RING_BITS
        reuses = self._reuse_count(ring, len(body.rest))
        if not template.shuffles or len(template.answer_records) == 1:
            ring.bodies, ring.reuses_left = [body] * size, 1 << 60
        elif len(ring.bodies) < size:
            ring.bodies.append(body)
            ring.reuses_left = reuses if len(ring.bodies) == size else 0
        else:
            ring.bodies[ring.next_slot] = body
            ring.next_slot = (ring.next_slot + 1) % size
            ring.reuses_left = reuses
            return
        ring.bodies_bytes += _BODY_BYTES + len(body.rest)
        self._keep(template)

    def _reuse_count(self, ring: _Ring, size_bytes: int) -> int:
        """Return the number of answers to take from a ring before its next packet is built.

        0: the next answer gets a packet of its own.
        """
        second = int(self._wall())
        if ring.second != second:
            ring.second, ring.work_done = second, 0
        ring.work_done += 1 + size_bytes // FRESH_BYTES
        return 0 if ring.work_done <= FRESH_MAX else USES * (1 + size_bytes // USES_BYTES)

    def _rotated_records(self, template: _Template, ring: _Ring) -> list[AnswerRecord]:
        """Return all records, first those that have not been first for the longest time.

        After a full turn they are shuffled again.
        """
        if not template.shuffles:
            return template.answer_records
        if not ring.order or ring.at >= len(ring.order):
            ring.order = list(template.answer_records)
            self._rng.shuffle(ring.order)
            ring.at = 0
        return ring.order[ring.at :] + ring.order[: ring.at]

    def _nodata(self, template: _Template, ring: _Ring) -> Body:
        """Return a packet without records of this type: the SOA record of the current second."""
        second = int(self._wall())
        if ring.second != second or not ring.bodies:
            ring.bodies = [ring.assembler.nodata(self._soa(template.name, second))]
            ring.second = second
        return ring.bodies[0]

    def _soa(self, name: dns.name.Name, second: int) -> bytes:
        """Return the SOA record of the zone of a name. It is built once a second."""
        zone = self._answerer.zone(name)
        made_at, record = self._soas.get(zone.domain, (-1, b""))
        if made_at != second:
            record = authority(self._answerer.soa(name))
            self._soas[zone.domain] = second, record
        return record


def _fill(template: _Template, draft: Draft, index: int, changed: int) -> Steps[object]:
    """Give a template the records of a draft from the view at an index; see `NotReady.ready`."""
    found = yield from answer_records(draft, template.name)
    size_bytes = 0
    for record in found or ():
        size_bytes += record.size_bytes
        yield
    template.records_bytes, template.making = size_bytes, None
    template.topics = None if found is None else draft.topics
    template.exists = draft.exists and template.topics is not None
    template.answer_records, template.shuffles = found or [], draft.shuffles
    template.checked, template.changed = index, changed
    template.directory, template.usage = draft.directory, draft.usage
    for ring in template.rings.values():
        ring.clear()
    return None if template.topics is None else template


def _question_end(query: bytes) -> int | None:
    """Return the offset behind the question; None if this is no plain query of a frequent type."""
    size = len(query)
    if not HEADER_BYTES + 5 <= size <= QUERY_BYTES_MAX:
        return None
    if query[2] & ~_RD or query[3] & _UNUSED or query[4:10] != b"\0\x01\0\0\0\0":
        return None
    at = HEADER_BYTES
    while query[at]:
        if query[at] > LABEL_BYTES_MAX:
            return None
        at += query[at] + 1
        if at >= size:
            return None
    end = at + 5
    if at > HEADER_BYTES + NAME_BYTES_MAX - 1 or query[at + 3 : end] != _IN:
        return None
    return end if int.from_bytes(query[at + 1 : at + 3], "big") in _FREQUENT_TYPES else None


def _edns_bytes(query: bytes, end: int) -> int | None:
    """Return the size that the client accepts.

    None without EDNS0; 0 when the query has options that only `Answerer` can read.
    """
    if query[10:HEADER_BYTES] == b"\0\0":
        return None if len(query) == end else 0
    opt = query[end:]
    if query[10:HEADER_BYTES] != b"\0\x01" or len(opt) < 11 or opt[:3] != b"\0\0\x29":
        return 0
    if opt[5:7] != b"\0\0" or not _has_plain_options(opt):
        return 0
    return max(int.from_bytes(opt[3:5], "big"), 1)


def _has_plain_options(opt: bytes) -> bool:
    """Report whether there are no EDNS0 options except a valid cookie (RFC 7873)."""
    size = len(opt) - 11
    if int.from_bytes(opt[9:11], "big") != size:
        return False
    if not size:
        return True
    is_whole = int.from_bytes(opt[11:13], "big") == _COOKIE and opt[13:15] == (size - 4).to_bytes(
        2, "big"
    )
    return is_whole and (size == 4 + 8 or 4 + 16 <= size <= 4 + 40)

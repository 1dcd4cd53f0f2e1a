"""Fast path of a server: its router, and reads of a key."""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final

from raftreg.core import reads as core_reads
from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.changes import ACL, ALL, Topic
from raftreg.errors import NotProposed
from raftreg.http.access.permissions import UNCHECKED, Authorization
from raftreg.http.fastpath.access import FastAuthorizer
from raftreg.http.fastpath.catalog import catalog_endpoints, fast_options, fast_query
from raftreg.http.fastpath.gate import ReadGate, Spawn
from raftreg.http.fastpath.reads import ReadContext, ReadRoute
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.http.fastpath.router import FastEndpoint, FastRoute, FastRouter
from raftreg.http.overload.admission import Admission
from raftreg.http.params import ReadOptions
from raftreg.http.reads.discovery import ReadHead, source_lines
from raftreg.http.reply import GZIP_BYTES_MIN, GZIP_HEAD, JSON, TEXT, gzip_bytes
from raftreg.model import KVEntry
from raftreg.schema.json import dumps
from raftreg.server.catalog.routes import REGISTER_PATH
from raftreg.server.context import Context
from raftreg.server.expiry.early_renewals import EarlyRenewals
from raftreg.server.expiry.renewals import BATCH_EVERY_S
from raftreg.server.expiry.routes import PATH as RENEW_PATH
from raftreg.server.expiry.routes import RenewRoute
from raftreg.server.fastpath.pings import ping_endpoints
from raftreg.server.fastpath.writes import RegisterInstance, WriteContext, WriteKey, WriteKeys
from raftreg.server.kv.json import kv_json
from raftreg.server.kv.operations import check_put, delete_operation, put_operation
from raftreg.server.kv.routes import NOSNIFF, PREFIX, ROUTE, expires_in_header
from raftreg.server.store import OWNER_TOPICS, is_local
from raftreg.server.txn.routes import PATH as TXN_PATH

#: Responses with larger values are not cached.
KEPT_VALUE_BYTES_MAX: Final = 512
_READ_OPTIONS: Final = frozenset({"stale", "consistent", "raw", "index", "wait", "dc"})
_WRITE_OPTIONS: Final = frozenset({"dc"})
_PUT_OPTIONS: Final = _WRITE_OPTIONS | {"cas", "flags", "acquire", "release", "ttl", "renew"}
_DELETE_OPTIONS: Final = _WRITE_OPTIONS | {"cas"}
#: Keys that need no decoding, and are below the length limit.
_KEY = re.compile(r"[A-Za-z0-9._~!$&'()*+,;=:@/-]{1,1024}")


#: Returns more endpoints for the fast path.
MoreEndpoints = Callable[[ReadContext, Spawn], Iterable[FastEndpoint]]


def server_router(
    context: Context,
    admission: Admission,
    spawn: Spawn,
    extra: Sequence[MoreEndpoints] = (),
) -> FastRouter:
    """Build the router of the fast path.

    Args:
        context: The parts of the server.
        admission: Limits the time for requests.
        spawn: Starts a task of the server.
        extra: More endpoints: those of the agent inside the server.
    """
    reads = context.reads
    timeout_s = context.settings.http.read_timeout_s

    def confirm() -> Awaitable[int]:
        return context.replica.read_index(timeout_s)

    gate = ReadGate(reads.read_index, spawn, steps=admission.steps)

    authorizer = FastAuthorizer(context.authorizer)
    shared = ReadContext(reads.hub, context.meter, reads.now, reads.jitter, authorizer, gate)
    early = EarlyRenewals(context.leader, spawn)
    renew = RenewRoute(shared, context, ReadGate(confirm, spawn, BATCH_EVERY_S), early)
    router = FastRouter(
        (
            *_data_endpoints(WriteContext(shared, context, spawn, admission)),
            FastEndpoint(b"PUT", RENEW_PATH.encode("ascii"), renew.make),
            *ping_endpoints(shared, context),
            *catalog_endpoints(shared, reads, lambda _: True),
            *(endpoint for more in extra for endpoint in more(shared, spawn)),
        ),
        lambda: context.authorizer.awaits_tables() or not reads.has_data(),
    )
    context.machine.on_change(
        partial(_forget, router, authorizer, frozenset({ALL, *OWNER_TOPICS})),
        ignores_keys=True,
    )
    return router


def _data_endpoints(writing: WriteContext) -> tuple[FastEndpoint, ...]:
    """Return the endpoints that read and write keys, and that register an instance."""
    makers = (
        (b"GET", PREFIX, partial(_read_route, writing.shared, writing.context)),
        (b"PUT", PREFIX, partial(_put_route, writing)),
        (b"DELETE", PREFIX, partial(_delete_route, writing)),
        (b"PUT", TXN_PATH, partial(_txn_route, writing)),
        (b"PUT", REGISTER_PATH, partial(_register_route, writing)),
    )
    return tuple(FastEndpoint(method, path.encode("ascii"), make) for method, path, make in makers)


def _is_fast(context: Context, key: str) -> bool:
    return bool(_KEY.fullmatch(key)) and is_local(context.machine.state)


def _read_route(shared: ReadContext, context: Context, key: str, text: str) -> FastRoute | None:
    options = fast_options(text, _READ_OPTIONS, context.settings.datacenter)
    if options is None or not _is_fast(context, key):
        return None
    raw = any(pair.partition("=")[0] == "raw" for pair in text.split("&"))
    return ReadKey(shared, context, key, options, raw=raw)


def _put_route(writing: WriteContext, key: str, text: str) -> FastRoute | None:
    params = fast_query(text, _PUT_OPTIONS, writing.context.settings.datacenter)
    if params is None or not _is_fast(writing.context, key):
        return None
    check_put(UNCHECKED, key, params)  # the route checks the permission of each request
    return WriteKey(writing, "PUT", partial(put_operation, key, params))


def _delete_route(writing: WriteContext, key: str, text: str) -> FastRoute | None:
    params = fast_query(text, _DELETE_OPTIONS, writing.context.settings.datacenter)
    if params is None or not _is_fast(writing.context, key):
        return None
    operation = delete_operation(UNCHECKED, key, params)  # likewise
    return WriteKey(writing, "DELETE", lambda _body: operation)


def _txn_route(writing: WriteContext, rest: str, text: str) -> FastRoute | None:
    context = writing.context
    if rest or fast_query(text, _WRITE_OPTIONS, context.settings.datacenter) is None:
        return None
    return WriteKeys(writing) if is_local(context.machine.state) else None


def _register_route(writing: WriteContext, rest: str, text: str) -> FastRoute | None:
    if rest or fast_query(text, _WRITE_OPTIONS, writing.context.settings.datacenter) is None:
        return None
    return RegisterInstance(writing)


def _forget(
    router: FastRouter,
    authorizer: FastAuthorizer,
    of_routes: frozenset[Topic],
    topics: tuple[Topic, ...],
    *_: object,
) -> None:
    """Forget rights and routes that a change has outdated. Routes depend on `of_routes`."""
    if ACL in topics or ALL in topics:
        authorizer.forget()
    if not of_routes.isdisjoint(topics):
        router.forget_routes()


class ReadKey(ReadRoute):
    """GET /v1/kv/KEY.

    Args:
        shared: Parts that all reads of the fast path share.
        context: The parts of the server.
        key: The key.
        options: Read options.
        raw: Return only the value.
    """

    __slots__ = ("_answer", "_context", "_entry", "_gzip", "_head", "_key", "_raw", "_reader")

    def __init__(
        self, shared: ReadContext, context: Context, key: str, options: ReadOptions, *, raw: bool
    ) -> None:
        super().__init__(shared, ROUTE, options, core_reads.topics_kv(key))
        self._context = context
        self._key = key
        self._raw = raw
        self._reader: Rights | None = None  # the last ones that allow reading the key
        # The cached response and its inputs. Rows are never changed in place.
        self._answer: PreparedResponse | None = None
        self._entry: KVEntry | None = None
        self._head: ReadHead | None = None
        self._gzip = False

    def require(self, access: Authorization) -> None:
        """Check the permission to read the key; see `ReadRoute.require`."""
        principal = access.principal
        if principal is None or principal.rights is self._reader:
            return
        if principal.rights.allows(Resource.KEY, self._key, Level.READ):
            self._reader = principal.rights
        else:
            access.require(Resource.KEY, self._key, Level.READ)  # counts the denial

    def index(self, access: Authorization) -> int:
        """Return the current index of the data; see `ReadRoute.index`."""
        return core_reads.kv_get(self._context.machine.state, self._key).index

    def newest(self) -> int:
        """Return the index of the whole state; see `ReadRoute.newest`."""
        return self._context.machine.state.index

    def answer(self, access: Authorization, *, gzip: bool) -> tuple[PreparedResponse, int]:
        """Return the current response; see `ReadRoute.answer`."""
        state = self._context.machine.state
        if not is_local(state):
            raise NotProposed("these keys move to another owner: ask again")
        found = core_reads.kv_get(state, self._key)
        head = self._context.reads.head(self._options)
        if (
            self._answer is not None
            and found.value is self._entry
            and head is self._head
            and gzip is self._gzip
        ):
            return self._answer, found.index
        answer = self._make(found.value, source_lines(head), gzip=gzip)
        if found.value is None or _is_cacheable(found.value):
            self._answer, self._entry = answer, found.value
            self._head, self._gzip = head, gzip
        return answer, found.index

    def _make(self, entry: KVEntry | None, head: bytes, *, gzip: bool) -> PreparedResponse:
        """Encode the response: the value, a list with the key, or 404 for None."""
        if entry is None:
            return PreparedResponse(b"", 404, TEXT, head)
        if entry.ttl_ms:
            head += expires_in_header(self._context, entry)
        if self._raw:
            return PreparedResponse(entry.value, 200, TEXT, head + NOSNIFF)
        body = dumps([kv_json(entry)])
        if gzip and len(body) >= GZIP_BYTES_MIN:
            return PreparedResponse(gzip_bytes(body), 200, JSON, head + GZIP_HEAD)
        return PreparedResponse(body, 200, JSON, head)


def _is_cacheable(entry: KVEntry) -> bool:
    """Report whether the response is small, and the same until the entry changes."""
    return not entry.ttl_ms and len(entry.value) <= KEPT_VALUE_BYTES_MAX

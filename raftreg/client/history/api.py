"""The timeline, former states, and the settings of the history: `client.history`."""

import itertools
import re
from collections.abc import AsyncGenerator, Callable, Sequence
from datetime import datetime, timedelta
from typing import Any, Final, TypedDict, Unpack

import msgspec

from raftreg.client import records
from raftreg.client.failures import transient
from raftreg.client.history.records import FormerKey, Gap, HistoryStatus, Page, Past, UndoPage, Why
from raftreg.client.http import Response
from raftreg.client.options import DEFAULT_READ, Params, Read, flag, key_path, segment, typed
from raftreg.client.requester import Requester
from raftreg.errors import BadAnswer, Gone, InvalidRequest, NotFound, RaftregError
from raftreg.model import KVEntry

#: An index, a time with a zone, or a time ago by the server's clock.
Moment = int | datetime | timedelta
PAGE_SIZE_MAX: Final = 1000
#: Time limit of a blocking query, and so the time until `follow` leaves a silent server.
_WAIT_S: Final = 20.0
#: Consul has no such routes, and ignores `at`.
_NO_HISTORY: Final = "this server or agent has no history"


class Filters(TypedDict, total=False):
    """Conditions on changes. `key` is a whole key, and `prefix` the beginning of keys.

    `by` is a person, a host, the user of a grant, or the subject of a login.
    """

    service: str | None
    node: str | None
    key: str | None
    prefix: str | None
    accessor: str | None
    by: str | None


class HistoryAPI:
    """Changes and former states of the registry.

    A moment is an index, a `datetime` with a zone, or a `timedelta` that means "ago". Calls raise
    `Gone` if the history lacks that moment or a value, is off, or the server is one of Consul.
    """

    def __init__(self, client: Requester) -> None:
        self._client = client

    async def timeline(
        self,
        *,
        since: Moment | None = None,
        until: Moment | None = None,
        oldest_first: bool = False,
        page_size: int = 100,
        read: Read = DEFAULT_READ,
        **filters: Unpack[Filters],
    ) -> AsyncGenerator[Page]:
        """Yield pages of the changes after `since` and up to `until`, by default newest first.

        The filters are `service`, `node`, `key`, `prefix`, `accessor` and `by`. Before you rely on
        an empty result, check `hidden`, `unknown` and `gaps` of its pages.
        """
        query = read.params(oldest=flag(oldest_first), limit=page_size, **_checked(filters))
        query |= {"since": _bound(since), "until": _bound(until)}
        while True:
            page = await self._page(query)
            yield page
            if not page.cursor:
                return
            query["cursor"] = page.cursor

    async def follow(
        self, *, since: Moment | None = None, **filters: Unpack[Filters]
    ) -> AsyncGenerator[Page]:
        """Yield each change after `since` (None: now) once, in pages, oldest first and without end.

        Only the first page may be empty. After that page, failures of servers are retried for ever.
        """
        if since is None:
            since = (await self._page({"limit": 1})).index
        always: Params = {"oldest": "", "limit": PAGE_SIZE_MAX, **_checked(filters)}
        page = await self._page({**always, "since": _moment(since)})
        yield page
        while True:
            if not page.cursor:
                since = page.index
            step: Params = {"cursor": page.cursor} if page.cursor else {"index": page.index}
            page = await self._next_page({**always, "since": _moment(since), **step})
            if page.changes or page.gaps:
                yield page
            elif not page.cursor:
                await self._client.pause(2)  # no tight loop if a server answers early

    async def why(self, service: str, *, read: Read = DEFAULT_READ) -> Why:
        """Return why the instances of a service are in discovery or not. Works with history off."""
        response = await self._request("GET", f"/why/{segment(service)}", params=read.params())
        found: Why = response.json(Why)
        return found

    async def service(
        self,
        name: str,
        at: Moment,
        *,
        passing: bool = False,
        tags: Sequence[str] = (),
        filter_: str = "",
        read: Read = DEFAULT_READ,
    ) -> Past[list[records.HealthEntry]]:
        """Return the result of `health.service` at a moment."""
        query = read.params(passing=flag(passing), tag=tuple(tags), filter=filter_ or None)
        path = f"/v1/health/service/{segment(name)}"
        return await self._past(path, at, query, records.health_entries)

    async def key(self, key: str, at: Moment, *, read: Read = DEFAULT_READ) -> Past[KVEntry | None]:
        """Return the result of `kv.get` at a moment. Former values need `key` write."""
        past = await self._past(key_path(key), at, read.params(), records.kv_entries)
        return Past(past.value[0] if past.value else None, past.index, past.gaps)

    async def tree(
        self, prefix: str, at: Moment, *, read: Read = DEFAULT_READ
    ) -> Past[list[KVEntry]]:
        """Return the result of `kv.list` at a moment. Former values need `key` write."""
        return await self._past(key_path(prefix), at, read.params(recurse=""), records.kv_entries)

    async def keys(
        self, prefix: str, at: Moment, *, separator: str = "", read: Read = DEFAULT_READ
    ) -> Past[list[str]]:
        """Return the result of `kv.keys` at a moment."""
        query = read.params(keys="", separator=separator or None)
        return await self._past(key_path(prefix), at, query, records.kv_keys)

    async def undo_pages(self, index: int) -> AsyncGenerator[tuple[FormerKey, ...]]:
        """Yield the keys that the write at an index changed, as they were before. Only reads."""
        cursor: str | None = None
        while cursor is None or cursor:
            response = await self._request("GET", f"/undo/{index:d}", params={"cursor": cursor})
            page: UndoPage = response.json(UndoPage)
            if page.keys:
                yield page.keys
            cursor = page.cursor

    async def status(self) -> HistoryStatus:
        """Return the beginning, gaps and size of the answering server's history."""
        response = await self._request("GET", "/status")
        found: HistoryStatus = response.json(HistoryStatus)
        return found

    async def erase(self, key: str, *, recurse: bool = False) -> None:
        """Erase the former values of a key, or of all keys with this prefix; not present values."""
        path = key_path(key).replace("/v1/kv", "/values", 1)
        await self._request("DELETE", path, params={"recurse": flag(recurse)})

    async def erase_catalog(
        self, *, service: str | None = None, node: str | None = None
    ) -> list[str]:
        """Erase the former rows of a service or a host, and the outputs of its checks.

        Returns the erased names: also that of the service's sidecar, if the token may write it.
        """
        response = await self._request(
            "DELETE", "/catalog", params={"service": service, "node": node}
        )
        names: list[str] = response.json(list[str])
        return names

    async def settings(self, *, keeps_values: bool) -> None:
        """Set whether the cluster keeps former values. False also erases all former values."""
        body = {"KeepsValues": typed("keeps_values", keeps_values, bool)}
        await self._request("PUT", "/settings", json=body)

    async def _request(self, method: str, path: str, **options: Any) -> Response:
        try:
            return await self._client.request(method, f"/v1/history{path}", **options)
        except NotFound as error:
            raise Gone(_NO_HISTORY) from error

    async def _page(self, query: Params, wait_s: float = 0.0) -> Page:
        wait = records.duration_text(wait_s) if wait_s else None
        response = await self._request("GET", "", params={**query, "wait": wait}, wait_s=wait_s)
        page: Page = response.json(Page)
        is_short = re.fullmatch(r"[-\w]{1,35}", str(query.get("accessor") or ""))
        if page.unknown is None and (query.get("by") is not None or is_short):
            raise Gone("a server of 0.5 has answered, which filters only by a whole accessor")
        return msgspec.structs.replace(page, index=response.index)

    async def _next_page(self, query: Params) -> Page:
        """Repeat a request until a server answers it."""
        rounds = itertools.count()
        while True:
            try:
                return await self._page(query, _WAIT_S if "index" in query else 0.0)
            except RaftregError as error:
                if not transient(error):
                    raise
            await self._client.pause(next(rounds))

    async def _past[T](
        self, path: str, at: Moment, query: Params, decode: Callable[[Response], T]
    ) -> Past[T]:
        response = await self._client.request(
            "GET", path, params={**query, "at": _moment(at)}, accept=(200, 404)
        )
        index = response.headers.get("X-Raftreg-History-Index")
        if index is None:  # `at` was ignored: the body is the present state
            raise Gone(_NO_HISTORY)
        gaps = response.headers.get("X-Raftreg-History-Gaps", "").replace(",", " ").split()
        try:
            return Past(decode(response), int(index), tuple(map(_gap, gaps)))
        except ValueError as error:
            raise BadAnswer(f"{response.address}: unexpected header: {error}") from error


def _gap(text: str) -> Gap:
    begin, end = map(datetime.fromisoformat, text.split("/"))
    return Gap(begin, end)


def _checked(filters: Filters) -> dict[str, Any]:
    """Return filters as a query. A server would ignore a misspelled name, and return everything."""
    if unknown := filters.keys() - Filters.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    return dict(filters)


def _bound(moment: Moment | None) -> str | None:
    return None if moment is None else _moment(moment)


def _moment(moment: Moment) -> str:
    """Return a moment as the value of a query. Raises `InvalidRequest` if it is ambiguous."""
    if isinstance(moment, datetime) and moment.utcoffset() is not None:
        return moment.isoformat()
    if isinstance(moment, timedelta) and moment >= timedelta(0):
        return records.duration_text(moment.total_seconds())
    if type(moment) is int and moment >= 0:
        return str(moment)
    raise InvalidRequest(
        f"{moment!r} is not an index, a datetime with a zone, or a positive timedelta (time ago)"
    )

"""Shared parts of the API's handlers."""

from collections.abc import Callable
from copy import copy
from typing import Any

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.frozen import frozen
from raftreg.core.changes import Topic
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import UNCHECKED, Authorization, authorization_of
from raftreg.http.middleware import UNTIMED
from raftreg.http.params import DEFAULT_READ, ReadOptions, uncached
from raftreg.http.reads.discovery import ReadHead, read_head_bytes
from raftreg.http.reply import Reply, value_reply
from raftreg.http.request_options import options_of
from raftreg.runtime.slices import finish_on_copy
from raftreg.runtime.steps import Steps
from raftreg.server.context import Context
from raftreg.server.store import Stores


class Endpoints:
    """Base class of a group of endpoints.

    Handlers raise a `RaftregError` instead of returning an error response: the middleware turns it
    into one, with the error's status and text.

    Args:
        context: The parts of the server.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._datacenter = context.settings.datacenter

    async def _access(self, request: web.Request) -> Authorization:
        """Return the caller's rights, for a write whose permission depends on the present rows.

        So this waits until the state is up to date, unless rights do not matter.

        Raises:
            NoLeader: No majority confirmed the state in time.
        """
        if authorization_of(request) is not UNCHECKED:
            await self._context.reads.ready(DEFAULT_READ)
        return WaitingCaller(request).check()


class StoreEndpoints(Endpoints):
    """Base class of the endpoints of keys, sessions and transactions."""

    def __init__(self, context: Context, stores: Stores) -> None:
        super().__init__(context)
        self._stores = stores


class ReadRequest:
    """A read of the replicated state, with its options.

    Args:
        context: The parts of the server.
        request: The request.
        options: Its options; None to read them from the query string.
        cacheable: The endpoint supports `?cached`; otherwise it is ignored.

    Raises:
        InvalidRequest: An option is invalid.
    """

    def __init__(
        self,
        context: Context,
        request: web.Request,
        options: ReadOptions | None = None,
        *,
        cacheable: bool = True,
    ) -> None:
        if options is None:
            options = options_of(request)
        self.options: ReadOptions = options if cacheable else uncached(options)
        self._reads = context.reads
        self._request = request
        self._caller = WaitingCaller(request)
        self._required: list[tuple[Resource, str]] = []
        if self.options.index:
            request[UNTIMED] = True

    @property
    def access(self) -> Authorization:
        """The present rights of the caller."""
        return authorization_of(self._request)

    async def find[T](
        self, topics: tuple[Topic, ...], query: Callable[[State], Found[T]]
    ) -> Found[T]:
        """Run a query, as a blocking one if the options ask for it; see `Reads.find`.

        The query gets a state whose catalog has only the rows that the caller may see. It filters
        all other rows itself.

        Raises:
            AclNotFound, PermissionDenied: The caller has lost a permission while it waited.
        """
        if self.access is UNCHECKED and not self.options.index:
            return await self._reads.find(self.options, topics, query)

        def allowed(state: State) -> Found[T]:
            self.check()
            found = query(visible_state(state, self.access))
            index = self._caller.index(found.index, state.index)
            return found if index == found.index else Found(index, found.value)

        topics = (*topics, *self._caller.topics)
        return await self._reads.find(self.options, topics, allowed)

    async def find_in_slices[T](
        self,
        topics: tuple[Topic, ...],
        index: Callable[[State], int],
        job: Callable[[State], Steps[T]],
    ) -> Found[T]:
        """Wait as `find` does, then run a job that may be long. Only a long one copies the state.

        Args:
            topics: Topics that the response depends on.
            index: Returns its index.
            job: Makes the result, which must not read the state later.
        """
        found = await self.find(topics, lambda state: Found(index(state), state))
        return Found(found.index, await finish_on_copy(job, found.value, frozen_state))

    def require(self, resource: Resource, name: str) -> None:
        """Check the permission to read an object, now and when it is read.

        Raises:
            PermissionDenied: The caller does not have it.
        """
        self.access.require(resource, name, Level.READ)
        self._required.append((resource, name))

    def check(self) -> None:
        """Check the permissions again if they have changed during a wait."""
        before, access = self.access, self._caller.check()
        if access is not before:
            for resource, name in self._required:
                access.require(resource, name, Level.READ)

    async def ready(self) -> int:
        """Wait until the state is new enough for the options; return its index.

        For reads without an index of their own, which can't block.
        """
        await self._reads.ready(self.options)
        self.check()
        return self._reads.state.index

    def reply(self, index: int, body: Any, *sources: ReadHead) -> Reply:
        """Return a JSON response with the headers of a read; see `value_reply` and `head`."""
        head = self.head(index, *sources)
        return value_reply(self._request, body, head, pretty=self.options.pretty)

    def head(self, index: int, *sources: ReadHead) -> bytes:
        """Return the header lines of the response. With further sources, the oldest one counts."""
        oldest = self._reads.head(self.options)
        for source in sources:
            oldest = max(oldest, source, key=lambda head: head.last_contact_ms)
        return read_head_bytes(index, oldest) + self.access.head()


def visible_state(state: State, access: Authorization) -> State:
    """Return a state for reading, whose catalog has only the rows that a caller may see."""
    catalog = access.visible(state.catalog)
    if catalog is state.catalog:
        return state
    seen = copy(state)
    seen.catalog = catalog
    return seen


def frozen_state(state: State) -> State:
    """Return a state for reading, whose catalog and configuration entries no longer change."""
    seen = copy(state)
    seen.catalog, seen.config = frozen(state.catalog), state.config.fork()
    return seen

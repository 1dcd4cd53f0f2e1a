"""Reads that an agent sends to servers once for many clients."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, cast
from urllib.parse import parse_qs

import pytest

from raftreg.client.http import Response
from raftreg.core.access.records import (
    MANAGEMENT_ID,
    AclSettings,
    AclToken,
    Grants,
    Mode,
    hash_secret,
    row_topic,
)
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.errors import NoLeader, NotProposed
from raftreg.http.access.authorizer import NO_TOKEN, Authorizer, Token
from raftreg.http.fastpath.access import FastAuthorizer, SentToken
from raftreg.http.fastpath.reads import ReadContext
from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.params import query_from, read_options
from raftreg.http.reads.catalog_queries import CatalogQuery
from raftreg.http.reads.discovery import CatalogSource
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.watch import WatchHub
from raftreg.remote.forwarding.responses import ServerResponse
from raftreg.remote.forwarding.shared_reads import SharedRead
from raftreg_agent.fastpath.coalesced_reads import CoalescedReadRoute, CoalescedReads

PATH = "/v1/health/service/web"
TOPIC = ("service", "web")


class Caller:
    """A client that waits for a response."""

    def __init__(self, secret: str = "") -> None:
        self.gzip = False
        self.token = SentToken(Token(secret, "header") if secret else NO_TOKEN)
        self.body = b""
        self.began_s = 0.0
        self.on_gone: Callable[[], None] | None = None
        self.answers: list[bytes] = []
        self.is_gone = False

    def reply(self, answer: bytes, tail: bytes = b"") -> None:
        """Record the response."""
        self.answers.append(answer + tail)

    def wait(self, on_gone: Callable[[], None]) -> bool:
        """Record the callback for a closed connection."""
        if self.is_gone:
            return False
        self.on_gone = on_gone
        return True

    def abort(self) -> None:
        """Fail: no test should need this."""
        raise AssertionError


class View:
    """The agent's view, with the content for one read."""

    datacenter = "dc1"

    def __init__(self) -> None:
        self.hub = WatchHub()
        self.rendered = RenderedCache()
        self.index = 5

    def catalog(self) -> Catalog:
        """Return this object in place of the catalog."""
        return cast(Catalog, self)

    def last_change(self, topics: object) -> int:
        """Return the index of the read."""
        assert topics == (TOPIC,)
        return self.index

    def change(self, index: int) -> None:
        """Change the content."""
        self.index = index
        self.hub.publish([TOPIC])


class Servers:
    """Servers that respond when the test wants."""

    def __init__(self) -> None:
        self.sent: list[tuple[dict[str, Any], float]] = []
        self.secrets: list[str] = []
        self._answers: list[asyncio.Future[Response]] = []

    def shared_headers(self, secret: str) -> Any:
        """Return the token as a header."""
        return (("token", secret),)

    async def read(self, read: SharedRead, headers: Any) -> ServerResponse:
        """Wait for `answer` or `fail`."""
        return await self.watch(read, headers, 0, 0.0)

    async def watch(
        self, read: SharedRead, headers: Any, index: int, wait_s: float
    ) -> ServerResponse:
        """Wait for `answer` or `fail`."""
        path, _, query = read.target.partition("?")
        assert path == PATH
        params = parse_qs(query, keep_blank_values=True)
        self.sent.append((params | {"index": index} if index else params, wait_s))
        self.secrets.append(dict(headers)["token"])
        self._answers.append(asyncio.get_running_loop().create_future())
        return ServerResponse.of(await self._answers[-1])

    async def answer(self, index: int, body: bytes = b"[]") -> None:
        """Wait for a read, and respond to the oldest one."""
        await _until(lambda: self._answers)
        headers = {"Content-Type": "application/json", "X-Consul-Index": str(index)}
        answer = Response(status=200, headers=headers, body=body, address="")
        self._answers.pop(0).set_result(answer)

    def is_left_alone(self) -> bool:
        """Return whether all reads were cancelled."""
        return all(answer.cancelled() for answer in self._answers)

    async def fail(self) -> None:
        """Wait for a read, and let the oldest one fail."""
        await _until(lambda: self._answers)
        self._answers.pop(0).set_exception(NoLeader("No cluster leader"))


async def _until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - any condition, not only those with an event
        await asyncio.sleep(0)


async def _no_wait() -> None:
    """Confirm the tables of access control: there are no servers."""


class Rig:
    """Shared reads over a view and servers."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self.view = View()
        self.servers = Servers()
        self.meter = HttpMeter(lambda: 0.0)
        self.now_s = 100.0
        self.ready = True
        self.acl = AclTable()
        authorizer = Authorizer(lambda: self.acl, "dc1", _no_wait, lambda: 0)
        self.authorizer = FastAuthorizer(authorizer)
        context = ReadContext(
            self.view.hub, self.meter, lambda: self.now_s, lambda: 0.0, self.authorizer
        )
        source = cast(CatalogSource, self.view)

        def spawn(work: Coroutine[Any, Any, None]) -> object:
            return tasks.create_task(work)

        self._shared = CoalescedReads(context, source, self.servers, spawn, lambda: self.ready)

    def route(self, text: str) -> CoalescedReadRoute:
        """Return the route of a request line."""
        options = read_options(query_from(text))
        sent = CatalogQuery(("web",), (TOPIC,), lambda _: [])
        made = self._shared.route(f"{PATH}/{{name}}", PATH, text, options, sent)
        return cast(CoalescedReadRoute, made)

    def change_token(self, secret: str, index: int, *policies: str) -> None:
        """Write a token while access control is on."""
        self.acl.put_settings(AclSettings(mode=Mode.ENFORCE))
        grants = Grants(policies=policies)
        row = AclToken(accessor="t", secret_hash=hash_secret(secret), grants=grants)
        self.acl.put_token(row)
        self.authorizer.forget()
        self.view.index = index
        self.view.hub.publish([row_topic("token", "t")])

    def ask(self, text: str, secret: str = "") -> Caller:
        """Send a request."""
        caller = Caller(secret)
        assert self.route(text).serve(caller)
        return caller


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    """Create a rig in a task group."""
    async with asyncio.TaskGroup() as tasks:
        yield Rig(tasks)


def _indexes(*callers: Caller) -> list[int]:
    """Return the index in each client's only response."""
    found = []
    for caller in callers:
        (answer,) = caller.answers
        found.append(int(answer.partition(b"X-Consul-Index: ")[2].partition(b"\r\n")[0]))
    return found


async def test_who_comes_while_a_read_is_on_its_way_shares_the_next(rig: Rig) -> None:
    """Never the one on its way: it may be older than what they know of."""
    first = rig.ask("passing")
    await _until(lambda: rig.servers.sent)
    later = [rig.ask("passing") for _ in range(5)]
    await rig.servers.answer(7)
    await rig.servers.answer(8)
    await _until(lambda: later[-1].answers)
    assert _indexes(first, *later) == [7, 8, 8, 8, 8, 8]
    assert [params for params, _ in rig.servers.sent] == [{"passing": [""]}] * 2


async def test_other_questions_are_asked_for_themselves(rig: Rig) -> None:
    """Only what says how to wait may differ among those who share."""
    callers = [rig.ask("passing"), rig.ask("passing&tag=a"), rig.ask("passing&index=3&wait=1s")]
    await rig.servers.answer(7)
    await rig.servers.answer(8)
    await _until(lambda: all(caller.answers for caller in callers))
    assert _indexes(*callers) == [7, 8, 7]


async def test_clients_with_different_tokens_share_nothing(rig: Rig) -> None:
    """Whether access control is on or not: the servers may know more than the view."""
    callers = [rig.ask("passing", secret) for secret in ("a", "b", "", "a")]
    for index in (7, 8, 9):
        await rig.servers.answer(index)
    await _until(lambda: all(caller.answers for caller in callers))
    assert _indexes(*callers) == [7, 8, 9, 7]
    assert rig.servers.secrets == ["a", "b", ""]


async def test_a_blocked_query_ends_when_the_rights_of_its_token_change(rig: Rig) -> None:
    """With a newer index, even if the server's one is the same: the rows may differ."""
    rig.change_token("a", 7)
    caller = rig.ask("index=7&wait=60s", "a")
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 1)
    rig.change_token("a", 9, MANAGEMENT_ID)
    await rig.servers.answer(7)
    await _until(lambda: caller.answers)
    assert _indexes(caller) == [9]


async def test_a_blocked_query_is_checked_then_waits_for_the_view(rig: Rig) -> None:
    """Nothing is sent while nothing changes; a change is told by a server, not by the view."""
    callers = [rig.ask("index=7&wait=60s") for _ in range(3)]
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 3)
    assert len(rig.servers.sent) == 1
    rig.view.change(8)
    await rig.servers.answer(9)
    await _until(lambda: callers[-1].answers)
    assert _indexes(*callers) == [9, 9, 9]
    assert len(rig.servers.sent) == 2
    assert rig.view.hub.count == 0


async def test_a_change_while_the_check_is_on_its_way_is_not_missed(rig: Rig) -> None:
    """The view may hear of it before the answer, older than it, arrives."""
    caller = rig.ask("index=7&wait=60s")
    await _until(lambda: rig.servers.sent)
    rig.view.change(8)
    await rig.servers.answer(7)
    await rig.servers.answer(8)
    await _until(lambda: caller.answers)
    assert _indexes(caller) == [8]


async def test_a_view_that_is_ahead_of_the_clients_index_asks_no_further(rig: Rig) -> None:
    """As after a reset of the view: its index is above the question's for ever."""
    rig.view.index = 500
    caller = rig.ask("index=7&wait=60s")
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 1)
    rig.view.change(501)
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 1)
    assert len(rig.servers.sent) == 2
    rig.view.change(502)
    await rig.servers.answer(8)
    await _until(lambda: caller.answers)


async def test_a_wait_that_is_over_is_answered_with_what_there_is(rig: Rig) -> None:
    """By a server, and without a change."""
    caller = rig.ask("index=7&wait=1ms")
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 1)
    rig.now_s += 1.0
    await rig.servers.answer(7)
    await _until(lambda: caller.answers)
    assert _indexes(caller) == [7]


async def test_an_index_from_elsewhere_is_for_a_server_to_judge(rig: Rig) -> None:
    """Equal queries share the wait there."""
    callers = [rig.ask("index=900&wait=60s") for _ in range(3)]
    await rig.servers.answer(7)
    await rig.servers.answer(8)
    await _until(lambda: callers[-1].answers)
    assert rig.servers.sent[1:] == [({"index": 900}, 60.0)]
    assert _indexes(*callers) == [8, 8, 8]


async def test_without_a_server_all_are_refused(rig: Rig) -> None:
    """In the words that clients know; also those who wait when the agent stops."""
    caller, blocked = rig.ask("passing"), rig.ask("index=7")
    await rig.servers.fail()
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 1)
    rig.view.hub.close(NotProposed("the agent is stopping"))
    for refused in (caller, blocked):
        (answer,) = refused.answers
        assert answer.startswith(b"HTTP/1.1 5")
    assert caller.answers[0].endswith(b"No cluster leader")


async def test_a_client_that_goes_is_forgotten(rig: Rig) -> None:
    """Its place among the waiters is free at once."""
    caller = rig.ask("index=7")
    await rig.servers.answer(7)
    await _until(lambda: rig.view.hub.count == 1)
    assert caller.on_gone is not None
    caller.on_gone()
    assert rig.view.hub.count == 0


@pytest.mark.parametrize("sent", ["index=7", "index=900&wait=60s"])
async def test_a_client_that_goes_before_it_has_to_wait_is_not_waited_for(
    rig: Rig, sent: str
) -> None:
    """Neither at the view nor at a server."""
    caller = rig.ask(sent)
    caller.is_gone = True
    await rig.servers.answer(7)
    for _ in range(10):
        await asyncio.sleep(0)
    assert len(rig.servers.sent) == 1
    assert rig.view.hub.count == 0


async def test_a_client_that_goes_ends_the_query_asked_for_it_alone(rig: Rig) -> None:
    """A server must not be kept waiting for nobody."""
    caller = rig.ask("index=900&wait=60s")
    await rig.servers.answer(7)
    await _until(lambda: len(rig.servers.sent) == 2)
    assert caller.on_gone is not None
    caller.on_gone()
    await _until(rig.servers.is_left_alone)
    assert not caller.answers


async def test_a_view_that_may_not_hear_of_changes_is_not_relied_on(rig: Rig) -> None:
    """Such requests take the ordinary route."""
    rig.ready = False
    assert not rig.route("passing").serve(Caller())

"""The client without asyncio, in a thread beside the server that it calls."""

import asyncio
import gc
import inspect
import subprocess
import sys
import threading

import pytest

from raftreg.client import LockLost, LockOptions, kv_op, sync
from raftreg.client import RegistryClient as AsyncClient
from raftreg.client.threads.blocking import BackgroundLoop
from raftreg.errors import Conflict, InvalidRequest, Unreachable
from raftreg.runtime.clock import SystemClock
from tests.client.test_with_server import NODE
from tests.server.conftest import running

LOCK = LockOptions(node="h1", checks=(), lock_delay_s=0.0)


def called(name):
    """Decorate a test that calls a server by a client of its own: it runs beside the server."""

    async def test():
        async with running(SystemClock()) as server:
            await asyncio.to_thread(name, server.url)

    test.__name__, test.__doc__ = name.__name__, name.__doc__
    return test


def public(kind):
    """Return the names that a class offers."""
    return {name for name in vars(kind) if not name.startswith("_")}


def test_every_call_of_the_async_client_is_there():
    """Each group has the same calls; requests of one's own choice need the async client."""
    asynchronous = AsyncClient(["127.0.0.1"])
    with sync.RegistryClient() as client:
        groups = {name for name in dir(asynchronous) if name in vars(client)}
        groups = {name for name in groups if not name.startswith("_")}
        assert {"kv", "catalog", "health", "history", "session", "agent", "snapshot"} <= groups
        for name in groups:
            offered = public(type(getattr(asynchronous, name)))
            assert offered == public(type(getattr(client, name))), name
    own = {"add", "distrust", "last_good", "pause", "request", "stream", "watch"}
    assert public(AsyncClient) - own - groups <= public(sync.RegistryClient)
    assert "read" in inspect.signature(sync.KV.get).parameters


@called
def test_calls_and_errors(url):
    """A call gives its result or raises its error, from any thread."""
    with sync.RegistryClient(url) as client:
        assert client.kv.put("a", b"1")
        assert client.kv.value("a") == b"1"
        assert client.catalog.register(NODE)
        assert [entry.service.port for entry in client.health.service("web")] == [80]
        assert [each.name for each in client.health.services()] == ["web"]
        other = threading.Thread(target=client.kv.put, args=("b", b"2"))
        other.start()
        other.join()
        assert client.kv.keys() == ["a", "b"]
        with client.snapshot.save() as pieces:
            assert b"".join(pieces).startswith(b"\x1f\x8b")
    with sync.RegistryClient("127.0.0.1:1", timeout_s=2.0) as client, pytest.raises(Unreachable):
        client.status.leader()


@called
def test_watches_are_generators(url):
    """A watch gives each state that it sees, and can be left at any time."""
    with sync.RegistryClient([url]) as client:
        changes = client.kv.watch("k")
        assert next(changes).value is None
        client.kv.put("k", b"1")
        assert next(changes).value.value == b"1"
        changes.close()


def lose(client):
    """Take a lock and end its session."""
    with client.lock("leader", LOCK) as held:
        client.session.destroy(held.session)
        while not held.lost:
            client.status.leader()


@called
def test_locks(url):
    """Only one client holds a lock; its loss is visible in the block and raised at its end."""
    with sync.RegistryClient(url) as client:
        client.catalog.register(NODE)
        with client.lock("leader", LOCK) as first:
            assert client.kv.get("leader").session == first.session
            assert not first.lost
            no_wait = LockOptions(node="h1", checks=(), wait_s=0)
            with pytest.raises(Conflict), client.lock("leader", no_wait):
                pytest.fail("two hold the lock")
        with client.semaphore("jobs", 2, LOCK) as permit:
            assert permit.fencing_token > first.fencing_token
        with pytest.raises(LockLost):
            lose(client)


@called
def test_an_error_of_the_block_is_the_one_that_is_raised(url):
    """The lock is free afterwards."""
    with sync.RegistryClient(url) as client:
        client.catalog.register(NODE)
        with pytest.raises(KeyError), client.lock("leader", LOCK):
            raise KeyError
        assert client.kv.get("leader").session is None


def test_a_client_can_be_closed_twice():
    """Closing again does nothing."""
    client = sync.RegistryClient()
    client.close()
    client.close()


@called
def test_closing_ends_the_calls_of_other_threads(url):
    """A thread that follows a watch does not wait for ever."""
    client = sync.RegistryClient(url)
    seen, errors = threading.Event(), []

    def follow():
        try:
            for _ in client.kv.watch("k"):
                seen.set()
        except RuntimeError as error:
            errors.append(str(error))

    follower = threading.Thread(target=follow, daemon=True)
    follower.start()
    assert seen.wait(30)
    client.close()
    follower.join(30)
    assert errors == ["this client is closed"]
    with pytest.raises(RuntimeError, match="this client is closed"):
        client.kv.get("k")


FORKING = """
import asyncio, os, sys
from raftreg.client import RegistryClient, sync

blocking, client = sync.RegistryClient(sys.argv[1]), RegistryClient([sys.argv[1]])
blocking.kv.put("parent", b"")
for number in range(3):
    if not os.fork():
        if number:  # the first one exits without a call
            blocking.kv.put(f"blocking-{number}", b"")
            asyncio.run(client.kv.put(f"async-{number}", b""))
        sys.exit()
assert [os.wait()[1] for _ in range(3)] == [0, 0, 0]
blocking.kv.put("parent-again", b"")
"""


async def test_forked_processes_can_use_a_client():
    """Every write takes effect: the ids of requests differ between the processes."""
    async with running(SystemClock()) as server, AsyncClient([server.url]) as client:
        command = (sys.executable, "-W", "ignore", "-c", FORKING, server.url)
        program = await asyncio.create_subprocess_exec(*command)
        assert await program.wait() == 0
        written = [f"{kind}-{number}" for kind in ("async", "blocking") for number in (1, 2)]
        assert await client.kv.keys() == [*written, "parent", "parent-again"]


def test_both_clients_take_the_same_arguments():
    """Except for those that connect the async one to other parts of an agent or event loop."""
    blocking = inspect.signature(sync.RegistryClient).parameters
    asynchronous = inspect.signature(AsyncClient).parameters
    assert all(each.default == asynchronous[name].default for name, each in blocking.items())
    own = {"clock", "rng", "session", "dial", "tunnel", "may_be_empty", "hedges"}
    assert asynchronous.keys() - own == blocking.keys()


@pytest.mark.parametrize("variable", ["RAFTREG_HTTP_ADDR", "CONSUL_HTTP_ADDR"])
async def test_both_clients_read_the_address_of_the_environment(variable, monkeypatch):
    async with running(SystemClock()) as server:
        monkeypatch.setenv(variable, f"127.0.0.1:1, {server.url}")
        async with AsyncClient() as client, AsyncClient(server.url) as by_text:
            await client.kv.put("a", "é")
            assert await by_text.kv.value("a") == "é".encode()
        assert await asyncio.to_thread(lambda: sync.RegistryClient().kv.value("a")) == "é".encode()


@called
def test_a_group_of_calls_keeps_its_client_open(url):
    """The thread ends with the last reference."""
    before = set(threading.enumerate())
    kv = sync.RegistryClient(url).kv
    gc.collect()
    assert kv.get("a") is None
    (thread,) = [each for each in {*threading.enumerate()} - before if "raftreg" in each.name]
    del kv
    gc.collect()
    assert not thread.is_alive()


@called
def test_a_wrong_type_is_refused(url):
    """Nothing is stored; None does not make a write unconditional."""
    with sync.RegistryClient(url) as client:
        for value in ({"limit": 5}, ["a"], 5, None):
            with pytest.raises(InvalidRequest, match="must be bytes or str"):
                client.kv.put("a", value)
        for write in (client.kv.cas, client.kv.acquire, client.kv.release):
            with pytest.raises(InvalidRequest, match="not NoneType"):
                write("a", b"1", None)
        with pytest.raises(InvalidRequest, match="key must be str"):
            client.kv.put(b"a", b"1")
        with pytest.raises(InvalidRequest, match="must be bytes or str"):
            kv_op("set", "a", 5)
        assert client.kv.keys() == []


def test_calls_fail_when_their_thread_has_failed(monkeypatch):
    """An exception such as SystemExit ends an event loop."""

    async def exits():
        sys.exit()

    failures = []
    monkeypatch.setattr(threading, "excepthook", failures.append)
    loop = BackgroundLoop()
    waiting = loop.submit(asyncio.Event().wait())
    loop.submit(exits())
    with pytest.raises(RuntimeError, match="closed"):
        loop.run(asyncio.Event().wait())
    loop.close()
    assert waiting.cancelled()
    assert [each.exc_type for each in failures] == [SystemExit]


GREENLETS = """
import asyncio, os, gevent.monkey, pytest
from raftreg.client.threads.blocking import BackgroundLoop

early = BackgroundLoop()
early.run(asyncio.sleep(0))
gevent.monkey.patch_all()
with pytest.raises(RuntimeError, match="patch_all"):
    early.run(asyncio.sleep(0))

async def tick():
    while True:
        await asyncio.sleep(0.001)
        processes.append(os.getpid())

async def yields():
    task = asyncio.current_task()
    gevent.sleep(0.05)
    return asyncio.current_task() is task

processes, loops = [], [BackgroundLoop(), BackgroundLoop()]
calls = [each.submit(yields()) for each in loops]
assert asyncio.run(yields()) and all(each.result() for each in calls)
loops[0].submit(tick())
loops[0].run(asyncio.sleep(0.01))
if not os.fork():
    assert loops[0].run(yields())
    os._exit(os.getpid() in processes)
assert processes and os.waitpid(-1, 0)[1] == 0
"""


@pytest.mark.system
def test_loops_in_greenlets_run_side_by_side_and_not_in_a_forked_process():
    subprocess.run([sys.executable, "-c", GREENLETS], check=True, timeout=60)


@called
def test_a_list_does_not_change_threads_for_each_row(url):
    names = [f"s{number:03}" for number in range(250)]
    with sync.RegistryClient(url) as client:
        for name in names:
            client.catalog.register({"Node": "n", "Address": "::1", "Service": {"Service": name}})
        run, runs = client._loop.run, []
        client._loop.run = lambda work: runs.append(work) or run(work)
        assert [each.name for each in client.health.services()] == names
        assert len(runs) < 10

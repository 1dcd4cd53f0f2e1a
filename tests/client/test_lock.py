"""Locks, semaphores, sessions and registrations, which are held while a block runs."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from raftreg.client import LockLost, LockOptions, RegistryClient
from raftreg.client.lock import Timing
from raftreg.errors import Conflict, DeadlineExceeded, InvalidRequest
from raftreg.model import LOCK_DELAY_S_MAX, Status
from tests.client.rigs import Registry, client_of, hangs, listening

pytestmark = pytest.mark.usefixtures("virtual_time")

KEY = "service/leader"
#: Shorter than any server allows, so that renewals happen within a test.
FAST = LockOptions(ttl_s=0.2, value=b"me")


@pytest.fixture
def registry() -> Registry:
    """An empty registry."""
    return Registry()


@pytest.fixture
async def client(registry: Registry) -> AsyncIterator[RegistryClient]:
    """A client of it."""
    async with listening(registry.handle) as address, client_of(address) as found:
        yield found


async def test_a_lock_is_held_renewed_and_released(
    registry: Registry, client: RegistryClient
) -> None:
    """While the block runs the key belongs to the session, which is renewed; after it the key
    is free and the session is gone.
    """
    async with client.lock(KEY, LockOptions(ttl_s=4.0)) as lock:
        assert registry.kv[KEY]["Session"] == lock.session
        assert lock.lock_index == 1
        assert lock.fencing_token == registry.kv[KEY]["ModifyIndex"]
        await registry.until(lambda: registry.renewals >= 2)
    assert "Session" not in registry.kv[KEY]
    assert not registry.sessions


@pytest.mark.parametrize("ttl_s", [2, 15, 60, 86_400])
@pytest.mark.parametrize("grace_s", [0, 5, 44, 600])
def test_the_longest_lock_delay_covers_any_options(ttl_s: float, grace_s: float) -> None:
    timing = Timing.of(LockOptions(ttl_s=ttl_s, grace_s=grace_s, lock_delay_s=0))
    assert timing.trust_s + timing.grace_s < timing.lock_delay_s <= LOCK_DELAY_S_MAX
    assert min(ttl_s, 10) <= timing.trust_s <= ttl_s
    assert timing.grace_s == min(grace_s, 44)


async def test_one_holder_at_a_time(registry: Registry, client: RegistryClient) -> None:
    """Contenders hold the lock one after the other, with growing fencing tokens."""
    tokens: list[int] = []
    inside = 0

    async def contend() -> None:
        nonlocal inside
        async with client.lock(KEY) as lock:
            inside += 1
            assert inside == 1
            tokens.append(lock.fencing_token)
            await client.kv.get("elsewhere")
            inside -= 1

    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        for _ in range(5):
            group.create_task(contend())
    assert len(tokens) == 5
    assert tokens == sorted(set(tokens))


async def test_a_lost_session_cancels_the_body(registry: Registry, client: RegistryClient) -> None:
    """The end of the session cancels the body and raises LockLost."""
    cancelled = False

    async def hold() -> None:
        nonlocal cancelled
        async with client.lock(KEY) as lock:
            await registry.end_session(lock.session)
            try:
                await asyncio.get_running_loop().create_future()
            except asyncio.CancelledError:
                cancelled = True
                raise

    with pytest.raises(LockLost):
        await hold()
    assert cancelled
    task = asyncio.current_task()
    assert task is not None
    assert not task.cancelling()


async def test_a_registry_that_is_away_for_a_ttl_loses_the_lock(
    registry: Registry,
) -> None:
    """Without a renewal for a whole TTL the lock counts as lost, without a word from a server."""
    unreachable = asyncio.Event()

    async def sometimes(request: web.Request) -> web.StreamResponse:
        return await (hangs if unreachable.is_set() else registry.handle)(request)

    async def hold(other: RegistryClient) -> None:
        async with other.lock(KEY, FAST):
            unreachable.set()
            await asyncio.get_running_loop().create_future()

    async with listening(sometimes) as address, client_of(address) as other:
        with pytest.raises(LockLost):
            await hold(other)


async def test_the_bodys_own_error_passes_unchanged(
    registry: Registry, client: RegistryClient
) -> None:
    """An exception of the body comes out as it is, and the lock is free."""
    with pytest.raises(KeyError, match="mine"):
        async with client.lock(KEY):
            raise KeyError("mine")
    assert "Session" not in registry.kv[KEY]


async def test_cancelling_the_holder_releases(registry: Registry, client: RegistryClient) -> None:
    """A holder that is cancelled from outside releases the lock and stays cancelled."""

    async def hold() -> None:
        async with client.lock(KEY):
            await asyncio.get_running_loop().create_future()

    async with asyncio.TaskGroup() as group:
        holder = group.create_task(hold())
        await registry.until(lambda: "Session" in registry.kv.get(KEY, {}))
        holder.cancel()
    assert holder.cancelled()
    assert "Session" not in registry.kv[KEY]
    assert not registry.sessions


async def test_lock_delay_is_waited_out(registry: Registry, client: RegistryClient) -> None:
    """A free key that may not be had yet is asked for again until it may."""
    registry.delayed.add(KEY)
    async with asyncio.TaskGroup() as group:

        async def hold() -> None:
            async with client.lock(KEY) as lock:
                assert registry.kv[KEY]["Session"] == lock.session

        group.create_task(hold())
        await registry.until(lambda: bool(registry.sessions))
        registry.delayed.clear()


async def test_a_lock_that_is_not_to_be_had(registry: Registry, client: RegistryClient) -> None:
    """With a limited wait a held lock is a Conflict, and the contender's session is gone; so is
    a key that holds data.
    """
    async with client.lock(KEY) as holder:
        for wait_s in (0, 0.05):
            with pytest.raises(Conflict):
                async with client.lock(KEY, LockOptions(wait_s=wait_s)):
                    pytest.fail("it was held by another")
        assert registry.sessions == {holder.session}
    await client.kv.put("data", b"precious")
    with pytest.raises(Conflict, match="is not a lock"):
        async with client.lock("data"):
            pytest.fail("it was data")
    assert not registry.sessions


async def test_a_service_is_registered_while_the_block_runs(
    registry: Registry, client: RegistryClient
) -> None:
    """The instance is there within the block, its TTL check is reported, and it is gone after;
    an agent that forgot it is told again.
    """
    definition = {"Name": "web", "ID": "web-1", "Port": 80, "Check": {"TTL": "30ms"}}
    async with client.registered(definition, health=lambda: Status.WARNING) as service_id:
        assert service_id == "web-1"
        await registry.until(lambda: "check/warn/service:web-1" in registry.beats)
        registry.services.clear()
        await registry.until(lambda: "web-1" in registry.services)
    assert not registry.services


async def test_a_registration_ends_with_the_bodys_error(
    registry: Registry, client: RegistryClient
) -> None:
    """An exception of the body comes out as it is, and the instance is gone."""
    with pytest.raises(KeyError, match="mine"):
        async with client.registered({"name": "web", "checks": [{"ttl": "1s"}, {"ttl": "2s"}]}):
            raise KeyError("mine")
    assert not registry.services


async def test_a_registration_of_unknown_outcome_is_removed(registry: Registry) -> None:
    """An agent that took the service, but did not answer, does not keep it."""

    async def handle(request: web.Request) -> web.StreamResponse:
        response = await registry.handle(request)
        return await hangs(request) if request.path.endswith("/register") else response

    async with listening(handle) as address, client_of(address, timeout_s=0.2) as client:
        with pytest.raises(DeadlineExceeded):
            async with client.registered({"Name": "web"}):
                pytest.fail("the agent did not answer")
    assert not registry.services


@pytest.mark.parametrize(
    "definition",
    [{}, {"Name": "x", "Check": {"TTL": "soon"}}, {"Name": "x", "check": {"ttl": "0s"}}],
)
async def test_bad_definitions(
    registry: Registry, client: RegistryClient, definition: dict[str, object]
) -> None:
    """A definition that can't work is refused before anything is registered."""
    with pytest.raises(InvalidRequest):
        async with client.registered(definition):
            pytest.fail("it was refused")
    assert not registry.services

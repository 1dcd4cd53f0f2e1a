"""Longer leases at the leader: for a planned restart, and after the servers have moved."""

import pytest

from raftreg.core.expiry.lease import RESTART_DIGEST, restart_lease_s
from raftreg.model import SERF_HEALTH, SERVER_SERVICE, Status
from raftreg.raft.api import Role
from tests.server.conftest import Running

pytestmark = pytest.mark.usefixtures("virtual_time")

RESTART = {"digest": RESTART_DIGEST, "ttl_s": 30, "revives": False}


async def host(server: Running, name: str) -> None:
    body = {"node": {"name": name, "id": f"id-{name}", "address": "10.0.0.1"}}
    await server.json("PUT", "/v1/internal/node-sync", json=body)


async def renew(server: Running, name: str, **claim: object) -> None:
    body = {"nodes": [{"name": name, "id": f"id-{name}", **claim}]}
    await server.json("PUT", "/v1/internal/renew", json=body)


def is_alive(server: Running, name: str) -> bool:
    check = server.machine.state.catalog.check(name, SERF_HEALTH)
    return check is not None and check.status is Status.PASSING


def recorded_s(server: Running, name: str) -> int:
    return restart_lease_s(server.machine.state.catalog.check(name, SERF_HEALTH))


async def let_pass(server: Running, seconds: float) -> None:
    """Move the clock until a lease of this length has expired, and with it all shorter ones."""
    await host(server, "witness")
    await renew(server, "witness", ttl_s=seconds)
    await server.advance_until(lambda: not is_alive(server, "witness"))


def elect_anew(server: Running) -> None:
    server.become(Role.FOLLOWER, Role.LEADER)


@pytest.mark.parametrize("new_leader", [False, True])
async def test_the_lease_lasts_as_long_as_asked(timed: Running, new_leader: bool) -> None:
    await host(timed, "web")
    await renew(timed, "web", **RESTART)
    assert recorded_s(timed, "web") == 30
    if new_leader:
        elect_anew(timed)
    await let_pass(timed, 20)
    assert is_alive(timed, "web")
    await let_pass(timed, 11)
    assert not is_alive(timed, "web")
    assert not recorded_s(timed, "web")


@pytest.mark.parametrize("new_leader", [False, True])
async def test_the_extension_ends_when_the_host_is_back(timed: Running, new_leader: bool) -> None:
    await host(timed, "web")
    await renew(timed, "web", **RESTART)
    await renew(timed, "web", revives=False)
    assert not recorded_s(timed, "web")
    if new_leader:
        elect_anew(timed)
    await let_pass(timed, 4)
    assert not is_alive(timed, "web")


async def test_a_late_renewal_of_the_former_process_changes_nothing(timed: Running) -> None:
    """A slow server may pass it on after another server has passed on the extension."""
    await host(timed, "web")
    await renew(timed, "web", **RESTART, process="former")
    await renew(timed, "web", process="former")
    await let_pass(timed, 20)
    assert is_alive(timed, "web")
    assert recorded_s(timed, "web") == 30
    await renew(timed, "web", process="new")
    await let_pass(timed, 4)
    assert not is_alive(timed, "web")


async def test_a_session_outlasts_its_ttl_until_a_term_after_the_restart(timed: Running) -> None:
    await host(timed, "web")
    body = {"Node": "web", "TTL": "10s", "NodeChecks": []}
    session = (await timed.json("PUT", "/v1/session/create", json=body))["ID"]
    sessions = timed.machine.state.sessions
    await renew(timed, "web", **RESTART)
    await let_pass(timed, 22)
    await renew(timed, "web")
    await let_pass(timed, 15)
    assert session in sessions
    await let_pass(timed, 6)
    assert session not in sessions


async def test_neither_another_agent_nor_a_dead_host_gets_an_extension(timed: Running) -> None:
    await host(timed, "web")
    await renew(timed, "web", **RESTART, id="another")
    await let_pass(timed, 4)
    assert not is_alive(timed, "web")
    await renew(timed, "web", **RESTART)
    assert not is_alive(timed, "web")


@pytest.mark.parametrize(("asked_s", "given_s"), [(-1, 1), (2.5, 3), (1e300, 3600)])
async def test_the_lease_has_limits(timed: Running, asked_s: float, given_s: int) -> None:
    await host(timed, "web")
    await renew(timed, "web", **RESTART | {"ttl_s": asked_s})
    assert recorded_s(timed, "web") == given_s


async def server_at(server: Running, name: str, address: str) -> None:
    check = {"CheckID": SERF_HEALTH, "Name": "lease", "Status": "passing"}
    await server.register(name, SERVER_SERVICE, Address=address, Check=check)


@pytest.mark.parametrize("moved", [False, True])
async def test_agents_get_time_to_find_a_moved_leader(timed: Running, moved: bool) -> None:
    await server_at(timed, "s1", "10.0.0.9" if moved else timed.server.context.settings.address)
    await server_at(timed, "s2", "10.0.0.2")
    for name in ("searching", "found", "restarting"):
        await host(timed, name)
    await renew(timed, "restarting", **RESTART)
    elect_anew(timed)
    await renew(timed, "found")
    await let_pass(timed, 13)
    assert is_alive(timed, "searching") is moved
    assert not is_alive(timed, "found")
    assert not is_alive(timed, "s2")  # a server that replaces it waits for the name
    await let_pass(timed, 3)
    assert not is_alive(timed, "searching")
    assert is_alive(timed, "restarting")

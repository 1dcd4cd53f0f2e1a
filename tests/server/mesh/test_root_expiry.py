"""A replaced root ends without a request."""

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import UNSET
from msgspec.structs import replace

from raftreg.core.snapshots.encoding import snapshot
from raftreg.runtime.clock import ManualClock
from tests.server.conftest import running
from tests.server.datacenters.conftest import site
from tests.server.mesh.test_ca_routes import CONFIG, ROOTS, _secret, _text, root_of_my_own
from tests.support.waiting import eventually

__all__ = ["site"]

DAY_S = 86_400


async def rotate(api, *, imported=False, **config):
    await api.json("GET", ROOTS)
    api.advance(100 * DAY_S)  # an imported root may be much older than its import
    if imported:
        key = ec.generate_private_key(ec.SECP256R1())
        root = root_of_my_own(key, api.machine.state.connect.active).sign(key, hashes.SHA256())
        config |= {"RootCert": _text(root), "PrivateKey": _secret(key)}
    await api.json("PUT", CONFIG, json={"Rotate": True, "Config": config})


def drop_deadlines(api):
    """Make the roots like those in the stored data of 0.4, which have no time of the wall clock."""
    state = api.machine.state
    roots = tuple(replace(root, trusted_until=UNSET) for root in state.connect.roots)
    state.connect = replace(state.connect, roots=roots)


async def roots_after(api, days):
    """Return the number of roots after some days, and after the leader's next upkeep."""
    api.advance(days * DAY_S)
    await api.keep_up()
    authority = api.machine.state.connect
    await api.keep_up()
    assert api.machine.state.connect is authority  # nothing is written twice
    return len(authority.roots)


@pytest.mark.parametrize("imported", [False, True])
@pytest.mark.parametrize("is_dated", [False, True])
async def test_a_replaced_root_ends_after_six_days(timed, is_dated, imported):
    state = timed.machine.state
    await rotate(timed, imported=imported, CSRMaxConcurrent=3)
    if not is_dated:
        drop_deadlines(timed)
    assert (b"trusted_until" in b"".join(snapshot(state))) == is_dated
    settings, active = (await timed.json("GET", CONFIG))["Config"], state.connect.active
    assert [await roots_after(timed, days) for days in (5.99, 0.02, 400)] == [2, 1, 1]
    assert ((await timed.json("GET", CONFIG))["Config"], state.connect.active) == (settings, active)


@pytest.mark.parametrize(("first", "later"), [("12h", "8760h"), ("72h", "12h")])
async def test_the_deadline_only_moves_closer(timed, first, later):
    await rotate(timed, LeafCertTTL=first)
    await timed.json("PUT", CONFIG, json={"Config": {"LeafCertTTL": later}})
    assert [await roots_after(timed, days) for days in (0.99, 0.02)] == [2, 1]


@pytest.mark.parametrize(("jump_days", "days"), [(7, 0), (-50, 7)])
async def test_either_clock_ends_it(timed, jump_days, days):
    """Cluster time stands still while all servers are down, and a wall clock can be set back."""
    await rotate(timed)
    timed.clock.jump_wall(jump_days * DAY_S)
    assert await roots_after(timed, days) == 1


@pytest.mark.parametrize(
    ("is_dated", "imported", "age_days", "left_days"),
    [(True, True, 2, 4), (True, True, 400, 0), (False, False, 400, 0), (False, True, 400, 6)],
)
async def test_a_restore_into_a_new_cluster(timed, is_dated, imported, age_days, left_days):
    await rotate(timed, imported=imported)
    if not is_dated:
        drop_deadlines(timed)
    async with timed.http.get(f"{timed.url}/v1/snapshot") as response:
        backup = await response.read()
    async with running(ManualClock()) as new:
        new.clock.jump_wall(timed.clock.wall() - new.clock.wall() + age_days * DAY_S)
        await new.json("PUT", "/v1/snapshot?take-mesh-ca", data=backup)
        if left_days:
            assert [await roots_after(new, days) for days in (0, left_days - 0.01)] == [2, 2]
        assert await roots_after(new, 0.02) == 1


async def test_a_joined_datacenter_follows(site, monkeypatch):
    monkeypatch.setattr("raftreg.server.upkeep.PERIOD_S", 0.05)
    west, east = await site("west"), await site("east")
    await east.json("PUT", CONFIG, json={"Rotate": True})
    await west.join(east)
    assert west.of(east).row.trusted.count("BEGIN") == 3  # with the anchor
    east.clock.skipped_s += 6 * DAY_S
    await eventually(lambda: west.of(east).row.trusted.count("BEGIN") == 2)

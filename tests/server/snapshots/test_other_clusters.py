"""A restore copies data. Identity and trust stay, and the restore can be undone."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raftreg.core import levels
from raftreg.core.access.commands import AclBootstrap, AclTokenSet
from raftreg.core.access.host_tokens import host_admit
from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclToken
from raftreg.core.commands import NodeSync
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.core.snapshots.recovery import make_drill
from raftreg.model import Node, ServiceInstance
from raftreg.runtime.clock import SystemClock
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.conftest import Running, running
from tests.support.waiting import eventually

ROOTS = "/v1/connect/ca/roots"


class Cluster(Running):
    """A cluster whose operator has a token that no other cluster knows."""

    async def admin(self, method, path, **options):
        """Send a request of the operator, which must succeed."""
        return await self.json(method, path, **options, **self.caller)

    async def save(self):
        """Return a snapshot."""
        async with self.http.get(f"{self.url}/v1/snapshot", **self.caller) as response:
            return await response.read()

    async def restore(self, archive, query=""):
        """Return status and body of a restore."""
        path = f"/v1/snapshot?report&{query}"
        return (await self.ask("PUT", path, data=archive, **self.caller))[:2]

    async def owner(self):
        """Return the name of the cluster that has written the data."""
        return await self.admin("GET", "/v1/kv/owner?raw")

    @property
    def id(self):
        """Id of the cluster."""
        return lineage_of(self.machine.state).id


@pytest.fixture
async def cluster(tmp_path):
    started = []

    async def start(name, *, used=True):
        given = {"seed": len(started), "server_id": name, "undo_dir": tmp_path / name}
        new = Cluster(**vars(await stack.enter_async_context(running(SystemClock(), **given))))
        started.append(new)
        await eventually(lambda: new.id)
        await turn_on(new)
        first = AclToken(accessor=name, secret_hash=name.encode())
        await new.server.write(AclBootstrap(token=first))
        new.caller = by(await token(new, 'acl = "write"\nkey_prefix "" { policy = "write" }', name))
        if used:
            await new.admin("PUT", "/v1/kv/owner", data=name)
            await new.admin("GET", ROOTS)
        return new

    async with AsyncExitStack() as stack:
        yield start


async def test_a_snapshot_that_would_lock_everybody_out_needs_an_option(cluster):
    production, staging = await cluster("production"), await cluster("staging")
    status, text = await production.restore(await staging.save())
    assert status == 409
    assert all(each in text for each in (production.id[:8], staging.id[:8], "--keep-tokens"))
    assert await production.owner() == "production"


async def test_a_drill_with_all_tokens_of_the_original_needs_an_option_too(cluster):
    production = await cluster("production")
    host = host_admit(Invitation(secret_hash=b""), "h", "secret", 0).token
    await production.server.write(AclTokenSet(token=host))
    await production.server.write(NodeSync(node=Node(name="h", address="10.0.0.9")))
    state = decoding.restore(encoding.snapshot(production.machine.state))
    make_drill(state, cluster_id="drill", now_ms=0)
    drill = await cluster("drill")
    drill.machine.restore(encoding.snapshot(state))
    drill.caller = production.caller
    assert (await production.restore(await drill.save()))[0] == 409


@pytest.mark.parametrize("query", ["keep-tokens", "replace-tokens", "replace-tokens&take-mesh-ca"])
async def test_every_restore_can_be_undone_by_its_caller(cluster, query):
    production, staging = await cluster("production"), await cluster("staging")
    before = (
        production.id,
        production.machine.state.connect,
        set(production.machine.state.acl.tokens),
    )
    status, report = await production.restore(await staging.save(), query)
    assert (status, await production.owner()) == (200, "staging")
    assert report["TookMeshCA"] is ("take-mesh-ca" in query)
    assert report["TookTokens"] is ("keep-tokens" not in query)
    source = staging if report["TookMeshCA"] else production
    assert production.machine.state.connect == source.machine.state.connect
    assert (production.machine.state.connect == before[1]) is not report["TookMeshCA"]

    back = "take-mesh-ca" if report["TookMeshCA"] else ""
    former = await asyncio.to_thread(Path(report["UndoFile"]).read_bytes)
    assert (await production.restore(former, back))[0] == 200
    state = production.machine.state
    assert await production.owner() == "production"
    assert (production.id, state.connect, set(state.acl.tokens)) == before


async def test_an_own_backup_needs_no_option_and_revives_no_root(cluster):
    production = await cluster("production")
    backup = await production.save()
    rotate = {"json": {"Rotate": True}, **by(MANAGEMENT)}
    await production.json("PUT", "/v1/connect/ca/configuration", **rotate)
    roots = production.machine.state.connect.roots
    production.caller = by(await token(production, 'acl = "write"'))
    for _ in range(2):
        assert (await production.restore(backup))[0] == 200
    assert production.machine.state.connect.roots == roots
    kept = await production.admin("GET", "/v1/acl/token/self")
    assert "ExpirationTime" in kept  # it has got more rights than it had


@pytest.mark.parametrize(("query", "takes"), [("", True), ("keep-tokens", False)])
async def test_an_empty_cluster_takes_the_mesh_ca_only_with_the_tokens(cluster, query, takes):
    production, new = await cluster("production"), await cluster("new", used=False)
    assert (await new.restore(await production.save(), query))[0] == 200
    assert (await new.admin("GET", ROOTS) == await production.admin("GET", ROOTS)) is takes


async def test_a_copy_never_sends_callers_to_the_hosts_of_the_original(cluster):
    production, staging = await cluster("production"), await cluster("staging")
    instance = ServiceInstance(node="h", id="db", name="db")
    sync = NodeSync(node=Node(name="h", address="10.0.0.9"), services=(instance,))
    await production.server.write(sync)
    archive = await production.save()
    for each, count in ((staging, 0), (production, 1)):
        await each.restore(archive, "keep-tokens")
        found = await each.json("GET", "/v1/health/service/db?passing", **by(MANAGEMENT))
        assert len(found) == count


async def test_a_held_level_is_reported(cluster):
    production, staging = await cluster("production"), await cluster("staging")
    production.machine.state.level = staging.machine.state.level = levels.OWN_IDENTITY - 1
    _, report = await staging.restore(await production.save(), "keep-tokens")
    assert report["TookMeshCA"] is True
    assert staging.machine.state.connect == production.machine.state.connect


async def test_only_the_newest_states_are_kept_and_a_failure_is_reported(cluster, tmp_path):
    production, broken = await cluster("production"), await cluster("broken")
    backup = await production.save()
    files = [(await production.restore(backup))[1]["UndoFile"] for _ in range(12)]
    assert sorted(map(str, (tmp_path / "production").iterdir())) == files[-10:]

    (tmp_path / "broken").write_text("no directory")
    _, report = await broken.restore(backup, "keep-tokens")
    assert (report["UndoFile"], "broken" in report["UndoError"]) == ("", True)
    assert await broken.owner() == "production"

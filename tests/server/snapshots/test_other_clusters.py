"""A restore copies data. Identity and trust stay, and the restore can be undone."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import pytest

from raftreg.core import levels
from raftreg.core.access.commands import AclBootstrap, AclConfigure, AclTokenDelete, AclTokenSet
from raftreg.core.access.host_tokens import host_admit
from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import MANAGEMENT_ID, AclToken, Grants, Mode, hash_secret
from raftreg.core.commands import ConfigDelete, ConfigSet, IntentionSet, NodeSync
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.identity import IDENTITY
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.core.snapshots.recovery import make_drill
from raftreg.model import ConfigEntry, Node, ServiceInstance
from raftreg.runtime.clock import SystemClock
from tests.server.access_rig import MANAGEMENT, by, let_anonymous, put_token, token, turn_on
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

    async def accepts(self, secret):
        """Return whether a token can read the data."""
        return (await self.ask("GET", "/v1/kv/owner", **by(secret)))[0] == 200

    async def allows(self, source):
        """Return whether the intentions let a service call `db`."""
        path = f"/v1/connect/intentions/check?source={source}&destination=db"
        return (await self.json("GET", path, **by(MANAGEMENT)))["Allowed"]

    async def configure(self, *entries):
        """Write configuration entries."""
        for each in entries:
            await self.json("PUT", "/v1/config", json=each, **by(MANAGEMENT))

    def entries(self):
        """Return the entries of users, and their versions."""
        state = self.machine.state
        return {
            key: (msgspec.json.encode(row), state.config_history.versions(key, row))
            for key, row in state.config.items()
            if row.kind in KINDS
        }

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
        await new.server.write(AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.OFF))
        grants = Grants(policies=(MANAGEMENT_ID,))
        first = AclToken(accessor=name, secret_hash=hash_secret(name), grants=grants)
        await new.server.write(AclBootstrap(token=first))
        new.caller = by(name)
        if used:
            await turn_on(new)
            rules = 'acl = "write"\nkey_prefix "" { policy = "write" }'
            new.caller = by(await token(new, rules, name))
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

    former = await asyncio.to_thread(Path(report["UndoFile"]).read_bytes)
    assert (await production.restore(former, query))[0] == 200
    state = production.machine.state
    assert await production.owner() == "production"
    assert (production.id, state.connect, set(state.acl.tokens)) == before


async def test_the_tokens_of_an_own_backup_come_without_its_root(cluster):
    production = await cluster("production")
    backup = await production.save()
    rotate = {"json": {"Rotate": True}, **by(MANAGEMENT)}
    await production.json("PUT", "/v1/connect/ca/configuration", **rotate)
    roots = production.machine.state.connect.roots
    production.caller = by(await token(production, 'acl = "write"'))
    for _ in range(2):
        assert (await production.restore(backup, "replace-tokens"))[0] == 200
    assert production.machine.state.connect.roots == roots
    kept = await production.admin("GET", "/v1/acl/token/self")
    assert "ExpirationTime" in kept  # it has got more rights than it had


@pytest.mark.parametrize("level", [levels.LASTING_REVOCATIONS - 1, levels.NEWEST])
async def test_an_own_backup_brings_back_no_right(cluster, level):
    production = await cluster("production")
    production.machine.state.level = level
    reads = 'key_prefix "" { policy = "read" }'
    deleted = await put_token(production, "deleted", [MANAGEMENT_ID])
    narrowed = await token(production, reads, "narrowed")
    await let_anonymous(production, reads)
    backup = await production.save()
    await production.server.write(AclTokenDelete(accessors=(deleted,)))
    await token(production, "", "narrowed")
    await let_anonymous(production, "")
    later = await token(production, reads, "later")
    secrets = ("deleted", narrowed, "anonymous", later)

    status, report = await production.restore(backup)
    assert (status, report["TookTokens"], report["LackedTokens"]) == (200, False, [deleted])
    assert [await production.accepts(each) for each in secrets] == [False, False, False, True]
    await production.restore(backup, "replace-tokens")
    assert [await production.accepts(each) for each in secrets] == [True, True, True, False]


@pytest.mark.parametrize("query", ["", "keep-tokens", "replace-tokens", "take-mesh-ca"])
async def test_an_empty_cluster_takes_tokens_but_the_mesh_ca_only_by_option(cluster, query):
    production, new = await cluster("production"), await cluster("new", used=False)
    assert (await new.restore(await production.save(), query))[0] == 200
    assert await new.accepts("production") is (query != "keep-tokens")
    is_same = await new.admin("GET", ROOTS) == await production.admin("GET", ROOTS)
    assert is_same is (query == "take-mesh-ca")


@pytest.mark.parametrize("use", ["key", "token", "restore"])
async def test_a_cluster_in_use_is_not_empty(cluster, use):
    production, new = await cluster("production"), await cluster("new", used=False)
    if use == "key":
        await new.admin("PUT", "/v1/kv/owner")
    elif use == "token":
        await put_token(new, "second", [])
    else:
        await new.restore(await new.save())
    assert (await new.restore(await production.save()))[0] == 409


@pytest.mark.parametrize(("level", "status"), [(4, 409), (levels.NEWEST, 200)])
async def test_no_restore_makes_the_default_policy_allow(cluster, level, status):
    production = await cluster("production")
    production.machine.state.level = level
    for allows in (True, False):
        backup = await production.save()
        mode = Mode.ENFORCE
        await production.server.write(
            AclConfigure(mode=mode, expected_mode=mode, allow_by_default=allows)
        )
    assert (await production.restore(backup, "replace-tokens"))[0] == status
    assert not await production.accepts("anonymous")


def entry(kind, name, **body):
    return {"Kind": kind, "Name": name, **body}


def calls_to_db(**source):
    return entry("service-intentions", "db", Sources=[{"Name": "web", **source}])


def outside(**linked):
    return entry("terminating-gateway", "external", Services=[{"Name": "db", **linked}])


def defaults(**body):
    return entry("service-defaults", "db", **body)


STRICT_MESH = entry("proxy-defaults", "global", MutualTLSMode="strict")
ONLY_GET = [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]
#: The entries of a snapshot, later writes, and the protection that these add.
PROTECTIONS = {
    "deny": ([], [calls_to_db(Action="deny")], "denial of web => db"),
    "permissions": (
        [defaults(Protocol="tcp"), calls_to_db(Action="allow")],
        [defaults(Protocol="http"), calls_to_db(Permissions=ONLY_GET)],
        "denial of web => db",
    ),
    "jwt": (
        [calls_to_db(Action="allow")],
        [
            entry("jwt-provider", "idp", JSONWebKeySet={"Local": {"JWKS": "e30="}}),
            calls_to_db(Action="allow") | {"JWT": {"Providers": [{"Name": "idp"}]}},
        ],
        "JWT for db",
    ),
    "outside": ([outside()], [outside(SNI="db.test")], "TLS to db"),
    "strict": ([], [defaults(MutualTLSMode="strict")], "mutual TLS of db"),
    "strict mesh": ([], [STRICT_MESH], "mutual TLS of *"),
    "permissive": ([defaults(MutualTLSMode="permissive")], [defaults()], "mutual TLS of db"),
    "exempt from strict": (
        [STRICT_MESH, outside()],
        [entry("terminating-gateway", "external", Services=[])],
        "mutual TLS of db",
    ),
}


@pytest.mark.parametrize("whose", ["own", "foreign"])
@pytest.mark.parametrize("case", PROTECTIONS)
async def test_the_entries_stay_as_a_whole_if_a_snapshot_would_lift_a_protection(
    cluster, case, whose
):
    saved, later, protection = PROTECTIONS[case]
    production = await cluster("production")
    origin = production if whose == "own" else await cluster("staging")
    await origin.configure(*saved, entry("service-defaults", "other"))
    backup, weak = await origin.save(), origin.entries()
    await production.configure(*saved, *later, entry("service-defaults", "later"))
    strong = production.entries()

    status, report = await production.restore(backup, "keep-tokens")
    assert (status, production.entries()) == (200, strong)
    assert (report["KeptProtections"], report["AddsProtections"]) == ([protection], False)
    assert await production.owner() == ("production" if whose == "own" else "staging")
    decoding.restore(encoding.snapshot(production.machine.state))

    protected = await production.save()
    _, report = await production.restore(backup, "keep-tokens&replace-entries")
    assert (report["KeptProtections"], production.entries()) == ([], weak)
    _, report = await production.restore(protected)
    assert (report["AddsProtections"], production.entries()) == (True, strong)
    former = await asyncio.to_thread(Path(report["UndoFile"]).read_bytes)
    await production.restore(former, "replace-entries")
    assert production.entries() == weak


async def test_a_level_that_cannot_keep_the_entries_needs_the_option(cluster):
    production = await cluster("production")
    production.machine.state.level = levels.LASTING_REVOCATIONS - 1
    backup = await production.save()
    await production.configure(calls_to_db(Action="deny"))
    status, text = await production.restore(backup)
    assert (status, "web => db" in text, "--replace-entries" in text) == (409, True, True)
    assert not await production.allows("web")
    await production.restore(backup, "replace-entries")
    assert await production.allows("web")


async def test_an_empty_cluster_takes_the_entries(cluster):
    production, new = await cluster("production"), await cluster("new", used=False)
    await production.configure(calls_to_db(Action="allow"))
    await new.server.write(IntentionSet(source="*", destination="*", action="deny"))
    await new.restore(await production.save(), "keep-tokens")
    assert new.entries() == production.entries()


async def test_rollouts_and_experiments_stay_with_the_entries_and_other_internal_ones_do_not(
    cluster,
):
    production = await cluster("production")

    async def write(name):
        for kind in (ROLLOUT, EXPERIMENT, "raftreg-other"):
            await production.server.write(
                ConfigSet(entry=ConfigEntry(kind=kind, name=name, body={}))
            )

    await write("saved")
    backup = await production.save()
    for kind in (ROLLOUT, EXPERIMENT):
        await production.server.write(ConfigDelete(kind=kind, name="saved"))
    await write("later")
    await production.configure(STRICT_MESH)
    before = production.id, production.machine.state.config.get(IDENTITY)
    await production.restore(backup)
    table = production.machine.state.config
    names = [table.names(kind) for kind in (ROLLOUT, EXPERIMENT, "raftreg-other")]
    assert names == [["later"], ["later"], ["saved"]]
    assert (production.id == before[0], table[IDENTITY] == before[1]) == (True, False)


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


async def test_only_the_newest_states_are_kept_and_a_failure_refuses(cluster, tmp_path):
    production, broken = await cluster("production"), await cluster("broken")
    backup = await production.save()
    files = [(await production.restore(backup))[1]["UndoFile"] for _ in range(12)]
    assert sorted(map(str, (tmp_path / "production").iterdir())) == files[-10:]

    (tmp_path / "broken").write_text("no directory")
    status, text = await broken.restore(backup, "keep-tokens")
    assert (status, "--no-undo" in text, await broken.owner()) == (409, True, "broken")
    _, report = await broken.restore(backup, "keep-tokens&no-undo")
    assert (report["UndoFile"], "broken" in report["UndoError"]) == ("", True)
    assert await broken.owner() == "production"

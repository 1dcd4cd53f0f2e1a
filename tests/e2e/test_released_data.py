"""Data that a released version has written opens whole in this one.

Each `tests/released/format-N.tar.gz` holds the data directories of three servers (s1 to s3) and an
agent (a1), a snapshot (`backup.snap`), and `dump.json`: what the released version answered about
them. With access control there is a file `token`, a management token made for this data alone.

Each `joined-X.Y.tar.gz` holds the same hosts as `init --dir` and `join --dir` have set them up, and
an `invitation`. In their settings, `@DIR@` stands for the directory of the unpacked archive.
Since 0.4 they are the datacenter `east`, joined with `west`, whose only server is s9.
"""

import asyncio
import itertools
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Awaitable, Callable
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from raftreg.core import levels
from raftreg_cli.main import cli
from tests.docs.page import Step
from tests.docs.terminal import terminal
from tests.e2e.api import Api
from tests.e2e.cluster import Cluster, Member, clean_environment, raftreg
from tests.e2e.conftest import NewCluster
from tests.support.tools import find
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
ARCHIVES = sorted(ROOT.glob("tests/released/format-*.tar.gz"))
JOINED = sorted(ROOT.glob("tests/released/joined-*.tar.gz"))
KINDS = ("proxy-defaults", "service-defaults", "service-intentions", "service-resolver")
KINDS = (*KINDS, "service-router", "service-splitter")
BY_NAMES = itemgetter("DestinationName", "SourceName")


@pytest.fixture(scope="module", params=ARCHIVES, ids=lambda file: file.name.partition(".")[0])
def released(request, tmp_path_factory):
    """An unpacked archive, in a directory with the name of its format."""
    directory = tmp_path_factory.mktemp("released") / request.param.name.partition(".")[0]
    with tarfile.open(request.param) as files:
        files.extractall(directory)
    return directory


def contained(old: Any, new: Any) -> bool:
    """Tell whether an answer still has what it had; new fields and other empty values are fine."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(contained(value, new.get(name)) for name, value in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(contained, old, new, strict=True))
    return old == new or (not old and not new)


def token_of(released: Path) -> dict[str, str]:
    """Return the header with the management token; empty without access control."""
    file = released / "token"
    return {"X-Consul-Token": file.read_text().strip()} if file.exists() else {}


def cluster_for(new_cluster: NewCluster, released: Path, servers: int, agents: int = 0) -> Cluster:
    """Return a cluster whose servers have access control if those of the archive had."""
    cluster: Cluster = new_cluster(servers=servers, agents=agents)
    if token := token_of(released).get("X-Consul-Token"):
        settings = released.parent / "acl.toml"
        settings.write_text(
            f'[acl]\nenabled = true\nenforce = false\ntokens.initial_management = "{token}"\n'
        )
        for server in cluster.servers:
            server.flags = ["--config", str(settings)]
    return cluster


async def contents(api: Api, server: Member, released: Path) -> dict[str, Any]:
    """Ask a server for all that `dump.json` tells of, in its form."""

    async def get(path: str) -> Any:
        return (await api.request("GET", server, path, headers=token_of(released))).json()

    return await dump(get, recorded(released))


async def dump(get: Callable[[str], Awaitable[Any]], old: dict[str, Any]) -> dict[str, Any]:
    """Read the tables of a recorded dump again; `get` returns the JSON at a path."""

    async def rows(path: str, *fields: str) -> list[Any]:
        answer = await get(f"{path}?stale")
        return sorted(([row[field] for field in fields] for row in answer), key=repr)

    found = {f"config/{kind}": await get(f"/v1/config/{kind}?stale") for kind in KINDS}
    if "mode" in old:  # since format 2, the dump has the parts of a split by their weights
        shop = found["config/service-splitter"][-1]
        shop["Splits"].sort(key=itemgetter("Weight"))
    found["kv"] = sorted(await get("/v1/kv/?recurse&stale"), key=itemgetter("Key"))
    found["versions"] = len(await get("/v1/mesh/config/service-defaults/api/versions?stale"))
    found["intentions"] = await get("/v1/connect/intentions")
    found["intentions"].sort(key=BY_NAMES)
    for entry in found["config/service-intentions"]:  # in the order of the dump
        entry["Sources"].sort(key=lambda row: (-row["Precedence"], row["Name"]))
    found["queries"] = await get("/v1/query")
    found["events"] = await rows("/v1/event/list", "Name", "Payload")
    roots = (await get("/v1/connect/ca/roots"))["Roots"]
    found["roots"] = [[root["ID"], root["RootCert"]] for root in roots]
    found["nodes"] = {
        name: [
            await rows(f"/v1/health/node/{name}", "CheckID", "Status", "ServiceID"),
            await get(f"/v1/catalog/node/{name}?stale"),
        ]
        for name in old["nodes"]
    }
    if "mode" in old:
        found["mode"] = (await get("/v1/acl/mode"))["Mode"]
        # The token of a login ends by age: see tests/released/test_ageing_data.py.
        lasting = [row for row in await get("/v1/acl/tokens") if not row.get("AuthMethod")]
        found["tokens"] = sorted(lasting, key=itemgetter("AccessorID"))
        found["roles"] = await get("/v1/acl/roles")
        found["policies"] = [await get("/v1/acl/policy/name/settings")]
        (reader,) = (row for row in found["tokens"] if row.get("Roles"))
        found["reader"] = (await get(f"/v1/acl/token/{reader['AccessorID']}"))["Description"]
        assert (await get("/v1/mesh/rollouts/shop"))["State"] == "paused"
    if "login" in old:
        methods = [await get("/v1/acl/auth-method/jobs")]
        found["login"] = [await get("/v1/acl/binding-rules"), methods]
    if "edge" in old:
        paths = ("catalog/service/pay", "config/ingress-gateway", "config/terminating-gateway")
        found["edge"] = [await get(f"/v1/{path}") for path in paths]
    return found


def recorded(released: Path) -> dict[str, Any]:
    """Read `dump.json`."""
    old: dict[str, Any] = msgspec.json.decode((released / "dump.json").read_bytes())
    old["kv"].sort(key=itemgetter("Key"))
    old["intentions"].sort(key=BY_NAMES)
    return old


def differing(old: dict[str, Any], new: dict[str, Any]) -> list[str]:
    """Name the tables of `dump.json` that are no longer whole."""
    return [table for table, rows in old.items() if not contained(rows, new.get(table))]


def cluster_on_data(new_cluster: NewCluster, released: Path) -> Cluster:
    """Return three servers and an agent with copies of the data directories."""
    cluster = cluster_for(new_cluster, released, servers=3, agents=1)
    for member, name in zip(cluster.members, ("s1", "s2", "s3", "a1"), strict=True):
        member.name = name
        shutil.copytree(released / name, member.data_dir)
    return cluster


async def test_data_directories_open_whole(api: Api, new_cluster: NewCluster, released: Path):
    """Servers and an agent start on the data of the released version, at other addresses."""
    cluster = cluster_on_data(new_cluster, released)
    cluster.start()
    await api.leader(cluster)
    old = recorded(released)
    services = set(old.pop("agent-services"))

    async def agent_knows() -> bool:
        return (
            set(services) <= (await api.get(cluster.agents[0], "/v1/agent/services")).json().keys()
        )

    await until("the agent's registrations", agent_knows)
    for server in cluster.servers:
        assert differing(old, await contents(api, server, released)) == [], server.name
    await _takes_writes_at_the_newest_level(api, cluster.servers[0])


async def _takes_writes_at_the_newest_level(api: Api, server: Member) -> None:
    await until("a write", lambda: api.kv_put(server, "new", b"1"))

    async def has_risen() -> bool:
        return (await api.raft(server))["feature_level"] == str(levels.NEWEST)

    await until("the newest feature level", has_risen)


@pytest.mark.parametrize("source", ["directory", "backup"])
async def test_a_lost_cluster_is_recovered_whole(
    api: Api, new_cluster: NewCluster, released: Path, source: str
):
    """By `operator recover`, or by `--restore`. The new cluster also opens its own data again."""
    cluster = cluster_for(new_cluster, released, servers=1)
    (server,) = cluster.servers
    server.name = "s1"
    if source == "backup":
        server.flags = [*server.flags, "--restore", str(released / "backup.snap")]
    else:
        shutil.copytree(released / "s1", server.data_dir)
        recover = raftreg("operator", "recover", "--yes", "--data-dir", str(server.data_dir))
        await asyncio.to_thread(subprocess.run, recover, check=True, env=clean_environment())
    old = recorded(released)
    del old["agent-services"], old["roots"]  # a recovery replaces the root of the mesh
    cluster.start()
    await api.leader(cluster)
    await _takes_writes_at_the_newest_level(api, server)
    await api.request("DELETE", server, "/v1/kv/new")
    await server.stop()
    cluster.start()
    await api.leader(cluster)
    assert differing(old, await contents(api, server, released)) == []


def unpack_hosts(archive: Path, home: Path) -> None:
    with tarfile.open(archive) as files:
        files.extractall(home)
    for settings in home.glob("*/*.toml"):
        settings.write_text(settings.read_text().replace("@DIR@", str(home)))


@pytest.mark.parametrize("archive", JOINED, ids=lambda file: file.name)
async def test_a_cluster_from_init_opens_whole_and_admits_a_host(archive: Path, tmp_path: Path):
    """The hosts run in a network of their own, since their files have fixed addresses."""
    find("curl")
    home, lines = tmp_path / "home", itertools.count()
    async with terminal(tmp_path, Path(sys.executable).parent, limit_s=120) as shell:
        unpack_hosts(archive, home)

        async def run(command: str, shown: str = "") -> None:
            await shell.follow(Step(next(lines), command, shown, only_reads=bool(shown)))

        async def get(address: str, path: str) -> Any:
            curl = 'curl -sS --retry 5 -H "X-Consul-Token: $(<s1/management-token)"'
            assert await shell.ask(f"{curl} -o response '{address}:8500{path}'; echo $?") == "0"
            return msgspec.json.decode((home / "response").read_bytes())

        for settings in sorted(home.glob("*/server.toml")):
            await run(f"raftreg server --config {settings.relative_to(home)} &")
        await run("raftreg agent --config a1/agent.toml &")
        for name in ("s1", "s2", "s3", "a1"):
            await run(f"RAFTREG_DIR={name} raftreg nodes", "…\na1 … passing…\n…")

        old = recorded(home)
        assert set(old.pop("agent-services")) <= set(await get("127.0.2.1", "/v1/agent/services"))
        for address in ("127.0.1.1", "127.0.1.2", "127.0.1.3"):
            assert differing(old, await dump(partial(get, address), old)) == [], address

        await run("RAFTREG_DIR=s2 raftreg tls ca rotate", "…\n1 of 1 agents trust no former CA.\n")
        await run("raftreg join - --dir a2 --node a2 --bind 127.0.2.2 <invitation")
        await run("raftreg agent --config a2/agent.toml &")
        await run("RAFTREG_DIR=a2 raftreg nodes", "…\na2 … passing…\n…")

        if (home / "s9").exists():
            await run("RAFTREG_DIR=s9 raftreg nodes --datacenter east", "…\na2 … passing…\n…")
            await run("RAFTREG_DIR=a2 raftreg nodes --datacenter west", "…\ns9 … passing…\n…")
            await run("RAFTREG_DIR=a1 raftreg kv put app/web/a 1")
            return

        # Neither a host nor an invitation of 0.3 has gained keys, or can grant them.
        for name, address in (("a1", "127.0.2.1"), ("a2", "127.0.0.1")):
            await run(f"RAFTREG_DIR={name} raftreg kv put app/web/a 1  # exit code 3")
            body = f'{{"User": "u", "Services": ["web"], "Token": "{name * 16}"}}'
            put = f"curl -sS -X PUT -H @<(RAFTREG_DIR={name} raftreg token --header) -d '{body}'"
            await run(f"{put} {address}:8500/v1/acl/hosts/{name}/grants", '…["web"],"Keys":[],…')


async def test_a_snapshot_restores_whole(api: Api, new_cluster: NewCluster, released: Path):
    """A backup of the released version fills a new cluster."""
    cluster = cluster_for(new_cluster, released, servers=1)
    cluster.start()
    await api.leader(cluster)
    (server,) = cluster.servers
    backup = await asyncio.to_thread((released / "backup.snap").read_bytes)

    async def restored() -> bool:  # refused until the leader has made the management token
        headers = token_of(released)
        path = "/v1/snapshot?take-mesh-ca"
        answer = await api.request("PUT", server, path, data=backup, headers=headers)
        assert answer.status == 200, answer.text
        return True

    await until("the restore", restored)
    old = recorded(released)
    del old["agent-services"]  # of an agent's own data directory
    del old["events"]  # a restore does not announce old events again
    assert differing(old, await contents(api, server, released)) == []


@pytest.mark.parametrize("released", ARCHIVES[1:], indirect=True, ids=lambda file: file.name)
async def test_a_saved_view_answers_without_servers(
    api: Api, new_cluster: NewCluster, released: Path
):
    """Agents save their view since format 2."""
    cluster = cluster_on_data(new_cluster, released)
    (agent,) = cluster.agents
    cluster.start([agent])

    async def known() -> set[str]:
        answer = await api.get(agent, "/v1/catalog/nodes?stale")
        return {row["Node"] for row in answer.json()}

    assert recorded(released)["nodes"].keys() <= await until("the saved view", known)


def test_inspect_names_the_format_that_the_manual_lists(released: Path):
    number = released.name.removeprefix("format-")
    shown = CliRunner().invoke(cli, ["snapshot", "inspect", str(released / "backup.snap")]).output
    assert shown.startswith(f"Format {number}, ")
    assert f"\n| {number} | 0." in (ROOT / "docs/reference/data-formats.md").read_text()

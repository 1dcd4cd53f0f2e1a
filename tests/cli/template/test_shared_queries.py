"""A template with too many queries gives the same text from a few shared ones."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from raftreg.client import RegistryClient
from raftreg.config import AccessSettings
from raftreg.config.acl import AclTokens
from raftreg.errors import Forbidden
from raftreg_cli.template import engine, shared, spec
from raftreg_cli.template.functions import Key, Tree
from raftreg_cli.template.loop import Loop
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.access_rig import MANAGEMENT, let_anonymous, put_policy, token, turn_on
from tests.support.waiting import eventually

ROWS = 30
NODES = 'node_prefix "" { policy = "read" }\n'
SOME = 'service_prefix "s" { policy = "read" }\nkey_prefix "app/s" { policy = "read" }\n'
EACH = "{%% for v in services() %%}{{ v }} {{ %s }}\n{%% endfor %%}"
NUMBERS = f"{{%% for n in range({ROWS + 2}) %%}}{{{{ %s }}}}\n{{%% endfor %%}}"
TEMPLATES = (
    EACH % "service(v.name)",
    EACH % "service(v.name | upper, passing=false)",
    EACH % "service(v.name, tag=['BLUE', 'http'])",
    EACH % "service(v.name, passing=false, near='n2')",
    NUMBERS % "service('s' ~ n)",
    NUMBERS % "kv('app/s' ~ n ~ '/port', 'none')",
    NUMBERS % "kv_tree('app/s' ~ n)",
    "{% for key in kv_tree('app/') %}{{ kv('app/' ~ key) }}{% endfor %}",
)


async def register(client, name, node="n0", status="passing", **service):
    await client.catalog.register(
        {
            "Node": node,
            "Address": "127.0.0.1",
            "Service": {"Service": name, **service},
            "Check": {"Name": name, "ServiceID": name, "Status": status},
        }
    )


@pytest.fixture
async def server():
    """A server that enforces access control, with `ROWS` services and folders of keys."""
    async with registry() as found, RegistryClient(found.address, token=MANAGEMENT) as client:
        await turn_on(found)
        for n in range(ROWS):
            await register(client, f"s{n}", Port=n, Tags=["http", "Blue"][: n % 3])
            await register(client, f"s{n}", "n1", ("passing", "warning", "critical")[n % 3])
            await client.kv.put(f"app/s{n}/port", b"%d" % n)
        await register(client, "s2", "n2")
        await register(client, "private", "n2")
        await client.kv.put("app/private", b"1")
        for n in range(3):
            place = {"Vec": [n] * 8, "Error": 1.5}
            await client.request(
                "PUT", "/v1/coordinate/update", json={"Node": f"n{n}", "Coord": place}
            )
        await eventually(lambda: "n2" in found.machine.state.coordinates.rows)
        yield found


@pytest.fixture
def share(monkeypatch):
    """A function after which `ROWS` queries are too many."""

    def lower_limits():
        monkeypatch.setattr(engine, "QUERIES_MAX", 12)
        monkeypatch.setattr(shared, "_FEW", 3)

    return lower_limits


def agent_at(server):
    acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT))
    return running(agent_of(server, node="host", acl=acl))


@asynccontextmanager
async def loop_of(address, secret, directory, text, *, once=True):
    """Yield the loop of a template that writes the file `out`, and the paths that it requests."""
    (directory / "in").write_text(text)
    plan = spec.Plan(spec.from_options([f"{directory}/in:{directory}/out"], ""), spec.Wait())
    async with RegistryClient(address, token=secret, refuse_hidden=True) as client:
        paths, request = [], client.request
        client.request = lambda *args, **more: paths.append(args[1]) or request(*args, **more)
        yield Loop(client, lambda: plan, {}, clock=client.clock, rng=Random(1), once=once), paths


async def rendered(address, secret, directory, text):
    """Return the text of a template, and the number of requests for it."""
    async with loop_of(address, secret, directory, text) as (loop, paths):
        assert await loop.run() == 0
    return (directory / "out").read_text(), len(paths)


@pytest.mark.parametrize("caller", ["management", "narrow", "anonymous"])
async def test_shared_queries_give_the_text_of_single_ones(server, tmp_path, share, caller):
    secret = {"management": MANAGEMENT, "narrow": await token(server, SOME + NODES)}.get(caller, "")
    await let_anonymous(server, SOME + NODES)
    async with RegistryClient(server.address, token=MANAGEMENT) as admin:
        await register(admin, "sOther", "n1")
        await register(admin, "sother", "n0")
    wanted = [(await rendered(server.address, secret, tmp_path, it))[0] for it in TEMPLATES]
    assert wanted[1] != wanted[3], "near changes the order"
    share()
    async with agent_at(server) as agent:
        for address in (server.address, agent.http_address):
            for text, single in zip(TEMPLATES, wanted, strict=True):
                found, requests = await rendered(address, secret, tmp_path, text)
                assert (found, requests < ROWS / 2) == (single, True), (text, requests)


@pytest.mark.parametrize("is_anonymous", [False, True])
@pytest.mark.parametrize(
    ("rules", "text"),
    [
        (NODES, TEMPLATES[0] + "{{ service('private') }}"),
        (NODES, TEMPLATES[5] + "{{ kv('app/private', '') }}"),
        (NODES, TEMPLATES[6] + "{{ kv_tree('app/private') }}"),
        ('node "n0" { policy = "read" }', TEMPLATES[0] + "{{ service('s1', tag='none') }}"),
    ],
)
async def test_a_hidden_result_is_not_rendered(server, tmp_path, share, rules, text, is_anonymous):
    await let_anonymous(server, SOME + rules)
    secret = "" if is_anonymous else await token(server, SOME + rules)
    share()
    with pytest.RaisesGroup(Forbidden):
        await rendered(server.address, secret, tmp_path, text)
    assert not (tmp_path / "out").exists()


async def test_refused_queries_are_repeated_in_turns(server, tmp_path):
    """All of them follow once the first one is allowed."""
    text, pauses, go_on = NUMBERS % "kv('app/s' ~ n ~ '/port', '')", [], asyncio.Event()
    looping = loop_of(server.address, await token(server, NODES), tmp_path, text, once=False)
    async with looping as (loop, paths), asyncio.TaskGroup() as tasks:
        loop._client.pause = lambda number: pauses.append(number) or go_on.wait()
        tasks.create_task(loop.run())
        await eventually(lambda: len(paths) >= ROWS + 2 and pauses)
        await put_policy(server, SOME)
        assert len(pauses) == 1
        go_on.set()
        await eventually((tmp_path / "out").exists)
        loop.stop()


@pytest.mark.parametrize("at_agent", [False, True])
async def test_each_change_costs_few_requests(server, tmp_path, share, monkeypatch, at_agent):
    monkeypatch.setattr("raftreg_cli.template.functions._PAGE_SIZE", ROWS // 2)
    monkeypatch.setattr("raftreg_cli.template.functions._PAUSE_S_MAX", 0)
    share()
    out, secret = tmp_path / "out", await token(server, SOME + NODES)
    async with (
        agent_at(server) as agent,
        RegistryClient(server.address, token=MANAGEMENT) as admin,
        loop_of(
            agent.http_address if at_agent else server.address,
            secret,
            tmp_path,
            TEMPLATES[0],
            once=False,
        ) as (loop, paths),
        asyncio.TaskGroup() as group,
    ):
        group.create_task(loop.run())
        await eventually(out.exists)
        moved = {"Node": "n2", "Address": "10.9.9.9"}
        for change, mark, is_there in (
            (lambda: register(admin, "s9", Port=4711), "4711", True),
            (lambda: register(admin, "s9", status="critical", Port=4711), "4711", False),
            (lambda: register(admin, "snew"), "id='snew'", True),
            (lambda: admin.catalog.register(moved), "10.9.9.9", True),
            (lambda: put_policy(server, SOME.replace('"s"', '""') + NODES), "private", True),
        ):
            paths.clear()
            await change()
            await eventually(lambda: (mark in out.read_text()) == is_there)  # noqa: B023
            assert len(paths) < ROWS / 2
        loop.stop()


def test_the_deepest_folders_that_are_few_replace_keys():
    loop = [Key(f"app/ports/{n}/http") for n in range(500)]
    assert shared.replacing([*loop, Key("a"), Key("b/c")]) == {
        *(Tree("app/ports/"), Key("a"), Key("b/c"))
    }
    assert shared.replacing([Key(f"{n}/port") for n in range(500)]) == {Tree("")}

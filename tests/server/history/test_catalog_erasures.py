"""An erasure of a service or a host leaves no secret on any path, and touches nothing else."""

from random import Random

import pytest

from raftreg.core.commands import Deregister, Register
from raftreg.core.history import erasures, rules
from raftreg.core.history.rules import HistoryErase, HistoryEraseCatalog
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg.schema.catalog.node_sync import RowCause
from raftreg.server.history import exchange
from raftreg.server.history.file import WITHHELD
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.history.rig import blocked, catalog_command, on_disk, put, sync, texts
from tests.server.history.test_causes import lock
from tests.server.history.test_files import exchange_all, server
from tests.support.properties import examples

ERASE = "/v1/history/catalog"


def register(name, secret, **check):
    row = ServiceInstance(node="n1", id=name, name=name, meta={"password": secret})
    failing = Check(node="n1", **{"check_id": name, "service_id": name, "output": secret, **check})
    return Register(node=Node(name="n1", address="::1"), service=row, checks=(failing,))


async def leak(api, *commands):
    """Apply commands and remove their host. Return the index before the removal."""
    *_, index = [(await api.server.write(each)).index for each in commands]
    await api.server.write(Deregister(node="n1"))
    return index


async def everything(api, directory, index):
    paths = ("history", "history/why/web", f"health/service/web?sidecars&at={index}")
    shown = [await api.ask("GET", f"/v1/{path}", **by(MANAGEMENT)) for path in paths]
    return str([body for _, body, _ in shown]) + on_disk(directory / "history").decode("latin-1")


async def test_a_secret_of_a_service_is_gone_from_every_path(api, tmp_path):
    await api.server.write(register("db", "precious"))
    await lock(api)
    await sync(api, "n1", {"check_id": "http", "output": "hunter2"})
    await sync(api, "n1", services=(), full=True, causes={"service web": RowCause(cause="timeout")})
    mode = {"check_id": "_service_maintenance:Web", "notes": "hunter2"}
    secrets = register("Web", "hunter2" * 999, **mode), register("web-sidecar-proxy", "hunter2")
    index = await leak(api, *secrets, register("db", "precious"), put("web", b"1"), put("web"))
    assert "hunter2" in str(await api.json("GET", "/v1/history/why/web"))
    assert await api.json("DELETE", f"{ERASE}?service=WEB") == ["WEB", "WEB-sidecar-proxy"]
    assert "hunter2" not in await everything(api, tmp_path, index)
    status, text, _ = await api.ask("GET", f"/v1/health/service/web?at={index}")
    assert (status, "erased" in text) == (410, True)
    assert "precious" in str(await api.json("GET", f"/v1/health/service/db?at={index}"))
    assert await api.json("GET", f"/v1/kv/web?raw&at={index - 1}") == "1"
    timeline = await texts(api, "service=web")
    assert 'web on n1: check "http" is critical: (erased)' in timeline
    assert timeline[-1] == "erased the former rows of service WEB"


async def test_a_host_and_its_services_are_erased_apart(api, tmp_path):
    own = register("db", "precious", check_id="disk", service_id="", output="hunter2")
    index = await leak(api, own, register("db", "precious"))
    assert await api.json("DELETE", f"{ERASE}?node=N1") == ["N1"]
    found = await everything(api, tmp_path, index)
    assert ("hunter2" in found, "is critical: precious" in found) == (False, True)


async def test_a_token_erases_only_what_it_may_write(api, tmp_path):
    index = await leak(api, register("web", "hunter2"), register("web-sidecar-proxy", "precious"))
    await turn_on(api)
    rules = 'service "web" { policy = "write" } service_prefix "" { policy = "read" }'
    owner = by(await token(api, rules))
    for query in ("service=db", "service=web-sidecar-proxy", "node=n1", "service=web&node=n1"):
        assert (await api.ask("DELETE", f"{ERASE}?{query}", **owner))[0] in (400, 403)
    assert await api.json("DELETE", f"{ERASE}?service=web", **owner) == ["web"]
    found = await everything(api, tmp_path, index)
    assert ("hunter2" in found, "precious" in found) == (False, True)


@pytest.mark.parametrize("query", ["", "service=", "node=" + "x" * 1025])
async def test_an_erasure_needs_a_valid_name(api, query):
    assert (await api.ask("DELETE", f"{ERASE}?{query}"))[0] == 400


@pytest.mark.parametrize("of_keys", [False, True])
async def test_only_missed_erasures_of_the_catalog_withhold_its_past(api, monkeypatch, of_keys):
    monkeypatch.setattr(rules, "ERASURES_MAX", 1)
    monkeypatch.setattr(erasures, "BACKLOG_BYTES_MAX", 0)
    index = await leak(api, register("web", "hunter2"))
    async with blocked(api.server.history):
        for name in ("web", "a", "b"):
            keys = HistoryErase(key=name, recurse=False)
            rows = HistoryEraseCatalog(kind="service", names=(name,))
            await api.server.write(keys if of_keys else rows)
    _, body, _ = await api.ask("GET", f"/v1/health/service/web?at={index}")
    assert ("hunter2" if of_keys else WITHHELD) in str(body)
    assert ("hunter2" in str(await texts(api))) == of_keys


def command(rng):
    name, secret = rng.choice(("web", "db")), rng.randbytes(8).hex()
    erase = HistoryEraseCatalog(kind="service", names=(name,))
    write = register(name, secret, status=rng.choice([*Status]))
    of_host = HistoryEraseCatalog(kind="node", names=("n1",))
    return rng.choices((write, catalog_command(rng), erase, of_host), (4, 3, 2, 1))[0]


@pytest.mark.parametrize("seed", range(examples(8)))
async def test_a_server_with_absences_ends_with_the_records_of_the_others(
    tmp_path, monkeypatch, seed
):
    monkeypatch.setattr(rules, "ERASURES_MAX", 1)
    monkeypatch.setattr(exchange, "PARCEL_BYTES", 600)
    rng = Random(seed)
    async with server(tmp_path / "a") as flaky, server(tmp_path / "b") as steady:
        for _ in range(10):
            log = [command(rng) for _ in range(8)]
            steady.apply(*log)
            flaky.apply(*log, is_recorded=rng.random() < 0.5)
            flaky.machine.restore(steady.machine.snapshot())
            if rng.random() < 0.4:
                await exchange_all(flaky, steady)
                assert await flaky.content("catalog") == await steady.content("catalog")
                assert not flaky.recorder.coverage().failure


async def test_no_copy_stays_in_a_file_with_many_records(tmp_path):
    rng = Random(1)
    async with server(tmp_path) as one:
        for number in range(1500):
            name, secret = rng.choice((("web", "hunter2"), ("db", "precious")))
            one.apply(register(name, f"{number}{secret * rng.randint(1, 40)}"))
        _, before = await one.content("catalog")
        one.apply(HistoryEraseCatalog(kind="service", names=("web",)))
        _, after = await one.content("catalog")
        assert b"hunter2" not in on_disk(tmp_path)
    assert len(before) == len(after)
    assert all(
        old == new for old, new in zip(before, after, strict=True) if old[0].service != "web"
    )

"""What commands and the clients' methods ask for, in a registry and in one ten times as large.

The calls are those of the benchmark `operations`. The work of servers has a test of its own.
"""

import contextlib
import inspect
from collections import Counter
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

import raftreg.service
from bench.holds.store import Size
from bench.operations import clients, commands
from bench.operations.clusters import filled
from bench.operations.operation import Operation
from bench.operations.site import Site
from bench.systems import Raftreg
from raftreg.client import RegistryClient, sync
from raftreg.client.http import HttpTransport
from raftreg.dataplane.client import api as mesh
from raftreg.dataplane.client import sync as sync_mesh
from raftreg.service.httpx import MeshTransport
from raftreg.service.requests import MeshAdapter
from raftreg_cli.processes import logs, process
from tests.cli.test_every_command import LEAVES

SMALL = Size(keys=100, services=30, instances=5, local=2, sessions=5, tokens=20, entries=20)
#: Further requests that the larger registry may need: lists come in pages or batches.
PAGES_MAX = 3
#: About the size of the head of a response.
HEAD_BYTES = 200
#: They need a main thread, so they run as processes, whose requests are not counted.
WITH_SIGNALS = frozenset({"raftreg lock", "raftreg run"})
#: Operations that miss their goal, with the cause.
MISSES = {
    "raftreg why": "reads the entries of all edges, and the one that lists all outside services",
    "raftreg external add": "rewrites the one entry that lists all outside services",
    "raftreg external remove": "likewise",
    "raftreg edge add": "reads the names of all services, to warn of a mistyped one",
    "raftreg edge list": "asks where each edge runs; a list of all services would cost more",
}


def _names(reasons: dict[str, str]) -> list[str]:
    return ", ".join(reasons.values()).split(", ")


def test_every_command_is_timed_or_has_a_reason():
    names = (each.name for each in commands.operations() if ", " not in each.name)
    timed = [name.removeprefix("raftreg ") for name in names]
    assert sorted(timed + _names(commands.NOT_TIMED)) == sorted(LEAVES)


def _methods(value: object, prefix: str = "") -> Iterator[str]:
    """Yield the names of the public methods of a class or a client, and of a client's parts."""
    for name, member in inspect.getmembers(value):
        if name.startswith("_"):
            continue
        if inspect.isroutine(member):
            if member.__module__.startswith("raftreg"):
                yield prefix + name
        elif type(member).__name__.endswith("API") or isinstance(member, sync._BlockingAPI):
            yield from _methods(member, f"{prefix}{name}.")


def test_every_method_is_timed_or_has_a_reason():
    with sync.RegistryClient("127.0.0.1:1") as blocking:
        found = {
            *_methods(RegistryClient("127.0.0.1:1"), "client."),
            *_methods(blocking, "blocking client."),
            *_methods(mesh.MeshClient, "MeshClient."),
            *_methods(sync_mesh.MeshClient, "blocking MeshClient."),
            *_methods(MeshTransport, "MeshTransport."),
            *_methods(MeshAdapter, "MeshAdapter."),
            *_methods(raftreg.service),
        }
    timed = {each.name for each in clients.operations()}
    left = {name.removeprefix("blocking ").removeprefix("client.") for name in found - timed}
    assert (timed - found, left) == (set(), set(_names(clients.NOT_TIMED)))


@pytest.fixture
def traffic(monkeypatch) -> Counter[str]:
    """Counts the requests of this process to registries, and the unpacked bytes of responses."""
    counts = Counter[str]()
    send = HttpTransport.send

    async def counted(self, base, request):
        response = await send(self, base, request)
        counts.update(requests=1, bytes=HEAD_BYTES + len(response.body))
        return response

    monkeypatch.setattr(HttpTransport, "send", counted)
    # Commands run in a thread, which can't handle signals.
    monkeypatch.setattr(
        process, "stop_on_signals", lambda *_, **__: contextlib.nullcontext(process.Stop())
    )
    monkeypatch.setattr("raftreg_cli.call.CONNECT_S_MAX", 60.0)  # the machine may be busy
    monkeypatch.setattr(logs, "configure", lambda *_, **__: None)
    return counts


@pytest.fixture
async def sites(tmp_path):
    """Two clusters with TLS and tokens; the second is ten times as large."""
    async with (
        filled(tmp_path, Raftreg(), SMALL, secured=True) as (small, _),
        filled(tmp_path, Raftreg(), SMALL.times(10), secured=True) as (large, _),
    ):
        yield small, large


async def _traffic_of(operation: Operation, site: Site, traffic: Counter[str]) -> Counter[str]:
    if operation.name not in WITH_SIGNALS:
        site = replace(site, program=())
    kept = site.new_call()
    if operation.before:
        await operation.before(site, kept)
    before = traffic.copy()
    await operation.run(site, kept)
    found = traffic - before
    if operation.after:
        await operation.after(site, kept)
    return found


@pytest.mark.system
async def test_requests_and_bytes_grow_no_more_than_the_job(sites, traffic):
    missed = {}
    for operation in *clients.operations(), *commands.operations():
        small, large = [await _traffic_of(operation, site, traffic) for site in sites]
        if (
            large["requests"] > small["requests"] + PAGES_MAX
            or large["bytes"] > small["bytes"] * operation.scope.value
        ):
            missed[operation.name] = f"{dict(small)}, then {dict(large)}"
    assert {name: text for name, text in missed.items() if name not in MISSES} == {}
    assert MISSES.keys() - missed.keys() == set(), "these meet their goal now"

"""A write of entries compiles only the chains that it can break, and within a budget."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core import levels
from raftreg.core.commands import ConfigBatch, ConfigDelete, ConfigSet, IntentionSet
from raftreg.core.config import entry_graph, entry_writes, intentions
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.limits import rules as limits
from raftreg.core.results import Refused
from raftreg.model import ConfigEntry
from tests.core.config.test_batch import put
from tests.core.config.test_chain import SERVICES, entries, refusal_of
from tests.core.registry_rig import Registry

HALVES = [{"Weight": 50, "ServiceSubset": "v1"}, {"Weight": 50, "ServiceSubset": "v2"}]


def defaults(protocol: str, **config: Any) -> ConfigSet:
    """Return a write of the proxy-defaults."""
    body = {"Config": {"protocol": protocol, **config}}
    return ConfigSet(entry=ConfigEntry(kind="proxy-defaults", name="global", body=body))


def calls_of(monkeypatch: pytest.MonkeyPatch, module: object, name: str) -> list[object]:
    """Return a list that gets an item with each call of a function."""
    calls: list[object] = []
    function = getattr(module, name)

    def counted(*args: Any, **options: Any) -> Any:
        calls.append(args)
        return function(*args, **options)

    monkeypatch.setattr(module, name, counted)
    return calls


@pytest.fixture
def mesh() -> Registry:
    """Return a registry with 200 split services, which all fail over to `hub`."""
    registry = Registry()
    registry.run(defaults("http"))
    registry.run(put("resolver", "hub", ConnectTimeout="1s"))
    for number in range(200):
        failover = {"*": {"Service": "hub"}}
        resolver = put("resolver", f"s{number}", Subsets={"v1": {}, "v2": {}}, Failover=failover)
        splitter = put("splitter", f"s{number}", Splits=HALVES)
        assert registry.run(ConfigBatch(operations=(resolver, splitter))) is True
    return registry


def test_a_write_compiles_only_the_chains_that_it_can_break(
    mesh: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    compiled = calls_of(monkeypatch, entry_graph, "compile_chain")
    assert mesh.run(defaults("http", other=1)) is True
    assert mesh.run(defaults("grpc")) is True
    assert not compiled
    assert 'chain "s0" uses a protocol "tcp"' in mesh.refusal(defaults("tcp"))
    assert len(compiled) == 2
    assert mesh.run(put("resolver", "hub", ConnectTimeout="2s")) is True
    assert len(compiled) == 3


@given(
    st.lists(entries, max_size=10),
    st.lists(entries, max_size=2),
    st.sampled_from(["tcp", "http", "grpc"]),
    st.sampled_from(["tcp", "http", "grpc"]),
)
def test_no_accepted_write_breaks_a_chain(
    stored: list[ConfigEntry], written: list[ConfigEntry], before: str, after: str
) -> None:
    """Also among entries that nobody has validated, as after a restore."""
    registry = Registry()
    table = registry.state.config = ConfigTable([*stored, defaults(before).entry])
    valid = [name for name in SERVICES if refusal_of(table, name) is None]
    registry.run(ConfigBatch(operations=(defaults(after), *(ConfigSet(entry=e) for e in written))))
    assert [refusal_of(table, name) for name in valid] == [None] * len(valid)


def test_the_chains_of_one_write_have_a_budget() -> None:
    """Each chain in a row of redirects follows all later ones: the work is quadratic."""
    row = [put("resolver", f"s{n}", Redirect={"Service": f"s{n + 1}"}) for n in range(200)]
    registry = Registry()
    assert "too many references" in registry.refusal(ConfigBatch(operations=tuple(row)))
    assert (len(registry.state.config), registry.state.size_bytes) == (0, 0)
    registry.state.level = levels.FIRST
    assert registry.run(ConfigBatch(operations=tuple(row))) is True
    registry.state.level = levels.NEWEST
    for write in row:
        assert registry.run(ConfigDelete(kind=write.entry.kind, name=write.entry.name)) is True


def test_a_dry_run_compiles_one_chain_in_each_step(
    mesh: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    compiled = calls_of(monkeypatch, entry_graph, "compile_chain")
    writes = tuple(put("defaults", f"s{number}", Protocol="http") for number in range(200))
    steps = entry_writes.dry_run(mesh.state, ConfigBatch(operations=writes))
    assert {len(compiled) for _ in steps} == set(range(201))


def test_intentions_are_found_without_reading_others(monkeypatch: pytest.MonkeyPatch) -> None:
    registry = Registry()
    for number in range(50):
        for source, destination in ((f"s{number}", "db"), ("Web", f"d{number}")):
            write = IntentionSet(source=source, destination=destination, action="allow")
            assert registry.run(write) is True
    built, table = calls_of(monkeypatch, intentions, "_intention"), registry.state.config
    assert registry.run(IntentionSet(source="*", destination="db", action="deny", id="i")) is True
    assert not built
    found = [
        intentions.by_id(table, "i"),
        intentions.exact(table, "s7", "db"),
        intentions.deciding(table, "WEB", "D7"),
        intentions.deciding(table, "web", "db"),
        *intentions.matching_source(table, "s7"),
    ]
    assert [each and each.source for each in found] == ["*", "s7", "Web", "*", "s7", "*"]
    assert len(built) == len(found)


def test_the_intentions_of_a_service_are_limited_at_both_routes() -> None:
    registry = Registry()
    sources = [{"Name": f"s{number}", "Action": "allow"} for number in range(4097)]
    many = put("intentions", "db", Sources=sources)
    for command in (many, ConfigBatch(operations=(many,))):
        assert "intentions of a service: 4097, the limit is 4096" in registry.refusal(command)
    text = "x" * (limits.INTENTIONS_BYTES_MAX * 2 // 5)
    permissions = ({"Action": "deny", "HTTP": {"PathPrefix": "/" + text}},)
    registry.run(defaults("http"))
    results = [
        registry.run(IntentionSet(source=name, destination="db", permissions=permissions))
        for name in "abac"
    ]
    assert results[:3] == [True] * 3
    assert isinstance(results[3], Refused)
    assert "bytes in the intentions of a service" in results[3].message

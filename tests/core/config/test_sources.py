"""Versions of an intentions entry share their sources: a write only works on those it changes."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core import reads
from raftreg.core.commands import Command, ConfigSet, IntentionDelete, IntentionSet
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.limits.sizes import size_of
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.view.delta import ConfigDelta, decode_config, encode_config
from raftreg.model import ConfigEntry
from tests.core.config.test_batch import drop, put
from tests.core.registry_rig import Registry
from tests.core.test_every_command import Servers, assert_equal
from tests.speed.counter import count

KEY = (SERVICE_INTENTIONS, "db")
GET = {"Action": "allow", "HTTP": {"Methods": ["GET"]}}

names = st.sampled_from(["a", "A", "b", "c", "*", "a*"])
peers = st.sampled_from(["", "", "east", "East"])
ids = st.sampled_from(["", "", "1", "2"])
sources = st.fixed_dictionaries(
    {"Name": names, "Action": st.sampled_from(["allow", "deny"])},
    optional={"Peer": peers, "LegacyID": ids},
)
commands = st.one_of(
    st.builds(
        IntentionSet,
        source=names,
        destination=st.just("db"),
        peer=peers,
        id=ids,
        update=st.sampled_from([False, False, True]),
        action=st.sampled_from(["allow", "deny", ""]),
        permissions=st.sampled_from([(), (), (GET,)]),
    ),
    st.builds(IntentionDelete, source=names, destination=st.just("db"), peer=peers, id=ids),
    st.builds(lambda each: put("intentions", "db", Sources=each), st.lists(sources, max_size=4)),
    st.sampled_from([put("defaults", "db", Protocol="http"), drop("defaults", "db")]),
)


def received(table: ConfigTable) -> ConfigDelta:
    """Return the entry of `db` as an agent decodes it."""
    row = encode_config(ConfigDelta(*KEY, table.packed(KEY)))
    return decode_config(msgspec.msgpack.encode([row]))[0]


@given(st.lists(sources, max_size=5), st.lists(commands, min_size=4, max_size=16))
def test_sharing_changes_no_result(stored: list[Any], script: list[Command]) -> None:
    """A server that has just started checks all sources. Nobody has validated the first ones."""
    state = Registry().state
    state.config[KEY] = ConfigEntry(kind=KEY[0], name=KEY[1], body={"Sources": stored})
    servers, view = Servers(b"".join(snapshot(state))), ConfigTable(state.config.values())
    for command in script:
        servers.apply(command)
        table = servers.state.config
        assert table.size_bytes == sum(map(size_of, table.values()))
        view.apply_delta(received(table))
        assert view.get(KEY) == table.get(KEY)
        assert_equal(view.sources, table.sources)


def beside(others: int) -> Registry:
    """Return a registry in which `db` has this many sources, one with an id, and the wildcard."""
    registry = Registry()
    listed = [{"Name": f"s{number}", "Permissions": [GET]} for number in range(others)]
    for command in (
        put("defaults", "db", Protocol="http"),
        put("intentions", "db", Sources=[*listed, {"Name": "*", "Action": "deny"}]),
        IntentionSet(source="old", destination="db", action="deny", id="i"),
    ):
        assert registry.run(command) is True
    return registry


def assert_flat(bytecodes: Callable[[int], int]) -> None:
    """Assert that ten times as many other rows add hardly any bytecodes."""
    bytecodes(100)  # fills the caches of modules
    assert bytecodes(1000) < 1.1 * bytecodes(100)


@pytest.mark.parametrize(
    "command",
    [
        IntentionSet(source="new", destination="db", action="allow"),
        IntentionSet(source="new", destination="db", action="allow", id="j"),
        IntentionSet(source="s50", destination="db", action="allow"),
        IntentionSet(source="s50", destination="db", action="allow", peer="east"),
        IntentionSet(source="*", destination="db", action="allow"),
        IntentionSet(source="renamed", destination="db", action="allow", id="i", update=True),
        IntentionDelete(source="s50", destination="db"),
        IntentionDelete(id="i"),
    ],
)
def test_a_write_of_one_intention_costs_the_same_beside_many(command: Command) -> None:
    def bytecodes(others: int) -> int:
        registry, results = beside(others), []
        view = ConfigTable([received(registry.state.config).entry])

        def write() -> None:
            results.append(registry.run(command))
            view.apply_delta(received(registry.state.config))

        total = count(write).total()
        assert results == [True]
        return total

    assert_flat(bytecodes)


def test_one_entry_and_the_index_of_its_kind_cost_the_same_beside_many_entries() -> None:
    def bytecodes(others: int) -> int:
        registry = Registry()
        for number in range(others):
            registry.run(IntentionSet(source="web", destination=f"s{number}", action="allow"))
            listeners = [{"Port": 80, "Services": [{"Name": f"s{number}"}]}]
            if number % 10 == 0:
                body = {"Listeners": listeners}
                gateway = ConfigEntry(kind="ingress-gateway", name=f"g{number}", body=body)
                assert registry.run(ConfigSet(entry=gateway)) is True
        entry: ConfigSet = put("intentions", "db", Sources=[{"Name": "web", "Action": "deny"}])

        def write_and_read() -> None:
            assert registry.run(entry) is True
            assert reads.config_index(registry.state, SERVICE_INTENTIONS) == registry.state.index

        return count(write_and_read).total()

    assert_flat(bytecodes)

"""Configuration entries: repeated writes, unknown fields, negative timeouts and letter case."""

from typing import Any

import pytest

from raftreg.core import levels, reads
from raftreg.core.commands import ConfigDelete, ConfigSet
from raftreg.core.results import Refused
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.state import State
from raftreg.model import ConfigEntry
from tests.core.registry_rig import Registry


def put(kind: str, **body: Any) -> ConfigSet:
    """A write of the entry "web" of a kind."""
    return ConfigSet(entry=ConfigEntry(kind=kind, name="web", body=body))


HTTP = put("service-defaults", Protocol="http")


def test_an_entry_written_again_as_it_is_keeps_its_index() -> None:
    registry = Registry()
    assert registry.run(HTTP) is True
    written = registry.state.index
    assert registry.run(HTTP) is True
    entry = registry.state.config["service-defaults", "web"]
    assert entry.modify_index == written
    assert len(reads.config_versions(registry.state, "service-defaults", "web").value) == 1


def test_an_entry_that_counts_for_nothing_counts_again_once_it_is_written() -> None:
    """A restored snapshot may hold entries that break a chain; their index rises then."""
    registry = Registry()
    registry.run(HTTP)
    registry.state.config.deactivate(("service-defaults", "web"))
    assert registry.state.config.protocol("web") == "tcp"
    registry.run(HTTP)
    assert registry.state.config.protocol("web") == "http"


ROUTES = put("service-router", Routes=[{}, {"Destination": {"RequestTimeout": "-1s"}}])
IDLE = put("service-router", Routes=[{"Destination": {"IdleTimeout": "-1ns", "NumRetries": 1}}])
RESOLVER = put("service-resolver", RequestTimeout="-1s")


@pytest.mark.parametrize("kind", ["service-defaults", "service-resolver", "proxy-defaults"])
def test_unknown_fields_are_ignored_whatever_they_hold(kind: str) -> None:
    """Entries of a later version may have any; `apply` must not fail on them."""
    entry = ConfigEntry(
        kind=kind, name="global" if kind == "proxy-defaults" else "web", body={"Routes": [1]}
    )
    assert Registry().run(ConfigSet(entry=entry)) is True


@pytest.mark.parametrize("command", [ROUTES, IDLE, RESOLVER])
def test_a_negative_timeout_is_no_limit(command: ConfigSet) -> None:
    """As Consul reads it; it is kept as it was written."""
    registry = Registry()
    registry.run(HTTP)
    assert registry.run(command) is True
    assert registry.state.config[command.entry.kind, "web"].body == command.entry.body


def test_a_negative_connect_timeout_stays_wrong() -> None:
    """A connection that may take for ever is no use to anybody."""
    registry = Registry()
    assert isinstance(registry.run(put("service-resolver", ConnectTimeout="-1s")), Refused)


def entry(kind: str, name: str, **body: Any) -> ConfigSet:
    """A write of an entry."""
    return ConfigSet(entry=ConfigEntry(kind=kind, name=name, body=body))


SPLIT = entry("service-splitter", "web", Splits=[{"Weight": 100.0}])


def test_a_chain_uses_entries_in_any_letter_case() -> None:
    """Services are found in any letter case."""
    registry = Registry()
    assert registry.run(entry("service-defaults", "Web", Protocol="http")) is True
    assert registry.run(SPLIT) is True
    assert registry.state.config.protocol("WEB") == "http"


@pytest.mark.parametrize("spelled", ["Web", "web"])
def test_what_a_chain_needs_stays_whatever_its_letter_case(spelled: str) -> None:
    """Also where another service's chain leads there."""
    registry = Registry()
    defaults = entry("service-defaults", "Web", Protocol="http")
    assert registry.run(defaults) is True
    assert registry.run(entry("service-defaults", "shop", Protocol="http")) is True
    route = entry("service-router", "shop", Routes=[{"Destination": {"Service": spelled}}])
    assert registry.run(route) is True
    assert "protocol" in registry.refusal(entry("service-defaults", "Web", Protocol="tcp"))
    assert "can't be deleted" in registry.refusal(ConfigDelete(kind="service-defaults", name="Web"))
    assert registry.run(ConfigDelete(kind="service-router", name="shop")) is True
    assert registry.run(ConfigDelete(kind="service-defaults", name="Web")) is True


def test_a_restored_state_follows_the_level_of_its_cluster() -> None:
    """Whatever the level of the one that made the snapshot."""
    registry = Registry(levels.FIRST)
    registry.run(entry("service-defaults", "Web", Protocol="http"))
    newer = State()
    newer.level = levels.NEWEST
    newer.replace_content(restore(snapshot(registry.state)))
    assert newer.config.protocol("web") == "http"

"""Entries written together: all or none, judged as a whole; and what a refusal says."""

from typing import Any

import pytest

from raftreg.core import reads
from raftreg.core.commands import ConfigBatch, ConfigDelete, ConfigSet
from raftreg.core.config import entry_writes
from raftreg.core.config.entry_history import Stamp
from raftreg.core.results import Refused
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import ConfigEntry
from raftreg.runtime.steps import at_once
from tests.core.registry_rig import Registry


def put(kind: str, name: str, **body: Any) -> ConfigSet:
    """A write of an entry."""
    return ConfigSet(entry=ConfigEntry(kind=f"service-{kind}", name=name, body=body))


def drop(kind: str, name: str) -> ConfigDelete:
    """A deletion."""
    return ConfigDelete(kind=f"service-{kind}", name=name)


SUBSETS = put("resolver", "web", Subsets={"v1": {}, "v2": {}})
SPLIT = put(
    "splitter",
    "web",
    Splits=[{"Weight": 90.0, "ServiceSubset": "v1"}, {"Weight": 10.0, "ServiceSubset": "v2"}],
)
HTTP = put("defaults", "web", Protocol="http")


def batch(*operations: ConfigSet | ConfigDelete) -> ConfigBatch:
    """All of them at once."""
    return ConfigBatch(operations=operations, stamp=Stamp(author="ann"))


def test_entries_that_need_each_other_come_and_go_together() -> None:
    """In whatever order they are named, at one index."""
    registry = Registry()
    assert registry.run(batch(SPLIT, SUBSETS, HTTP)) is True
    state = registry.state
    assert {row.modify_index for row in state.config.values()} == {state.index}
    for kind, name in state.config:
        (version,) = reads.config_versions(state, kind, name).value
        assert (version.revision, version.stamp.author) == (state.index, "ann")
    assert registry.run(batch(drop("defaults", "web"), drop("splitter", "web"))) is True
    assert list(state.config) == [("service-resolver", "web")]


def test_one_that_can_t_be_keeps_all_from_taking_effect() -> None:
    """The refusal tells which; not even the order of the table is another one."""
    registry = Registry()
    registry.run(batch(put("defaults", "api"), HTTP))
    image = b"".join(snapshot(registry.state))
    for operations, text in (
        ((SUBSETS, put("splitter", "web", Splits=[{"Weight": 99.0}])), "Operations[1]: service-sp"),
        ((put("resolver", "x"), SPLIT), "Operations[1]: service-splitter"),
        ((put("resolver", "x"), put("resolver", "x")), "Operations[1]: service-resolver"),
        (
            (SUBSETS, ConfigSet(entry=HTTP.entry, cas=99)),
            'Operations[1]: service-defaults "web" is not at index 99',
        ),
        ((SUBSETS, SPLIT, drop("defaults", "web")), "does not permit advanced routing"),
    ):
        result = registry.run(batch(*operations))
        assert isinstance(result, Refused)
        assert text in result.message
    registry.state.index -= 5
    assert b"".join(snapshot(registry.state)) == image


def test_a_batch_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """In itself, and by the number of entries that there may be."""
    monkeypatch.setattr(entry_writes, "OPERATIONS_MAX", 2)
    monkeypatch.setattr(entry_writes, "ENTRIES_MAX", 1)
    registry = Registry()
    three = batch(drop("defaults", "a"), drop("defaults", "b"), drop("defaults", "c"))
    assert "more than 2" in registry.refusal(three)
    assert "already" in registry.refusal(batch(put("defaults", "a"), put("defaults", "b")))


def test_a_dry_run_changes_nothing() -> None:
    """It tells what the batch would come to, and where it would fail."""
    registry = Registry()
    registry.run(HTTP)
    image = b"".join(snapshot(registry.state))
    trial, result = at_once(entry_writes.dry_run(registry.state, batch(SPLIT, SUBSETS)))
    assert result is True
    assert ("service-splitter", "web") in trial.config
    _, result = at_once(entry_writes.dry_run(registry.state, batch(SPLIT)))
    assert isinstance(result, Refused)
    _, result = at_once(entry_writes.dry_run(registry.state, batch(drop("defaults", "web"))))
    assert result is True
    assert b"".join(snapshot(registry.state)) == image


ROUTE = {"Destination": {"Service": "api", "ServiceSubset": "v1"}}


@pytest.mark.parametrize(
    ("there", "wanted", "text"),
    [
        ((), SPLIT, 'service-splitter "web": Splits[0].ServiceSubset: service "web" does not have'),
        (
            (),
            put("router", "web", Routes=[{}, ROUTE]),
            'service-router "web": Routes[1].Destination.ServiceSubset: service "api" does not',
        ),
        (
            (),
            put("resolver", "web", Failover={"*": {"Targets": [{"Service": "tcp"}]}}),
            "service-resolver \"web\": Failover['*'].Targets[0].Service: discovery chain",
        ),
        (
            (SUBSETS, SPLIT),
            put("resolver", "web", Subsets={"v2": {}}),
            'service-resolver "web": Subsets: service "web" does not have a subset named "v1"',
        ),
        (
            (SUBSETS, SPLIT),
            drop("resolver", "web"),
            'service-resolver "web" can\'t be deleted: service "web" does not have a subset',
        ),
        (
            (SUBSETS, SPLIT),
            put("defaults", "web", Protocol="tcp"),
            'service-defaults "web": Protocol: discovery chain "web" uses a protocol "tcp"',
        ),
        (
            (put("resolver", "api", Redirect={"Service": "web"}),),
            put("resolver", "web", Redirect={"Service": "api"}),
            'service-resolver "web": Redirect.Service: detected circular resolver redirect',
        ),
        (
            (put("splitter", "api", Splits=[{"Weight": 100.0, "Service": "web"}]),),
            put("splitter", "web", Splits=[{"Weight": 50.0}, {"Weight": 50.0, "Service": "api"}]),
            'service-splitter "web": Splits[1].Service: detected circular reference',
        ),
        (
            (put("resolver", "api", ConnectTimeout="1s", Subsets={"v1": {}}),),
            put("defaults", "api", Protocol="http", ExternalSNI="x.example"),
            'service-defaults "api": ExternalSNI: service "api" has an external SNI set',
        ),
        (
            (put("router", "shop", Routes=[{"Destination": {"Service": "api"}}]),),
            put("defaults", "api", Protocol="grpc"),
            'service-defaults "api": Protocol: discovery chain "shop" uses inconsistent protocols',
        ),
        (
            (put("resolver", "api", Subsets={"v1": {}}), put("router", "shop", Routes=[ROUTE])),
            put("resolver", "api", Subsets={}),
            'does not have a subset named "v1" (in the chain of service "shop")',
        ),
    ],
)
def test_a_refusal_names_the_entry_and_the_field(
    there: tuple[ConfigSet, ...], wanted: ConfigSet | ConfigDelete, text: str
) -> None:
    """Of the change that was asked for, whoever's chain would break."""
    registry = Registry()
    for name in ("web", "api", "shop"):
        assert registry.run(put("defaults", name, Protocol="http")) is True
    for each in there:
        assert registry.run(each) is True
    assert text in registry.refusal(wanted)

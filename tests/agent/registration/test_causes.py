"""The causes that syncs carry: each belongs to one change."""

from collections.abc import Callable
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from raftreg.errors import NotProposed, RaftregError, TooLarge, UnknownOutcome
from raftreg.model import Node, Status
from raftreg.runtime.clock import SystemClock
from raftreg.schema.catalog.node_sync import NodeSyncRequest, RowCause
from raftreg.schema.catalog.service_definition import service_definition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.registration import causes
from raftreg_agent.registration.causes import ANTI_ENTROPY, TIMEOUT, UNKNOWN
from raftreg_agent.registration.ledger import SyncLedger
from raftreg_agent.registration.registrar import Registrar
from raftreg_agent.registration.state import LocalState, Source

ANN, BOB = RowCause(accessor="ann"), RowCause(accessor="bob")


class Host:
    """The registrations of a host, and the client of their registrar."""

    def __init__(self) -> None:
        self.ledger = SyncLedger()
        self.state = LocalState(Node(name="n1", address="127.0.0.1"), self.ledger)
        self.registrar = Registrar(self, self.ledger, self.state, SystemClock(), Random(1))

    def register(self, name: str, by: RowCause, **check: str) -> None:
        """Register an instance with a TTL check of the same id."""
        body = {"Name": name, "Check": {"CheckID": name, "TTL": "9s", "Status": "passing", **check}}
        with self.state.causes.by(by):
            self.state.put_service(service_definition(body, node="n1"), Source.API, 0.0)

    def remove(self, name: str, by: RowCause) -> None:
        """Remove an instance."""
        with self.state.causes.by(by):
            self.state.remove_service(name)

    async def request(self, *_: str, data: bytes, **__: Any) -> Any:
        """Receive a sync."""
        self.sent = msgspec.msgpack.decode(data, type=NodeSyncRequest).causes
        if isinstance(error := self.meanwhile(), RaftregError):
            raise error
        return SimpleNamespace(json=lambda _: True)

    async def sync(self, meanwhile: Callable[[], object] = lambda: None) -> Any:
        """Return the causes of the next sync. An error that `meanwhile` returns is its outcome."""
        self.meanwhile, self.sent = meanwhile, None
        with suppress(RaftregError):
            await self.registrar.step()
        return self.sent


def both(name: str, cause: RowCause) -> dict[str, RowCause]:
    return {f"service {name}": cause, f"check {name}": cause}


@pytest.fixture
async def host() -> Host:
    """A host whose instance `web` is in the registry."""
    host = Host()
    host.register("web", ANN)
    assert await host.sync() == both("web", ANN)
    return host


@pytest.mark.parametrize("error", [NotProposed, UnknownOutcome])
async def test_a_cause_survives_a_failed_sync(host: Host, error: type[RaftregError]) -> None:
    host.remove("web", BOB)
    await host.sync(lambda: error("failed"))
    assert await host.sync() == both("web", BOB)
    host.ledger.require_full()
    assert await host.sync() == {}


async def test_causes_survive_a_split_and_a_refusal(host: Host) -> None:
    host.register("a", ANN)
    host.register("b", BOB)
    for _ in range(2):
        await host.sync(lambda: TooLarge("refused"))
    assert await host.sync() == both("b", BOB)
    host.ledger.retry_denied()
    assert await host.sync() == both("a", ANN)


async def test_a_change_during_a_sync_keeps_its_cause(host: Host) -> None:
    host.register("a", ANN)
    await host.sync(lambda: host.remove("a", BOB))
    assert await host.sync() == both("a", BOB)


async def test_a_probe_inherits_no_cause(host: Host) -> None:
    host.register("web", BOB, Notes="new")
    host.state.observe("web", CheckResult(Status.CRITICAL, "refused"), 1.0)
    host.register("web", BOB, Notes="newer")
    host.state.causes.is_repairing = True
    assert await host.sync() == {"check web": UNKNOWN, "": ANTI_ENTROPY}


async def test_a_repeated_registration_is_no_cause(host: Host) -> None:
    host.state.expire("web", 10.0)
    host.register("web", BOB)
    assert await host.sync() == {"check web": TIMEOUT}


async def test_causes_are_bounded(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes that cancel out leave nothing. Rows beyond the limit get no default cause."""
    monkeypatch.setattr(causes, "CAUSES_MAX", 2)
    host.register("a", ANN)
    host.remove("a", ANN)
    assert await host.sync() is None
    host.register("b", BOB)
    host.register("c", BOB)
    host.state.causes.is_repairing = True
    assert await host.sync() == both("b", BOB)

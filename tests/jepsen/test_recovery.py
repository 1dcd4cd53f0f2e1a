"""What users would suffer after a fault is an anomaly: a lost host, a process without an end."""

import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from jepsen_like.client import Client, NoResponse, Response
from jepsen_like.decide import crashes
from jepsen_like.environment import hosts
from jepsen_like.environment.api import Host
from jepsen_like.recovery import trouble
from tests.support.waiting import until

AGENT = cast(Host, SimpleNamespace(name="a1", address="10.77.0.101"))
ALIVE = {"CheckID": "serfHealth", "Status": "passing", "Node": "a1"}
DEAF = "import signal; signal.signal(15, signal.SIG_IGN); print('deaf', flush=True); signal.pause()"


class Answering(msgspec.Struct):
    """A client with fixed answers; without `addresses` DNS does not answer."""

    status: int = 200
    checks: tuple[dict[str, str], ...] = (ALIVE,)
    addresses: tuple[str, ...] | None = (AGENT.address,)

    async def request(self, *_: Any, **__: Any) -> Response:
        """The checks of the node."""
        return Response(self.status, {}, msgspec.json.encode(self.checks))

    async def resolve(self, *_: Any) -> list[str]:
        """The addresses of the node."""
        if self.addresses is None:
            raise NoResponse("from another address")
        return list(self.addresses)


@pytest.mark.parametrize(
    ("client", "expected"),
    [
        (Answering(), None),
        (Answering(status=500), "answers a linearizable read with status 500"),
        (Answering(checks=()), "is out of discovery"),
        (Answering(checks=(ALIVE | {"Status": "critical"},)), "is out of discovery"),
        (Answering(addresses=None), "does not answer (from another address)"),
        (Answering(addresses=("127.0.0.1",)), "is at 10.77.0.101, but DNS says ['127.0.0.1']"),
    ],
)
async def test_a_host_has_recovered_only_if_it_serves_and_is_found(
    client: Answering, expected: str | None
) -> None:
    """The text tells which of them it fails."""
    assert await trouble(cast(Client, client), AGENT) == expected


async def test_a_process_that_ignores_sigterm_is_an_anomaly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The harness kills the process, and finds the verdict in its log."""
    monkeypatch.setattr(hosts, "STOP_S_MAX", 0.05)
    log = tmp_path / "n1.log"
    command = (sys.executable, "-c", DEAF)
    host = hosts.ProcessHost("n1", "127.0.0.1", lambda _: command, data_dir=tmp_path, log=log)
    await host.start()

    async def deaf() -> bool:
        return log.stat().st_size > 0

    await until("it ignores the signal", deaf)
    assert await host.stop() == -9
    (anomaly,) = crashes([], tmp_path, ["n1"]).anomalies
    assert "did not end" in anomaly.message

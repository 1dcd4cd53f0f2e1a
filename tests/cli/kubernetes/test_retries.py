"""The registrar goes on after failures."""

import asyncio
from contextlib import asynccontextmanager, suppress
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from raftreg.runtime.clock import ManualClock
from raftreg_cli.kubernetes import registrar
from raftreg_cli.kubernetes.api import KubernetesError
from raftreg_cli.kubernetes.writer import NameTaken


async def test_a_timeout_after_a_failure_does_not_end_the_registrar(monkeypatch):
    @asynccontextmanager
    async def holding(*_names):
        with suppress(TimeoutError):  # as with a silent server
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        yield

    failures = [KubernetesError("down"), NameTaken("second attempt")]
    monkeypatch.setattr(registrar.Importer, "run", AsyncMock(side_effect=failures))
    monkeypatch.setattr(registrar.Exporter, "run", AsyncMock())
    kubernetes = AsyncMock(follow=AsyncMock(side_effect=lambda *arguments: arguments[-1]()))
    client = SimpleNamespace(clock=ManualClock(), rng=Random(1))
    writer = SimpleNamespace(node="k8s-prod", client=client, holding=holding)
    with pytest.raises(NameTaken, match="second attempt"):
        await registrar.Registrar(writer, kubernetes, (), export_all=False).run()

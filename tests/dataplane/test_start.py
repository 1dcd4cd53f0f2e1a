"""A sidecar reports its start only when its service can call others."""

import asyncio
from random import Random

from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.sidecar import app, process
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.runtime.clock import SystemClock
from tests.envoy.environment import environment
from tests.support.ports import free_port
from tests.support.waiting import until


async def test_the_start_waits_for_a_late_certificate(monkeypatch) -> None:
    follow_certificates = ServiceCertificates.run
    serials = []

    async def is_configured() -> bool:
        return sidecar.config() is not None

    async def follow_late(certificates: ServiceCertificates) -> None:
        await until("the configuration", is_configured)
        await follow_certificates(certificates)

    def opened() -> None:
        serials.append(sidecar.mesh()["CertificateSerial"])
        sidecar.stop()

    monkeypatch.setattr(ServiceCertificates, "run", follow_late)
    monkeypatch.setattr(process, "START_S", 200.0)
    async with environment() as found:
        settings = SidecarSettings(service="web", http_addr=found.agent.http_address, drain_s=0.1)
        sidecar = app.Sidecar(settings, SystemClock(), Random(1))
        await sidecar.run(opened)
    assert [bool(serial) for serial in serials] == [True]


async def test_the_check_follows_the_obstacle(monkeypatch) -> None:
    reasons = ["the first reason"]

    async def is_shown() -> bool:
        checks = await found.ask("GET", "/v1/agent/checks")
        return checks.get("raftreg-proxy:web-sidecar-proxy", {}).get("Output") == reasons[-1]

    monkeypatch.setattr("raftreg.dataplane.sidecar.registration.INTERVAL_S", 200.0)
    monkeypatch.setattr(app.Sidecar, "not_ready", lambda _: reasons[-1])
    async with environment() as found, asyncio.TaskGroup() as tasks:
        settings = SidecarSettings(
            service="web", http_addr=found.agent.http_address, local_port=free_port(), drain_s=0.1
        )
        sidecar = app.Sidecar(settings, SystemClock(), Random(1))
        tasks.create_task(sidecar.run(lambda: None))
        await until("the first output", is_shown)
        reasons.append("another reason")
        await until("the second output", is_shown)
        sidecar.stop()

"""Measures the registrars against a real control plane of Kubernetes, Docker and Podman."""

import asyncio
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, closing
from pathlib import Path

from bench.cluster import Cluster, cluster
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.systems import RaftregWithAccess
from raftreg_cli.demo.cluster import Process
from raftreg_cli.kubernetes.annotations import SYNC
from tests.e2e.addresses import AddressBlock
from tests.kubernetes.control_plane import ControlPlane
from tests.support.shell import Shell
from tests.support.tiers import LAB
from tests.support.tools import KUBERNETES
from tests.support.wheel import ROOT

SERVICES, PER_SERVICE = 500, 10
OTHER_CONTAINERS = 50
CHANGES = 20
_RAFTREG = (sys.executable, "-m", "raftreg_cli.main")
_ENGINES = {"Docker": "unix:///run/docker.sock", "Podman": "unix:///run/podman.sock"}
_PODS = "/api/v1/namespaces/default/pods"
_WITHIN_A_SECOND = Goal(1000, worst=1000)


async def kubernetes(settings: RunSettings) -> list[Row]:
    """Export many endpoints to an empty registry, then make a pod unready beside them."""
    if not KUBERNETES.exists():
        settings.say("Kubernetes is not installed here, so its registrar is left out")
        return []
    load_average = os.getloadavg()[0]
    exports_s, peaks_mib, delays_ms = [], [], []
    async with _control_plane(settings) as plane:
        settings.say("creating Services")
        await _fill(plane)
        command = (
            *(*_RAFTREG, "kubernetes", "run", "--cluster", "bench", "--kube-addr", plane.address),
            *("--kube-ca-file", str(plane.ca_file)),
            *("--kube-token-file", str(plane.admin_token_file)),
        )
        for _ in range(settings.repeats):
            settings.say("exporting")
            async with _registry(settings, *command) as (servers, registrar):
                exports_s.append(await _export_s(servers, registrar))
                for _ in range(2 if settings.quick else CHANGES):
                    unready = _set_ready(plane, is_ready=False)
                    delays_ms.append(await _until(servers, "web-default", 0, unready) * 1000)
                    await _until(servers, "web-default", 1, _set_ready(plane, is_ready=True))
                peaks_mib.append(_peak_mib(registrar.pid))
    name = f"Kubernetes, {SERVICES * PER_SERVICE:,} endpoints"
    rows = [
        Row(name=f"{name}: first export", unit="s", samples=exports_s, goal=Goal(10)),
        Row(name=f"{name}: memory of the registrar", unit="MiB", samples=peaks_mib, goal=Goal(100)),
        Row(
            name=f"{name}: an unready pod leaves",
            unit="ms",
            samples=delays_ms,
            goal=_WITHIN_A_SECOND,
        ),
    ]
    return [row.under(load_average, None) for row in rows]


async def containers(settings: RunSettings) -> list[Row]:
    """Stop a container that ignores SIGTERM, beside other registered ones."""
    if not LAB.exists():
        settings.say("engines run only within tests/lab/lab.sh, so their registrar is left out")
        return []
    shell, rows = Shell(ROOT, os.environ), []
    await shell.run("tests/lab/start.sh podman")
    for engine, host in _ENGINES.items():
        settings.say(f"starting containers in {engine}")
        program, others = engine.lower(), 2 if settings.quick else OTHER_CONTAINERS
        options = "-d -p 80 --stop-timeout 0 -l bench"
        run = f"{program} run {options} -l SERVICE_NAME={{}} busybox:stable httpd -f"
        for _ in range(others):
            await shell.run(run.format("other"))
        load_average, delays_ms = os.getloadavg()[0], []
        command = ("env", f"DOCKER_HOST={host}", *_RAFTREG, "containers")
        async with _registry(settings, *command) as (servers, registrar):
            await _until(servers, "other", others, registrar.start())
            for _ in range(2 if settings.quick else CHANGES):
                container = (await shell.run(run.format("web"))).strip()
                await _until(servers, "web", 1, asyncio.sleep(0))
                stop = shell.run(f"{program} stop -t 2 {container}")
                delays_ms.append(await _until(servers, "web", 0, stop) * 1000)
        await shell.run(f"{program} rm -f $({program} ps -aq -f label=bench)")
        name = f"{engine}, {others} containers: a stopping container leaves"
        row = Row(name=name, unit="ms", samples=delays_ms, goal=_WITHIN_A_SECOND)
        rows.append(row.under(load_average, None))
    return rows


@asynccontextmanager
async def _registry(settings: RunSettings, *command: str) -> AsyncIterator[tuple[Cluster, Process]]:
    """Run three servers and an agent; give them with a registrar that is not started yet."""
    async with cluster(settings.directory, 1, system=RaftregWithAccess()) as servers:
        address = ("--http-addr", servers.agents["agent-1"].http)
        registrar = Process("registrar", (*command, *address), servers.layout.directory / "log")
        try:
            yield servers, registrar
        finally:
            registrar.signal(signal.SIGKILL)
            await registrar.wait()


async def _export_s(servers: Cluster, registrar: Process) -> float:
    """Return the seconds from the start of a registrar until the agent lists all endpoints."""
    began = time.perf_counter()
    # `web` is written last. To poll the long list all the time would slow the servers down.
    await _until(servers, "web-default", 1, registrar.start())
    path = "/v1/health/node/k8s-bench?stale"
    await servers.until_rows(servers.agents["agent-1"], path, SERVICES * PER_SERVICE + 1)
    return time.perf_counter() - began


async def _until(servers: Cluster, service: str, passing: int, action: Awaitable[object]) -> float:
    """Return the seconds from the start of an action until the agent lists so many instances."""

    async def seen() -> float:
        path = f"/v1/health/service/{service}?passing&cached"
        await servers.until_rows(servers.agents["agent-1"], path, passing)
        return time.perf_counter()

    began = time.perf_counter()
    ended, _ = await asyncio.gather(seen(), action)
    return ended - began


@asynccontextmanager
async def _control_plane(settings: RunSettings) -> AsyncIterator[ControlPlane]:
    with (
        closing(AddressBlock()) as block,
        tempfile.TemporaryDirectory(dir=settings.directory) as directory,
    ):
        plane = ControlPlane(Path(directory), f"{block.network()}.1")
        try:
            await plane.start()
            yield plane
        finally:
            plane.stop()


async def _fill(plane: ControlPlane) -> None:
    """Create exported Services with written slices, and `web`, whose slice follows a pod."""

    async def service(name: str, **spec: object) -> None:
        metadata = {"name": name, "annotations": {SYNC: "true"}}
        body = {"metadata": metadata, "spec": {"ports": [{"port": 80}], **spec}}
        await plane.request("POST", "/api/v1/namespaces/default/services", body)

    for number in range(SERVICES):
        name, network = f"service-{number}", f"10.{100 + number // 250}.{number % 250}"
        await service(name)
        endpoints = {
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4",
            "ports": [{"port": 8080}],
            "endpoints": [{"addresses": [f"{network}.{1 + host}"]} for host in range(PER_SERVICE)],
        }
        path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        await plane.request("POST", path, endpoints)
    await service("web", selector={"app": "web"})
    await plane.request("POST", "/api/v1/nodes", {"metadata": {"name": "node"}})
    spec = {"nodeName": "node", "containers": [{"name": "web", "image": "web"}]}
    pod = {"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": spec}
    await plane.request("POST", _PODS, pod)
    await _set_ready(plane, is_ready=True)


async def _set_ready(plane: ControlPlane, *, is_ready: bool) -> None:
    """Write the status of the pod, as a kubelet does."""
    conditions = [{"type": "Ready", "status": str(is_ready)}]
    status = {"phase": "Running", "podIP": "10.99.0.1", "conditions": conditions}
    await plane.request("PATCH", f"{_PODS}/web/status", {"status": status})


def _peak_mib(pid: int) -> float:
    """Return the most resident memory that a process has had."""
    (kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kib) / 1024

"""`/v1/agent/host`: hardware and system of this host.

The data comes from psutil, with the field names of gopsutil, whose data Consul returns
(https://developer.hashicorp.com/consul/api-docs/agent#view-host-information). If a source fails,
its part is null, and the error is in `Errors`.
"""

# ruff: noqa: PLC0415 (psutil takes 1 MiB, and few agents get this request)
import platform
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypedDict

from raftreg.runtime.late_imports import late_import

_CPU_FILE = Path("/proc/cpuinfo")
_CPU_FILE_BYTES_MAX = 1 << 20


class HostJson(TypedDict):
    """Hardware and system of this host."""

    Memory: dict[str, Any] | None
    CPU: list[dict[str, Any]] | None
    Host: dict[str, Any] | None
    Disk: dict[str, Any] | None
    CollectionTime: int
    Errors: list[str] | None


def host_json(directory: str, wall_s: float) -> HostJson:
    """Collect all parts. This blocks, so it runs in a thread.

    Args:
        directory: Directory whose disk is described.
        wall_s: Seconds since the Unix epoch.

    Raises:
        NotLoaded: psutil can't be loaded.
    """
    with late_import("psutil"):
        import psutil
    errors: list[str] = []

    def gathered(what: str, gather: Callable[[], Any]) -> Any:
        try:
            return gather()
        except (OSError, psutil.Error) as error:
            errors.append(f"{what}: {error}")
            return None

    return {
        "Memory": gathered("memory", _memory),
        "CPU": gathered("cpu", _cpus),
        "Host": gathered("host", lambda: _host(wall_s)),
        "Disk": gathered("disk", lambda: _disk(directory)),
        "CollectionTime": int(wall_s * 1e9),
        "Errors": errors or None,
    }


def _memory() -> dict[str, Any]:
    import psutil

    memory = psutil.virtual_memory()
    named = {name: getattr(memory, name, 0) for name in ("active", "inactive", "buffers", "cached")}
    return {
        "total": memory.total,
        "available": memory.available,
        "used": memory.used,
        "usedPercent": memory.percent,
        "free": memory.free,
        **named,
    }


def _cpus() -> list[dict[str, Any]]:
    import psutil

    # None in some containers, although its type does not allow it.
    mhz = getattr(psutil.cpu_freq(), "max", 0.0)
    model = _cpu_model()
    return [
        {
            "cpu": number,
            "modelName": model,
            "cores": 1,
            "mhz": mhz,
        }
        for number in range(psutil.cpu_count() or 1)
    ]


def _cpu_model() -> str:
    """Return the name of the processor. The kernel knows it better than `platform`."""
    if not _CPU_FILE.exists():
        return platform.processor()
    with _CPU_FILE.open(encoding="utf-8", errors="replace") as file:
        for line in file.read(_CPU_FILE_BYTES_MAX).splitlines():
            name, _, value = line.partition(":")
            if name.strip() == "model name":
                return value.strip()
    return platform.processor()


def _host(wall_s: float) -> dict[str, Any]:
    import psutil

    booted_s = psutil.boot_time()
    return {
        "hostname": socket.gethostname(),
        "uptime": max(0, int(wall_s - booted_s)),
        "bootTime": int(booted_s),
        "procs": len(psutil.pids()),
        "os": platform.system().lower(),
        "platform": platform.system().lower(),
        "platformVersion": platform.version(),
        "kernelVersion": platform.release(),
        "kernelArch": platform.machine(),
    }


def _disk(directory: str) -> dict[str, Any]:
    import psutil

    usage = psutil.disk_usage(directory)
    return {
        "path": directory,
        "total": usage.total,
        "free": usage.free,
        "used": usage.used,
        "usedPercent": usage.percent,
    }

"""A container, with the fields of `GET /containers/{id}/json` that the registrar needs. Pure."""

import math
import signal
from datetime import datetime
from typing import Final

import msgspec

#: `docker stop --time` may wait longer than the container's own timeout; no event tells how long.
STOP_MARGIN_S: Final = 20
_STOP_TIMEOUT_DEFAULT_S: Final = 10
_STOP_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGKILL, signal.SIGTERM})
_SIGNALS: Final = {each.name.removeprefix("SIG"): str(each.value) for each in signal.Signals}
#: Images with systemd stop by `SIGRTMIN+3`.
_REAL_TIME_SIGNALS: Final = {f"RTMIN+{number}": str(34 + number) for number in range(1, 16)}


class _Json(msgspec.Struct, frozen=True, rename="pascal"):
    """An object of the engine's API, which writes null for empty lists and maps."""


class Binding(_Json, frozen=True):
    """Address and port of the host at which a port is published."""

    host_ip: str = ""
    host_port: str = ""


class _Health(_Json, frozen=True):
    status: str = ""


class _State(_Json, frozen=True):
    status: str
    started_at: datetime
    health: _Health | None = None


class _Config(_Json, frozen=True):
    image: str = ""
    labels: dict[str, str] | None = None
    env: list[str] | None = None
    exposed_ports: dict[str, object] | None = None
    stop_signal: str | int = ""
    stop_timeout: int | None = None


class _HostConfig(_Json, frozen=True):
    network_mode: str = ""
    port_bindings: dict[str, object] | None = None


class _Network(_Json, frozen=True):
    ipv4: str = msgspec.field(default="", name="IPAddress")
    ipv6: str = msgspec.field(default="", name="GlobalIPv6Address")
    gateway: str = ""
    ipv6_gateway: str = msgspec.field(default="", name="IPv6Gateway")


class _NetworkSettings(_Json, frozen=True):
    ports: dict[str, list[Binding] | None] | None = None
    networks: dict[str, _Network] | None = None


class Container(_Json, frozen=True):
    """A container of Docker or Podman."""

    id: str
    path: str = msgspec.field(name="Name")
    state: _State
    config: _Config
    host_config: _HostConfig
    network_settings: _NetworkSettings

    @property
    def name(self) -> str:
        """Name as `docker ps` shows it."""
        return self.path.removeprefix("/")

    @property
    def subject(self) -> str:
        """The container in log lines."""
        return f"container {self.name}"

    @property
    def started_s(self) -> float:
        """Time of its last start, in seconds since the Unix epoch."""
        return self.state.started_at.timestamp()

    @property
    def survives_after_s(self) -> float:
        """Seconds from a stop signal until the container, if it still runs, has survived it."""
        timeout_s = self.config.stop_timeout
        if timeout_s is None:
            return _STOP_TIMEOUT_DEFAULT_S + STOP_MARGIN_S
        return math.inf if timeout_s < 0 else timeout_s + STOP_MARGIN_S


def is_stop_signal(number: str, container: Container | None) -> bool:
    """Return whether a signal, as a `kill` event names it, asks a container to end."""
    own = str(container.config.stop_signal if container else "").upper().removeprefix("SIG")
    own = _SIGNALS.get(own) or _REAL_TIME_SIGNALS.get(own, own)
    return bool(number) and number in {own, *(str(each.value) for each in _STOP_SIGNALS)}

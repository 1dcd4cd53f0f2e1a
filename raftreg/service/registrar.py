"""The thread that finds the port of an application, and keeps the application registered.

Every process that imports the application has such a thread, and all send the same definition. The
agent runs the checks and ends the registration (`raftreg.client.port_check`), so it does not depend
on any one of these processes.
"""

from __future__ import annotations

import hashlib
import logging
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from http.client import HTTPConnection, HTTPException
from typing import Annotated, Any, Final, NamedTuple, Self

import msgspec
import psutil

from raftreg.client.defaults import ADDRESS_VARIABLES, find_target
from raftreg.client.port_check import port_check
from raftreg.client.records import duration_text
from raftreg.client.registration import CONFIRM_EVERY_S
from raftreg.client.sync import RegistryClient
from raftreg.clock import SystemClock
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.service.endpoint import DIGEST_HEADER, HealthEndpoint

#: The wait between two searches for the port is this part of the time since the start.
_SEARCH_SHARE: Final = 0.1
_SEARCH_S_MIN: Final = 0.1
_SEARCH_S_MAX: Final = 30.0
_PROBE_S: Final = 2.0
#: Time after which a port that was not found is worth a warning.
_PATIENCE_S: Final = 10.0
#: One failed check, such as that of a worker that is killed, does not remove the instance.
_FAILURES_BEFORE_CRITICAL: Final = 2
#: Loopback addresses of a socket that listens on all addresses.
_ALL: Final = {"0.0.0.0": ("127.0.0.1",), "::": ("127.0.0.1", "::1")}
_log = logging.getLogger("raftreg.service")


class Service(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `register` that describe the instance."""

    name: Annotated[str, msgspec.Meta(min_length=1)]
    tags: list[str]
    meta: dict[str, str]
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)]
    address: str
    interval_s: Annotated[float, msgspec.Meta(gt=0)]

    @classmethod
    def of(cls, **arguments: object) -> Self:
        """Check the arguments. Raises `InvalidRequest` for a wrong type or range."""
        try:
            return msgspec.convert(arguments, cls)
        except msgspec.ValidationError as error:
            raise InvalidRequest(f"register: {error}") from None

    @property
    def digest(self) -> str:
        """Text that is equal in processes that describe the instance alike."""
        return hashlib.sha256(msgspec.json.encode(self, order="sorted")).hexdigest()[:16]


class Listener(NamedTuple):
    """A port on which the application may be served.

    Attributes:
        host: Address by which this process reaches it.
        port: The port.
        address: Address for the registration; "": that of the host.
    """

    host: str
    port: int
    address: str


class Registrar:
    """Keeps one application registered.

    Args:
        service: Describes the instance.
        endpoint: The application's health endpoint.
        registry: Client of the agent; None: one with the settings of the environment.
    """

    def __init__(
        self, service: Service, endpoint: HealthEndpoint, registry: RegistryClient | None
    ) -> None:
        self._service = service
        self._endpoint = endpoint
        self._registry = registry
        self._path = os.environ.get("SCRIPT_NAME", "") + endpoint.path  # gunicorn refuses others
        self._id = ""  # of the instance, once it is registered
        self._last_warning = ""

    def start(self) -> None:
        """Start the thread. It ends with the process, or when the client is closed."""
        threading.Thread(target=self._run, name="raftreg-registrar", daemon=True).start()

    def _run(self) -> None:
        clock, pause = SystemClock(), threading.Event().wait
        began_s = clock.monotonic()
        with suppress(RuntimeError):  # the client is closed, or the program exits
            while True:
                while self._registry is None and _is_test_without_registry():
                    pause(_SEARCH_S_MIN)
                    self._id, began_s = "", clock.monotonic()
                age_s = clock.monotonic() - began_s
                try:
                    is_found = self._keep_registered(age_s)
                except (RaftregError, psutil.Error, OSError) as error:
                    is_found = True
                    self._warn(getattr(error, "explained", str(error)))
                search_s = min(max(age_s * _SEARCH_SHARE, _SEARCH_S_MIN), _SEARCH_S_MAX)
                pause(CONFIRM_EVERY_S if is_found or self._id else search_s)

    def _keep_registered(self, age_s: float) -> bool:
        """Register the application, unless this process has done so and the agent still has it.

        Returns False if its port was not found.
        """
        if self._id:
            with self._client() as client:
                if client.agent.service(self._id) is not None:
                    return True
        listener = next(filter(self._serves, self._listeners()), None)
        if listener is not None:
            definition = self._definition(listener)
            with self._client() as client:
                client.agent.register_service(definition)
            self._id, self._last_warning = definition["ID"], ""
            _log.info("%s is registered as %s", self._service.name, self._id)
        elif self._endpoint.is_served and age_s > _PATIENCE_S and not self._id:
            self._warn(
                "it does not answer plain HTTP on a TCP port of this process; "
                "behind another server, give that server's port as port="
            )
        return listener is not None

    def _client(self) -> AbstractContextManager[RegistryClient]:
        """Return the given client, or a new one for the agent of this host."""
        if self._registry is not None:
            return nullcontext(self._registry)
        return RegistryClient(find_target(is_local=True))

    def _listeners(self) -> Iterator[Listener]:
        """Yield the listening sockets of this process, or else the given port."""
        service = self._service
        own = sorted(
            (each.laddr.port, each.laddr.ip)
            for each in psutil.Process().net_connections("tcp")
            if each.status == psutil.CONN_LISTEN
            and (not service.port or each.laddr.port == service.port)
        )
        for port, ip in own:
            for host in _ALL.get(ip, (ip,)):
                yield Listener(host, port, service.address or ("" if ip in _ALL else ip))
        if service.port and not own:
            yield Listener(service.address or "127.0.0.1", service.port, service.address)

    def _serves(self, listener: Listener) -> bool:
        """Tell whether this application answers on a port, with the same arguments as here."""
        try:
            with closing(HTTPConnection(listener.host, listener.port, _PROBE_S)) as connection:
                connection.request("OPTIONS", self._path)
                with connection.getresponse() as response:
                    if response.getheader(DIGEST_HEADER) != self._service.digest:
                        return False
                    response.read()  # a server would log a reset
                    return True
        except (OSError, HTTPException, UnicodeError):
            return False

    def _definition(self, listener: Listener) -> dict[str, Any]:
        service, (host, port, address) = self._service, listener
        own_address = () if address in {"", "127.0.0.1"} else (address,)
        service_id = "-".join((service.name, *own_address, str(port)))
        host = address or host
        target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        health_check = {
            "CheckID": f"service:{service_id}",
            "Name": "Health",
            "HTTP": f"http://{target}{self._path}",
            "Interval": duration_text(service.interval_s),
            "FailuresBeforeCritical": _FAILURES_BEFORE_CRITICAL,
        }
        return {
            "ID": service_id,
            "Name": service.name,
            "Address": address,
            "Port": port,
            "Tags": service.tags,
            "Meta": service.meta,
            "Checks": [health_check, port_check(service_id, target)],
        }

    def _warn(self, cause: str) -> None:
        if cause != self._last_warning:
            self._last_warning = cause
            _log.warning(
                "raftreg can't register %s, and keeps trying: %s", self._service.name, cause
            )


def _is_test_without_registry() -> bool:
    """Tell whether this is a test, which must not reach the host's agent, or probe its mocks."""
    is_test = "_pytest" in sys.modules and "PYTEST_VERSION" in os.environ
    return is_test and not any(map(os.environ.get, ADDRESS_VARIABLES))

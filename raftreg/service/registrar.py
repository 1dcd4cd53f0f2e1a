"""The threads that find the port of an application, and keep the application registered.

Only a process that has received a request talks to the agent: its server has finished forking and
patching. The process that imports the application causes the first request, by probing its ports.

All workers send the same definition. The agent runs the checks and ends the registration
(`raftreg.client.liveness.port_check`), so it does not depend on any one of them.
"""

import _thread
import atexit
import encodings.idna  # noqa: F401 (a fork must not find a probe in the middle of this import)
import hashlib
import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from http.client import HTTPConnection, HTTPException
from typing import Annotated, Any, Final, Self

import msgspec
import psutil

from raftreg.client.access.defaults import ADDRESS_VARIABLES, find_target
from raftreg.client.liveness.port_check import FOLLOWS_INSTANCE, address_check_id, port_check
from raftreg.client.options import equals
from raftreg.client.records import duration_text
from raftreg.client.registration import CONFIRM_EVERY_S
from raftreg.client.sync import RegistryClient
from raftreg.client.threads.forks import (
    call_in_uwsgi_workers,
    callers,
    forks,
    is_uwsgi_master,
    uwsgi,
    will_fork,
)
from raftreg.client.threads.greenlets import is_patched, reinit, stay_in
from raftreg.client.threads.signals import signals_blocked
from raftreg.config.addresses import is_loopback, join_host_port
from raftreg.errors import Forbidden, InvalidRequest, RaftregError
from raftreg.model import Status
from raftreg.runtime.clock import SystemClock, pause
from raftreg.service.endpoint import DIGEST_HEADER, HealthEndpoint
from raftreg.service.listeners import Listener, has_other_socket, listeners
from raftreg.service.refusals import remedies

#: The wait between two searches for the port is this part of the time since the start.
_SEARCH_SHARE: Final = 0.1
_SEARCH_S_MIN: Final = 0.1
_SEARCH_S_MAX: Final = 30.0
_PROBE_S: Final = 2.0
#: Time after which a port that was not found is worth a warning.
_PATIENCE_S: Final = 10.0
#: One failed check, such as that of a worker that is killed, does not remove the instance.
_FAILURES_BEFORE_CRITICAL: Final = 2
#: Modules that import an application in order to serve it.
_SERVERS: Final = {"gunicorn.app.base", "uvicorn.config"}
_UNREACHABLE: Final = "raftreg has registered %s, but calls may fail: %s"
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


class Registrar:
    """Keeps one application registered.

    Args:
        app: The application.
        service: Describes the instance.
        endpoint: The application's health endpoint.
        registry: Client of the agent; None: one with the settings of the environment.
    """

    def __init__(
        self,
        app: object,
        service: Service,
        endpoint: HealthEndpoint,
        registry: RegistryClient | None,
    ) -> None:
        self._app = app
        self._service = service
        self._endpoint = endpoint
        self._registry = registry
        self._path = os.environ.get("SCRIPT_NAME", "") + endpoint.path  # gunicorn refuses others
        self._is_in_server = bool(uwsgi()) or any(module in _SERVERS for module, _ in callers())
        self._has_forked = self._was_found = False
        self._serving: dict[int, object] = {}  # by `forks`
        self._id = ""  # of the instance, once it is registered
        self._unconfirmed = ""  # id of the port check, until it has a result
        self._last_warning = ""

    def start(self) -> None:
        """Start probing. The threads end with the process, or when the client is closed."""
        self._endpoint.on_request = self._requested
        if uwsgi() and not uwsgi().has_threads:  # the default before uWSGI 2.0.27
            self._warn("uWSGI runs no threads between requests; start it with --enable-threads")
        if uwsgi() and is_patched() and not uwsgi().loop:
            self._warn("uWSGI runs no greenlets between requests; start it with --gevent")
        if is_uwsgi_master():
            call_in_uwsgi_workers(self._start_in_worker)
        elif is_patched() and will_fork():  # gunicorn's master lets no other greenlet run
            os.register_at_fork(after_in_child=self._start_in_worker)
        else:
            if hasattr(os, "register_at_fork"):
                os.register_at_fork(before=lambda: setattr(self, "_has_forked", True))
            _start_thread(self._probe)

    def _start_in_worker(self) -> None:
        if not self._serving:  # else a worker has forked this process
            reinit()
            _start_thread(self._probe)

    def _requested(self) -> None:
        """Start registering at the first request of a process."""
        if forks() not in self._serving and not will_fork():
            mine = object()  # a lock would not survive a fork
            if self._serving.setdefault(forks(), mine) is mine:
                _start_thread(self._run)
                atexit.register(self._exits, forks())

    def _exits(self, process: int) -> None:
        """Warn of a worker that had no time to register, as with `--max-requests 1`."""
        if self._is_in_server and process == forks() and not (self._id or self._last_warning):
            _log.warning(
                "this worker ends before raftreg has registered %s; if all do, raise "
                "--max-requests, or start the server with `raftreg run`",
                self._service.name,
            )

    def _rounds(self) -> Iterator[float]:
        """Yield the seconds since the start for ever; wait while a test has no registry."""
        clock, process = SystemClock(), forks()
        began_s = clock.monotonic()
        while True:
            stay_in(process)
            if self._registry is None and _is_test_without_registry():
                pause(_SEARCH_S_MIN)
                self._id, began_s = "", clock.monotonic()
            else:
                yield clock.monotonic() - began_s

    def _probe(self) -> None:
        """Send requests to the server, until this process serves one.

        A master never does. It goes on, as its workers may be replaced while the agent is away.
        """
        for age_s in self._rounds():
            if forks() in self._serving:
                return
            wait_s = _search_s(age_s)
            with suppress(psutil.Error, OSError):
                if self._find(age_s):
                    wait_s = CONFIRM_EVERY_S if self._has_forked else _SEARCH_S_MAX
            pause(wait_s)

    def _run(self) -> None:
        with suppress(RuntimeError):  # the client is closed, or the program exits
            for age_s in self._rounds():
                try:
                    is_found = self._keep_registered(age_s)
                except (RaftregError, psutil.Error, OSError) as error:
                    is_found = True
                    self._warn(getattr(error, "explained", str(error)))
                pause(CONFIRM_EVERY_S if is_found or self._id else _search_s(age_s))

    def _keep_registered(self, age_s: float) -> bool:
        """Register the application, unless this process has done so and the agent still has it.

        Returns False if its port was not found.
        """
        if self._id:
            with self._client() as client:
                if client.agent.service(self._id) is not None:
                    self._confirm_port(client)
                    return True
        listener = self._find(age_s)
        if listener is None:
            return False
        with self._client() as client:
            host_address = ""
            with suppress(Forbidden):
                host_address = client.agent.host_address()
            definition = self._definition(listener, host_address)
            client.agent.register_service(definition)
        self._id, self._last_warning = definition["ID"], ""
        self._unconfirmed = definition["Checks"][-1]["CheckID"]
        _log.info("%s is registered as %s", self._service.name, self._id)
        for obstacle in self._obstacles(listener, host_address):
            _log.warning(_UNREACHABLE, self._service.name, obstacle)
        return True

    def _find(self, age_s: float) -> Listener | None:
        """Return where the application answers; None, with a warning if a port is overdue."""
        service, answers = self._service, []
        for listener in listeners(service.port, service.address, with_workers=self._has_forked):
            answers.append(self._serves(listener))
            if answers[-1]:
                self._was_found = True
                return listener
        if not self._was_found and self._is_overdue(age_s, answers):
            option = "--http-socket" if uwsgi() else "such a port"
            self._warn(
                f"it does not answer plain HTTP on a TCP port of this server; add {option}, "
                "or, behind another server, give that server's port as port="
            )
        return None

    def _is_overdue(self, age_s: float, answers: list[bool | None]) -> bool:
        """Tell a server without a usable port from a slow start, and from a mere import."""
        is_late = age_s > _PATIENCE_S
        if forks() in self._serving and is_late:
            return True
        if not self._is_in_server:
            return False
        if answers:
            return is_late and None not in answers
        return (is_late or not self._has_forked) and has_other_socket()

    def _obstacles(self, listener: Listener, host_address: str) -> Iterator[str]:
        """Yield the reasons, with remedies, why calls may fail although the application answers."""
        name = self._service.name
        for remedy in remedies(self._app, name):
            yield f"its settings refuse http://{name}/; {remedy}"
        if self._service.address or not host_address:
            return
        bind = f"bind the server to {'::' if ':' in host_address else '0.0.0.0'}"
        if not listener.address and self._serves(listener._replace(host=host_address)) is False:
            self._unconfirmed = ""  # one warning is enough
            target = join_host_port(host_address, listener.port)
            yield (
                f"it does not answer at its published address {target}; {bind}, or, as in a "
                "container, give address= and port="
            )
        elif is_loopback(listener.address) and not is_loopback(host_address):
            yield (
                f"other hosts can't reach {listener.address}; {bind}, run a sidecar, or give "
                f'address="{listener.address}" if only this host calls it'
            )

    def _confirm_port(self, client: RegistryClient) -> None:
        """Warn once for each registration if the agent can't connect to the port."""
        id_ = self._unconfirmed
        check = client.agent.checks(filter_=equals("CheckID", id_)).get(id_) if id_ else None
        if check and check.output:
            self._unconfirmed = ""
            if check.status is Status.CRITICAL:
                obstacle = (
                    f"the agent can't connect ({check.output}); give the address= and port= at "
                    "which the agent and callers reach it, as is needed in a container"
                )
                _log.warning(_UNREACHABLE, self._service.name, obstacle)

    def _client(self) -> AbstractContextManager[RegistryClient]:
        """Return the given client, or a new one for the agent of this host."""
        if self._registry is not None:
            return nullcontext(self._registry)
        return RegistryClient(find_target(is_local=True))

    def _serves(self, listener: Listener) -> bool | None:
        """Tell whether the application answers on a port with these arguments; None: timeout."""
        try:
            with closing(HTTPConnection(listener.host, listener.port, _PROBE_S)) as connection:
                connection.request("OPTIONS", self._path)
                with connection.getresponse() as response:
                    if response.getheader(DIGEST_HEADER) != self._service.digest:
                        return False
                    response.read()  # a server would log a reset
                    return True
        except TimeoutError:
            return None
        except OSError, HTTPException, UnicodeError:
            return False

    def _definition(self, listener: Listener, host_address: str) -> dict[str, Any]:
        service, (host, port, address) = self._service, listener
        own_address = () if address in {"", "127.0.0.1"} else (address,)
        service_id = "-".join((service.name, *own_address, str(port)))
        if host_address:  # check its family; behind NAT, the address itself may be out of reach
            host = "::1" if ":" in host_address else "127.0.0.1"
        target = join_host_port(address or host, port)
        health_check = {
            "CheckID": f"service:{service_id}",
            "Name": "Health",
            "HTTP": f"http://{target}{self._path}",
            "Interval": duration_text(service.interval_s),
            "FailuresBeforeCritical": _FAILURES_BEFORE_CRITICAL,
        }
        checks = [health_check, port_check(service_id, target)]
        # A server on loopback, or another one at `port=`, may be out of the reach of other hosts.
        may_be_hidden = is_loopback(address) if address else service.port
        if may_be_hidden and not service.address and host_address and not is_loopback(host_address):
            address = ""
            names = {"CheckID": address_check_id(service_id), "Name": "Address"}
            checks.insert(1, names | {"TCP": target, "Notes": FOLLOWS_INSTANCE, "Interval": "1s"})
        return {
            "ID": service_id,
            "Name": service.name,
            "Address": address,
            "Port": port,
            "Tags": service.tags,
            "Meta": service.meta,
            "Checks": checks,
        }

    def _warn(self, cause: str) -> None:
        if cause != self._last_warning:
            self._last_warning = cause
            _log.warning(
                "raftreg can't register %s, and keeps trying: %s", self._service.name, cause
            )


def _search_s(age_s: float) -> float:
    return min(max(age_s * _SEARCH_SHARE, _SEARCH_S_MIN), _SEARCH_S_MAX)


def _start_thread(run: Callable[[], None]) -> None:
    """Start a daemon thread. If `threading` knew it, patching by gevent would fail the import."""
    try:
        with signals_blocked():
            _thread.start_new_thread(run, ())
    except RuntimeError as error:
        _log.warning("raftreg can't register the application from this process: %s", error)


def _is_test_without_registry() -> bool:
    """Tell whether this is a test, which must not reach the host's agent, or probe its mocks."""
    is_test = "_pytest" in sys.modules and "PYTEST_VERSION" in os.environ
    return is_test and not any(map(os.environ.get, ADDRESS_VARIABLES))

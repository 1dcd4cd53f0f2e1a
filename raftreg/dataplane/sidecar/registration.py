"""Registration of a sidecar at the local agent.

If the service was registered together with a sidecar (`Connect.SidecarService`), the sidecar uses
that registration with its port and upstreams. Otherwise it registers itself, and removes that at
the end. In both cases it keeps a TTL check passing while it accepts calls, so that a sidecar that
has crashed or is about to stop gets no calls.

Callers reach an instance without a sidecar directly, without TLS. But when a sidecar has just
stopped, its service may be about to stop too. So the registration is kept for a minute, during
which callers prefer other instances.

A sidecar under `raftreg run` serves the instance of that process, whichever id it has got.
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Final

from raftreg.client.failures import transient
from raftreg.client.liveness.program_check import STOPPING
from raftreg.client.options import Params, segment
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.agent_token import log_refused_token
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.sidecar.public_port import abandoned_ports, listen_address, reserve_port
from raftreg.dataplane.sidecar.registration_body import (
    check_id,
    config_of,
    last_check,
    marked_aside,
    registration_body,
    service_id_of,
    ttl_check,
)
from raftreg.dataplane.sidecar.service_registration import MARK, ServiceRegistration, is_by_sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.dataplane.sockets import bound
from raftreg.errors import ACL_NOT_FOUND, ConfigurationError, NotFound, RaftregError, Unreachable
from raftreg.mesh.stats.report import TROUBLE_CHARS_MAX
from raftreg.runtime.clock import new_id
from raftreg.schema.catalog.proxies import ASIDE, CONNECT_PROXY, sidecar_id

#: Interval at which the check is renewed and the registration is verified.
INTERVAL_S: Final = 2.0
#: Time limit for each of the last requests to the agent.
LEAVE_S: Final = 3.0
#: Start of the agent's output for a check that was not renewed.
TTL_EXPIRED: Final = "TTL expired"

_log = get_logger(__name__)


class Registration:
    """Keeps a sidecar registered.

    Args:
        agent: The local agent.
        settings: Settings of the sidecar.
        registered: Called with the id of the registration each time it was made or found; with ""
            when there is no service to register for.
        is_envoy: The proxy is Envoy. Otherwise a `ConfigFollower` uses the same agent, and logs
            that the agent can't be reached or does not know the token.

    Attributes:
        proxy_id: Id of the registration; "" while there is none.
        instance: Id of the service instance behind the sidecar; that of the sidecar if a
            registration by hand has no service; "" while there is none.
        own: The sidecar made the registration itself.
        no_service: The service is not registered. It can call others all the same.
        serving: The sidecar accepts calls. Call `look` after a change.
        obstacle: Reason for which it accepts none, for the output of its check; "": unknown.
        refusal: Reason for which it can't register, unless a retry may help; "" without one.
        shared: Upstreams by address and port that another working sidecar of the service has open.
        has_looked: Set after the first attempt to find `shared`.
    """

    def __init__(
        self,
        agent: AgentClient,
        settings: SidecarSettings,
        registered: Callable[[str], None],
        *,
        is_envoy: bool = False,
    ) -> None:
        self._is_envoy = is_envoy
        self.proxy_id = ""
        self.instance = ""
        self.own = False
        self.no_service = False
        self.serving = False
        self.obstacle = self.refusal = ""
        self.shared: dict[tuple[str, int], str] = {}
        self.has_looked = asyncio.Event()
        self._owner = settings.owner
        self._reserved: socket.socket | None = None
        self._agent = agent
        self._settings = settings
        self._registered = registered
        self._own_service = ServiceRegistration(agent, settings)
        self._id = sidecar_id(settings.instance_id)
        self._port = settings.port
        self._registered_port = 0  # of the service
        #: Distinguishes this process from earlier and later sidecars of the same instance.
        self._process_id = new_id()
        self._body: dict[str, Any] = {}  # the registration, if it is the sidecar's own
        self._aside = False  # callers may still call the service directly
        self._leaving = False
        self._was_registered = False
        self._due = asyncio.Event()
        self._logged = ""
        self._token = ""  # that of the registration, which the agent keeps

    @property
    def service_place(self) -> tuple[str, int]:
        """Address and port at which the service listens; the port is 0 while it is unknown."""
        return self._settings.local_address, self._settings.local_port or self._registered_port

    async def run(self) -> None:
        """Keep the sidecar registered until cancelled, also when the agent has lost its state."""
        while True:
            self._due.clear()  # first: a change during the update needs another one
            try:
                try:
                    await self._find_shared()
                finally:
                    self.has_looked.set()
                await self._update()
                self._logged = self.refusal = ""
            except RaftregError as error:
                only_calls = self.no_service and not self._is_envoy and isinstance(error, NotFound)
                self.refusal = "" if only_calls or transient(error) else error.message
                self._log_failure(error)
            try:
                async with asyncio.timeout(INTERVAL_S):
                    await self._due.wait()
            except TimeoutError:
                continue

    def look(self) -> None:
        """Update the registration now."""
        self._due.set()

    def take_reserved(self) -> socket.socket | None:
        """Return the listening socket of a port that this object chose; None after the first call.

        It is also None if the port comes from the settings or from an existing registration.
        """
        taken, self._reserved = self._reserved, None
        return taken

    async def leave(self, *, aside: bool = False, died: bool = False) -> None:
        """Tell callers to stop calling, before the shutdown.

        Args:
            aside: The service keeps running without the sidecar. A caller that finds no other
                instance may call it directly, without TLS.
            died: Nobody has asked for the end.
        """
        self.serving, self._leaving = False, True
        self.obstacle = "" if died else STOPPING
        if aside and self.own:  # first, or the instance would get no calls in between
            await self._send_last("registration", self._step_aside)
        await self._send_last("check", self._renew_check)

    async def withdraw(self) -> None:
        """Remove the registration, if it is the sidecar's own and no successor uses it.

        While the service is still registered, the agent removes it later; see `last_check`.
        """
        if self.own:
            await self._send_last("registration", self._remove)

    # -- updates -------------------------------------------------------------------------------

    async def _update(self) -> None:
        """Renew the check; register if the check is gone, or for a new id or token."""
        if self._leaving:
            return
        if self.proxy_id:
            try:
                await self._renew_check()
            except RaftregError as error:
                if transient(error):
                    raise
                self.proxy_id = ""  # the agent does not know the check any more
            else:
                if not await self._is_outdated() and self._agent.token() == self._token:
                    await self._update_own_service()
                    return
        await self._find_or_register()

    async def _find_shared(self) -> None:
        """Update `shared`, while a sidecar under `raftreg run` may be waiting for a port."""
        if not self._owner or self.serving or not self._settings.upstreams:
            self.shared = {}
            return
        checks, services = await self._listed("checks"), await self._listed("services")
        self.shared = {
            (each.get("LocalBindAddress"), each.get("LocalBindPort")): each.get("DestinationName")
            for id_, other in services.items()
            if checks.get(check_id(id_), {}).get("Status") == "passing"
            and other.get("Proxy", {}).get("DestinationServiceName") == self._settings.service
            for each in other["Proxy"].get("Upstreams") or ()
        }

    async def _update_own_service(self) -> None:
        """Keep the service registered, if the sidecar has found no registration of it."""
        if self.own and not self._service_id and not self._leaving:
            self.instance = await self._own_service.update(self._body)

    async def _is_outdated(self) -> bool:
        """Return whether the sidecar must register again, as its service has done so."""
        if not self.own:
            return False
        # Not `_service`: another instance of the service may have a sidecar of its own.
        if not self._service_id and await self._named_service() is not None:
            return True
        return (bool(self._owner) or not self.serving) and await self._has_moved()

    async def _has_moved(self) -> bool:
        """Return whether the service has a new id; if it has, remove the old registration."""
        service = await self._service()
        if service is None or sidecar_id(service["ID"]) == self._id:
            return False
        if not self._owner or await self._is_current():
            await self._deregister()
        self.proxy_id = ""
        return True

    async def _find_or_register(self) -> None:
        """Use the registration that an operator made for this sidecar, or make one.

        Sets `own` and `proxy_id`.

        Raises:
            ConfigurationError: Another service or another sidecar has the id.
            RaftregError: The agent refused a request, or can't be reached.
        """
        token, service = self._agent.token(), await self._service()
        if service is not None:
            self._id = sidecar_id(service["ID"])
            self._registered_port = service.get("Port", 0)
        elif self._owner:  # `self._id` may be the sidecar of another program
            raise NotFound("`raftreg run` has not registered the instance yet")
        found = await self._instance(self._id)
        if found is not None and found.get("Kind") != CONNECT_PROXY:
            raise ConfigurationError(f"{self._id!r} is registered, but not as a sidecar")
        if found is not None and not self._was_registered:
            await self._check_alone(found)
        if service is not None and found is not None and not service_id_of(found):
            await self._own_service.remove_check()
        self.own = found is None or MARK.items() <= config_of(found).items()
        if self.own:
            await self._register(service, found)
        else:
            # The agent knows the registration, so the sidecar can start before the servers do.
            self._registered(self._id)
            await self._put("check/register", json=self._check() | {"ServiceID": self._id})
        await self._renew_check()
        self._was_registered, self._token = True, token
        self.proxy_id = self._id
        self.instance = self._id if service is None else str(service["ID"])
        self._registered(self._id)
        _log.info("sidecar_registered", id=self._id, own=self.own)
        await self._update_own_service()

    async def _named_service(self) -> dict[str, Any] | None:
        """Return the instance that the settings name; None if only a sidecar has registered it."""
        found = await self._instance(self._settings.instance_id)
        return None if found is None or is_by_sidecar(found) else found

    async def _service(self) -> dict[str, Any] | None:
        """Return the registration of the service at this agent; None without one.

        Raises:
            ConfigurationError: There are several, and the settings don't say which one.
        """
        settings = self._settings
        if self._owner:
            check = (await self._listed("checks")).get(self._owner)
            return None if check is None else await self._instance(check["ServiceID"])
        found = await self._named_service()
        if found is not None or settings.service_id:
            return found
        services = await self._listed("services")
        others = [
            each
            for each in services.values()
            if each.get("Service") == settings.service
            and not each.get("Kind")
            and not is_by_sidecar(each)
            and not self._is_served(each, services.get(sidecar_id(each["ID"])))
        ]
        if len(others) > 1:
            ids = ", ".join(sorted(str(each["ID"]) for each in others)[:8])
            raise ConfigurationError(
                f"the service has several instances, choose one with --service-id: {ids}"
            )
        return others[0] if others else None

    def _is_served(self, service: dict[str, Any], sidecar: dict[str, Any] | None) -> bool:
        """Return whether an instance has a sidecar that forwards to another port than this one."""
        port = self._settings.local_port
        if not port or sidecar is None or not MARK.items() <= config_of(sidecar).items():
            return False
        return port != (sidecar["Proxy"].get("LocalServicePort") or service.get("Port"))

    async def _register(
        self, service: dict[str, Any] | None, former: dict[str, Any] | None
    ) -> None:
        """Register the sidecar.

        Args:
            service: Registration of the service; None without one.
            former: Earlier registration of a sidecar with the same id; None without one.

        Raises:
            NotFound: The service is not registered, and the settings don't have its port.
        """
        settings = self._settings
        self.no_service = service is None and not settings.local_port
        if self.no_service:
            self._registered("")
            id_ = f" --id {settings.service_id}" if settings.service_id else ""
            raise NotFound(
                f"service {settings.instance_id!r} is not registered at this agent: register it "
                f"with `raftreg services register --name {settings.service}{id_} --port PORT`, or "
                "set its port with --local-port"
            )
        address = await listen_address(self._agent, self._settings.bind, service)
        if self._reserved is None and not self._port:
            port = (former or {}).get("Port")
            ports = [port] if port else await abandoned_ports(self._agent, settings.service)
            self._reserved = reserve_port(address, ports)
            self._port = self._reserved.getsockname()[1]
        if former is not None:
            self._registered(self._id)  # the agent knows it, as in `_find_or_register`
        self._body = registration_body(
            settings,
            service,
            proxy_id=self._id,
            process_id=self._process_id,
            address=address,
            public_port=self._port,
            check=self._check(),
        )
        # Until the first sidecar of an instance accepts calls, callers go to the service directly.
        first = former is None or config_of(former).get(ASIDE) is True
        self._aside = first and not self.serving and service is not None and not self._owner
        await self._put(
            "service/register", json=marked_aside(self._body) if self._aside else self._body
        )

    async def _check_alone(self, former: dict[str, Any]) -> None:
        """Check that no other sidecar uses the registration: the two would overwrite each other.

        Raises:
            ConfigurationError: Another process has the port and renews the check.
        """
        port = former.get("Port") or 0
        try:
            bound(await listen_address(self._agent, self._settings.bind, former), port).close()
            return
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                return
        check = (await self._listed("checks")).get(check_id(self._id))
        if check is not None and not check.get("Output", "").startswith(TTL_EXPIRED):
            raise ConfigurationError(
                f"another sidecar of this instance is at work at port {port}, or about to end"
            )

    @property
    def _service_id(self) -> str:
        """Id of the service in the sidecar's own registration; "" if it was not registered."""
        return service_id_of(self._body)

    def _check(self) -> dict[str, Any]:
        return ttl_check(self._id, is_envoy=self._is_envoy)

    # -- requests to the agent -----------------------------------------------------------------

    async def _renew_check(self) -> None:
        """Report to the agent whether the sidecar accepts calls.

        While callers may use the service's own port (`_aside`), the first success ends that.
        """
        why = self.obstacle[:TROUBLE_CHARS_MAX] or "the sidecar accepts no calls"
        verb, note = ("pass", "") if self.serving else ("fail", why)
        await self._put(
            f"check/{verb}/{segment(check_id(self._id))}", params={"note": note or None}
        )
        if verb == "pass" and self.serving and self._aside:  # it may have changed meanwhile
            await self._put("service/register", json=self._body)
            self._aside = False

    async def _step_aside(self) -> None:
        """Mark the registration so that callers may use the service's own port, without TLS.

        Does nothing if the service is not registered, or if a successor uses the registration.
        """
        if self._service_id and await self._is_current():
            body = marked_aside(self._body) | {"Checks": [last_check(self._check())]}
            await self._put("service/register", json=body)

    async def _remove(self) -> None:
        """Remove the registration, unless a successor uses it.

        If the service is still registered, the agent removes it later; see `last_check`.
        """
        if not await self._is_current():
            return
        if self._service_id and await self._instance(self._service_id) is not None:
            await self._put(
                "check/register", json=last_check(self._check()) | {"ServiceID": self._id}
            )
        else:
            await self._deregister()

    async def _deregister(self) -> None:
        """Remove the registration; it may be gone already, together with its service."""
        if not self._service_id:
            await self._own_service.remove()
        with contextlib.suppress(NotFound):
            await self._put(f"service/deregister/{segment(self._id)}")

    async def _is_current(self) -> bool:
        """Tell whether the registration is still that of this process, not of a successor."""
        found = await self._instance(self._id)
        return found is not None and config_of(found).get("life") == self._process_id

    async def _instance(self, id_: str) -> dict[str, Any] | None:
        """Return the registration with an id; None without one."""
        try:
            response = await self._agent.ask("GET", f"/v1/agent/service/{segment(id_)}")
        except NotFound:
            return None
        found: dict[str, Any] = response.json(dict[str, Any])
        return found

    async def _listed(self, what: str) -> dict[str, dict[str, Any]]:
        """Return the agent's "services" or "checks" by id."""
        response = await self._agent.ask("GET", f"/v1/agent/{what}")
        found: dict[str, dict[str, Any]] = response.json(dict[str, dict[str, Any]])
        return found

    async def _put(self, path: str, *, json: Any = None, params: Params | None = None) -> None:
        await self._agent.ask("PUT", f"/v1/agent/{path}", json=json, params=params)

    async def _send_last(self, what: str, send: Callable[[], Awaitable[None]]) -> None:
        """Send one of the last requests; log a failure, as the agent may have stopped too.

        Args:
            what: Object that stays at the agent after a failure: "check" or "registration".
            send: Sends the request.
        """
        if not self.proxy_id:
            return
        try:
            async with asyncio.timeout(LEAVE_S):
                await send()
        except TimeoutError:
            _log.warning(f"{what}_stays", id=self._id, reason="the agent does not answer")
        except RaftregError as error:
            _log.warning(f"{what}_stays", id=self._id, reason=error.message)

    def _log_failure(self, error: RaftregError) -> None:
        """Log a failure once, unless a `ConfigFollower` logs the same one."""
        is_new, self._logged = error.message != self._logged, error.message
        if not is_new or isinstance(error, Unreachable):
            return
        if error.message != ACL_NOT_FOUND:
            _log.warning("sidecar_not_registered", id=self._id, reason=error.message)
        elif self._is_envoy:
            log_refused_token(
                self._settings.service,
                self._agent,
                error.message,
                has_configuration=self._was_registered,
            )

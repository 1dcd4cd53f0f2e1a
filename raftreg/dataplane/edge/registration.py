"""Registration of an edge at the local agent, with the kind `ingress-gateway` and a TTL check.

Called sidecars recognise edges by the catalog. So the registration outlasts a restart, and the
agent removes it when the check has been critical for some time.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final

from raftreg.client.failures import transient
from raftreg.client.liveness.program_check import STOPPING
from raftreg.client.options import segment
from raftreg.client.records import duration_text
from raftreg.config.addresses import is_loopback, is_wildcard
from raftreg.core.config.entries import INGRESS_GATEWAY
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.sidecar.registration import INTERVAL_S
from raftreg.dataplane.sidecar.registration_body import CHECK_TTL_S, KEPT_S
from raftreg.errors import ConfigurationError, NotFound, RaftregError
from raftreg.mesh.edge import EDGE_ADMIN_PORT
from raftreg.mesh.stats.report import TROUBLE_CHARS_MAX
from raftreg.model import Status

CHECK_PREFIX: Final = "raftreg-edge:"
#: Time for which an edge that has crashed stays critical, so that alerts fire.
CRASHED_S: Final = 30 * 60.0
#: Time limit for the last request. The ports are closed meanwhile.
LEAVE_S: Final = 1.0

_log = get_logger(__name__)


class EdgeRegistration:
    """Keeps an edge registered.

    Args:
        agent: The local agent.
        name: Name of the edge.
        bind: Its listen address.
        admin_port: Its admin port, which distinguishes the edges of a host.
        registered: Called when `is_known` becomes true.

    Attributes:
        id: Id of the instance.
        is_known: The agent has had the registration. It stays true while the agent is down.
        refusal: Reason for which the edge can't register, unless a retry may help; "" without one.
    """

    def __init__(
        self,
        agent: AgentClient,
        name: str,
        bind: str,
        admin_port: int,
        registered: Callable[[], None],
    ) -> None:
        self.id = name if admin_port == EDGE_ADMIN_PORT else f"{name}-{admin_port}"
        self.is_known = False
        self.refusal = ""
        self._agent = agent
        self._name = name
        self._address = "" if is_loopback(bind) or is_wildcard(bind) else bind
        self._registered = registered
        self._check_id = CHECK_PREFIX + self.id
        self._state = (0, Status.CRITICAL, "")
        #: Port and token of the registration that this process has made.
        self._sent: tuple[int, str] | None = None
        self._due = asyncio.Event()

    def report(self, port: int, status: Status, output: str) -> None:
        """Set the registered port and the result of the check. A change is sent at once."""
        state = port, status, output[:TROUBLE_CHARS_MAX]
        if state != self._state:
            self._state = state
            self._due.set()

    async def run(self) -> None:
        """Keep the edge registered until cancelled, also when the agent has lost its state."""
        while True:
            self._due.clear()
            try:
                await self._update()
                self.refusal = ""
            except RaftregError as error:
                refusal = "" if transient(error) else error.message
                if refusal not in ("", self.refusal):
                    _log.error("edge_not_registered", id=self.id, reason=refusal)
                self.refusal = refusal
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(INTERVAL_S):
                    await self._due.wait()

    async def withdraw(self) -> None:
        """Let the agent remove the registration after `KEPT_S`, unless the edge starts again."""
        if not self.is_known:
            return
        check = self._check(KEPT_S) | {"ServiceID": self.id, "Status": Status.CRITICAL.value}
        with contextlib.suppress(RaftregError, TimeoutError):  # then `CRASHED_S` applies
            async with asyncio.timeout(LEAVE_S):
                await self._put("check/register", check)
                await self._renew(Status.CRITICAL, STOPPING)

    async def _update(self) -> None:
        """Renew the check, and register if that is needed.

        A registration that the agent already has counts at once: registering waits for servers.

        Raises:
            ConfigurationError: Another service has the id.
        """
        port, status, output = self._state
        try:
            path = f"/v1/agent/service/{segment(self.id)}"
            found = (await self._agent.ask("GET", path)).json(dict[str, Any])
            if (found.get("Kind"), found.get("Service")) != (INGRESS_GATEWAY, self._name):
                raise ConfigurationError(
                    f"{self.id!r} is registered, but not as an edge: choose another --name"
                )
            self._note_known()
            await self._renew(status, output)
        except NotFound:
            self._sent = None
        if self._sent != (wanted := (port, self._agent.token())):
            body = {
                "ID": self.id,
                "Name": self._name,
                "Kind": INGRESS_GATEWAY,
                "Address": self._address,
                "Port": port,
                "Checks": [self._check(CRASHED_S) | {"Status": self._state[1].value}],
            }
            await self._put("service/register", body)
            self._sent = wanted
            self._due.set()

    def _note_known(self) -> None:
        if not self.is_known:
            self.is_known = True
            _log.info("edge_registered", id=self.id)
            self._registered()

    def _check(self, kept_s: float) -> dict[str, Any]:
        return {
            "CheckID": self._check_id,
            "Name": "Edge at work",
            "TTL": duration_text(CHECK_TTL_S),
            "DeregisterCriticalServiceAfter": duration_text(kept_s),
        }

    async def _renew(self, status: Status, output: str) -> None:
        body = {"Status": status.value, "Output": output}
        await self._put(f"check/update/{segment(self._check_id)}", body)

    async def _put(self, path: str, body: dict[str, Any]) -> None:
        await self._agent.ask("PUT", f"/v1/agent/{path}", json=body)

"""The registration of one `raftreg run` at its agent (ADR 33)."""

import asyncio
from contextlib import suppress
from itertools import count
from typing import Final

import msgspec
import structlog

from raftreg.client.access.remedies import UNKNOWN_TOKEN
from raftreg.client.api import RegistryClient
from raftreg.client.failures import transient
from raftreg.client.liveness import program_check
from raftreg.client.options import equals, segment
from raftreg.client.work_reports import note_error
from raftreg.errors import NotFound, RaftregError, Rejected
from raftreg.model import Check, Status
from raftreg.problems import installation
from raftreg.problems.work import note
from raftreg.runtime.clock import new_id
from raftreg_cli.commands.definition import ServiceOptions, definition

#: Longest wait for the agent before the program is started or signalled.
WAIT_S: Final = 2.0
#: Time limit for the deregistration after the program has ended.
DEREGISTER_TIMEOUT_S: Final = 5.0
HEARTBEAT_S: Final = 5.0
#: Pause after a failure. The agent waits a second for an owner whose connection was closed.
RETRY_S: Final = 0.5
#: A hold must outlast any pause of the agent, which takes a closed connection for death.
_HOLD_LIMIT_S: Final = 86_400.0

_log = structlog.get_logger(__name__)


class Instance:
    """Keeps the instance of a program registered, under an id that no other program has.

    Args:
        client: Client of the agent.
        service: The instance, with the id that is wanted.

    Attributes:
        id: Id of the instance; "" before the first registration.
        owner: Identifies this process.
        output: State of the program, as the output of its check.
    """

    def __init__(self, client: RegistryClient, service: ServiceOptions) -> None:
        self._client = client
        self._service = service
        self._body = definition(service)
        self._secret = new_id()
        self._token = client.present_token()  # that of the registration, which the agent keeps
        self._check_id = program_check.check_id_of(self._secret)
        self.id = ""
        self.owner = program_check.Owner(service.name, service.id, self._check_id)
        self.output = program_check.STARTING
        self._due = asyncio.Event()
        self._reported = asyncio.Event()
        self._known = asyncio.Event()  # the agent has the check

    async def register_first(self) -> None:
        """Register before the program starts, unless the agent is slow or fails.

        Raises:
            Forbidden: The token may not register it, so no look-up would ever find the program.
        """
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await self._register()
        except RaftregError as error:
            if "'service:write'" in error.message or error.message == UNKNOWN_TOKEN:
                raise

    def report(self, output: str) -> None:
        """Set the state of the program. Only `RUNNING` lets the instance be in discovery."""
        self.output = output
        self._reported.clear()
        self._due.set()

    async def reported(self) -> None:
        """Wait until the catalog has the last state, at most for `WAIT_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                await self._reported.wait()

    async def keep(self) -> None:
        """Send heartbeats until cancelled; register again if the agent has lost the instance."""
        is_logged = False
        while True:
            self._due.clear()
            wait_s = HEARTBEAT_S
            try:
                await self._update()
                is_logged = False
                note("The registration", "")
            except RaftregError as error:
                note_error("The registration", error)
                if not is_logged:
                    _log.warning("not_registered", service=self._body["ID"], reason=error.explained)
                is_logged, wait_s = True, RETRY_S if transient(error) else HEARTBEAT_S
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._due.wait()

    async def hold(self) -> None:
        """Keep a request open until cancelled, by which the agent notices this process's death."""
        while True:
            await self._known.wait()
            try:
                if await self._hold():
                    continue
            except RaftregError as error:
                if transient(error):
                    await asyncio.sleep(RETRY_S)
                    self._due.set()
                    continue
            self._known.clear()

    async def deregister(self) -> None:
        """Remove the instance if it still belongs to this process. A failure is only logged."""
        with suppress(TimeoutError):
            async with asyncio.timeout(DEREGISTER_TIMEOUT_S):
                try:
                    if own := await self._own_check():
                        await self._client.agent.deregister_service(own.service_id)
                except RaftregError as error:
                    _log.warning("not_deregistered", service=self.id, reason=error.message)

    async def _update(self) -> None:
        if self.id:
            with suppress(NotFound, Rejected):  # the agent does not have the check
                await self._send_heartbeat()
                if (token := self._client.present_token()) != self._token:
                    await self._claim(self.id)
                    self._token = token
                return
        await self._register()
        await self._send_heartbeat()

    async def _send_heartbeat(self) -> None:
        output = self.output
        status = Status.PASSING if output == program_check.RUNNING else Status.CRITICAL
        await self._client.agent.set_check(self._check_id, status, note=output)
        self._known.set()
        if output == self.output:
            self._reported.set()

    async def _hold(self) -> bool:
        """Send one hold. Return whether the agent has the check."""
        response = await self._client.request(
            "PUT",
            f"/v1/agent/check/hold/{segment(self._check_id)}",
            params={"wait": f"{program_check.HOLD_S:g}s"},
            headers={
                program_check.SECRET_HEADER: self._secret,
                installation.HEADER: installation.own_change(),
            },
            idempotent=False,
            repeat_s=0.0,
            wait_s=_HOLD_LIMIT_S,
        )
        return bool(response.json(bool))

    async def _own_check(self) -> Check | None:
        found = await self._client.agent.checks(filter_=equals("CheckID", self._check_id))
        return found.get(self._check_id)

    async def _register(self) -> None:
        """Register under the first free id of `web`, `web.2`, `web.3` and so on."""
        if own := await self._own_check():  # the response to an earlier attempt was lost
            self.id = own.service_id
            return
        for number in count(1):
            id_ = self._body["ID"] + (f".{number}" if number > 1 else "")
            if await self._claim(id_):
                break
        self.id = id_
        self._known.set()
        if id_ != self._body["ID"]:
            _log.warning("id_in_use", id=self._body["ID"], registered_as=id_)

    async def _claim(self, id_: str) -> bool:
        """Register under an id; return False if another program has it."""
        body = definition(msgspec.structs.replace(self._service, service_id=id_))
        body["Checks"].append(program_check.program_check(self._check_id))
        try:
            await self._client.agent.register_service(body)
        except Rejected as error:
            if program_check.TAKEN not in error.message:
                raise
            return False
        return True

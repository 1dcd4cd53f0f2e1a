"""Permissions that this host lacks for its next registration, by the agent's copy of the tables.

Servers check a row only when it changes. So a service that was registered before access control, or
with a token that is gone, is refused at the next full sync and not before. A restart of the agent
causes a full sync unless all its rows are unchanged.
"""

import asyncio
import contextlib
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from raftreg.client.api import RegistryClient
from raftreg.config.acl import LOOKUP_TOKEN
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.rows import written_services
from raftreg.errors import RaftregError
from raftreg.http.access.authorizer import Authorizer
from raftreg.http.access.denials import (
    AGENT_SOURCE,
    GROUPS_MAX,
    LASTING_EVERY_S,
    Denial,
    Missing,
    encode_report,
    lasting_denial,
)
from raftreg.http.access.token_uses import USES_PATH, report_uses
from raftreg.problems import Problem
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.schema.catalog.node_sync import check_key, service_key
from raftreg.wording import listed
from raftreg_agent.access.decisions import how_to_set
from raftreg_agent.access.tokens import TokenKind
from raftreg_agent.local import LocalAgent

DENIALS_PATH: Final = "/v1/internal/denials"
#: Time between reports of requests that lacked a permission.
REPORT_EVERY_S: Final = 30.0
#: Changes within this time are reported together.
GATHER_S: Final = 0.5
#: Share of the time for comparing tokens and rows, on a host with many rows that keep changing.
_BUSY_SHARE_MAX: Final = 0.01


class Lack(NamedTuple):
    """A permission that a registration needs and does not have.

    Attributes:
        principal: The token that would be checked.
        row: `service_key` or `check_key`; "" for a need of the agent itself.
    """

    principal: Principal
    missing: Missing
    row: str = ""


class HostRights:
    """Compares the tokens of this host with its registrations, and reports to the leader.

    Args:
        local: The agent.
        view: Has the tables of access control.
        authorizer: Finds the rights of tokens, and counts denials.
    """

    def __init__(self, local: LocalAgent, view: CatalogView, authorizer: Authorizer) -> None:
        self._local = local
        self._authorizer = authorizer
        authorizer.held_secrets = local.host.row_tokens.held
        #: The leader may have a report that is not empty, also from before a restart.
        self._has_reported = True
        self._changed = asyncio.Event()
        view.on_access(self._changed.set)
        local.tokens.on_change(self._changed.set)
        local.host.on_change(self._changed.set)

    def lacks(self) -> Iterator[Lack]:
        """Yield what servers that enforce access control would refuse to this agent."""
        agent = self._principal(self._local.tokens.agent) or self._principal("")
        assert agent is not None, "the anonymous token always exists"
        node = self._local.node.name
        if not agent.rights.allows(Resource.NODE, node, Level.WRITE):
            yield Lack(agent, Missing(Resource.NODE, node, Level.WRITE))
        if not agent.rights.allows_below(Resource.SERVICE, "", Level.READ):
            yield Lack(agent, Missing(Resource.SERVICE, "", Level.READ, below=True))
        for row, name, secret in self._writes():
            if not agent.rights.allows(Resource.SERVICE, name, Level.WRITE):
                owner = (self._principal(secret) if secret else None) or agent
                if not owner.rights.allows(Resource.SERVICE, name, Level.WRITE):
                    yield Lack(owner, Missing(Resource.SERVICE, name, Level.WRITE), row)

    def _principal(self, secret: str) -> Principal | None:
        return self._authorizer.principals.find(secret, self._authorizer.now_ms())

    def _writes(self) -> Iterator[tuple[str, str, str]]:
        """Yield key, written service and secret of the rows that need `service:write`."""
        state = self._local.state
        services = state.service_rows()
        rows = map(state.check_row, state.check_ids())
        checks = [row for row in rows if row is not None and row.service_id in services]
        secrets = self._local.host.row_tokens.of_rows(services.values(), checks)
        for service in services.values():
            key = service_key(service.id)
            yield from ((key, name, secrets.get(key, "")) for name in written_services(service))
        for check in checks:
            key = check_key(check.check_id)
            yield key, services[check.service_id].name, secrets.get(key, "")

    def problems(self) -> Iterator[Problem]:
        """Yield warnings about what still works, but not after enforcement or a restart."""
        mode, ledger = self._authorizer.settings.mode, self._local.ledger
        lacks = [] if mode is Mode.OFF else list(self.lacks())
        if any(not lack.row for lack in lacks):
            if mode is Mode.ENFORCE:
                return  # the servers refuse the whole host
            yield Problem(
                "token_insufficient",
                f"The agent of {self._local.node.name} has no token with its node identity: after "
                "`raftreg acl enforce` its services are not found.",
                agent_token_remedy(self._local),
                warning=True,
            )
        names = sorted(
            {lack.missing.name for lack in lacks if lack.row and lack.row not in ledger.refused}
        )
        if names:
            when = "" if mode is Mode.ENFORCE else "`raftreg acl enforce` and "
            yield Problem(
                "registration_at_risk",
                f"After {when}the next restart of this agent, the registry may refuse "
                f"{listed(names)} for lack of service:write.",
                service_token_remedy(names[0]),
                warning=True,
            )

    async def report(self, client: RegistryClient, rng: Random) -> None:
        """Send the denials of this process to the leader until cancelled.

        In audit mode a report also has the present `lacks`, and is sent as soon as they change.
        """
        now = self._local.now
        reported: list[Denial] | None = None
        due_s = now() + REPORT_EVERY_S * rng.uniform(0.5, 1.5)  # agents may start together
        while True:
            self._changed.clear()
            began_s = now()
            lasting = self._lasting()
            pause_s = max(GATHER_S, (now() - began_s) / _BUSY_SHARE_MAX)
            if lasting != reported or began_s >= due_s:
                reported = lasting
                is_taken = await self._send(client, lasting or [])
                due_s = now() + (REPORT_EVERY_S if is_taken and not lasting else LASTING_EVERY_S)
            await asyncio.sleep(pause_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(due_s - now()):
                    await self._changed.wait()

    async def report_uses(self, client: RegistryClient) -> None:
        """Report the tokens of logins that are used on this host, until cancelled."""
        put = partial(client.request, "PUT", USES_PATH, repeat_s=0.0, wait_s=LASTING_EVERY_S)
        await report_uses(self._authorizer, lambda accessors: put(json=accessors))

    async def _send(self, client: RegistryClient, lasting: list[Denial]) -> bool:
        """Send a report, unless it is empty as the last one was. Return False after an error."""
        denials = [*lasting, *self._authorizer.denials.all()]
        if self._authorizer.settings.mode is not Mode.OFF and (denials or self._has_reported):
            self._has_reported = True
            if not await send_report(client, denials):
                return False
            self._has_reported = bool(denials)
        return True

    def _lasting(self) -> list[Denial] | None:
        """Return the `lacks` as denials; None unless the mode is audit."""
        if self._authorizer.settings.mode is not Mode.AUDIT:
            return None
        groups = dict.fromkeys(
            (lack.principal, "registration" if lack.row else AGENT_SOURCE, lack.missing)
            for lack in self.lacks()
        )
        return [lasting_denial(*group) for group in list(groups)[:GROUPS_MAX]]


def _has_joined(local: LocalAgent) -> bool:
    """Return whether the host has its tokens from `raftreg init` or from an invitation."""
    return Path(local.settings.acl.default_token_file).name == LOOKUP_TOKEN


def agent_token_remedy(local: LocalAgent) -> str:
    """Return how an agent gets the token that it needs."""
    if _has_joined(local):
        if local.settings.invitation_file:
            return f"Put a valid invitation into {local.settings.invitation_file}."
        return (
            "Get an invitation by `sudo raftreg invite` on a server, and `sudo raftreg join` here."
        )
    create = f"Create a token with `raftreg acl token create --node-identity {local.node.name}`"
    return f"{create}, and {how_to_set(local.tokens, TokenKind.AGENT)}."


def program_remedy(local: LocalAgent, name: str) -> str:
    """Return how a program gets the token with which it registers a service."""
    name = shlex.quote(name.removesuffix("-sidecar-proxy"))
    if _has_joined(local) and not local.settings.invitation_file:
        return f"Run `sudo raftreg grant {name}`, with --user if the program has another user."
    return service_token_remedy(name)


def service_token_remedy(name: str) -> str:
    """Return how a service gets the token that it needs."""
    return (
        f"Create a token with `raftreg acl token create --service-identity {name}`. Put it into "
        'the definition file as "token" and reload the agent, or register again with it.'
    )


async def send_report(client: RegistryClient, denials: list[Denial]) -> bool:
    """Send denials in one patient attempt; return False if it fails.

    Every agent reports soon after its start. Quick retries would slow a fleet that restarts.
    """
    body = encode_report(denials)
    try:
        await client.request("PUT", DENIALS_PATH, data=body, repeat_s=0.0, wait_s=LASTING_EVERY_S)
    except RaftregError:
        return False
    return True

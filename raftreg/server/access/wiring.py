"""Connects access control to a server."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import structlog

from raftreg.core.changes import ACL, ALL, Topic
from raftreg.core.results import Refused
from raftreg.server.access.absent_hosts import AbsentHosts
from raftreg.server.access.authority import AuthorityRoutes
from raftreg.server.access.denials import AccessModes
from raftreg.server.access.grants import HostGrants
from raftreg.server.access.invitations import Invitations
from raftreg.server.access.joining import Joining
from raftreg.server.access.policies import Policies, Roles
from raftreg.server.access.problems import (
    IgnoredRules,
    absent_hosts,
    ending_invitations,
    former_servers,
    lost_tokens,
    unused_tokens,
)
from raftreg.server.access.reports import AccessReports
from raftreg.server.access.routes import AclExtras
from raftreg.server.access.tokens import Tokens
from raftreg.server.access.upkeep import AccessUpkeep
from raftreg.server.context import Context
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule, Section
from raftreg.server.upkeep import RETRY_S, Upkeep

_log = structlog.get_logger(__name__)


def setup(
    context: Context, parts: Parts, renew_certificates: Callable[[], Awaitable[None]] | None
) -> AccessReports:
    """Serve tokens, policies and invitations, turn access control on, and count denials.

    `renew_certificates` makes the ports of this server use changed CAs; None if they have none.

    Raises:
        ConfigurationError: The file of the initial management token can't be used.
    """
    settings, replica = context.settings, context.replica
    machine, clock = context.machine, context.clock
    reports = AccessReports(
        replica, context.leader, context.authorizer.denials, machine, clock, settings.node
    )
    due = AccessUpkeep(settings.acl, machine, clock, context.new_id, replica.cluster_time_ms)
    joining = Joining(context)
    parts.routes(
        AccessModes(context, reports),
        AuthorityRoutes(context, renew_certificates or partial(asyncio.sleep, 0)),
        Tokens(context),
        Policies(context),
        Roles(context),
        Invitations(context),
        HostGrants(context),
        AclExtras(context),
        joining,
        AbsentHosts(context),
    )
    parts.loop("access reports", reports.run)
    parts.loop("grace periods", partial(_end_grace_periods, context))
    context.upkeep.add("access control", partial(_propose_due, context.upkeep, due))
    context.own_problems.add_source(joining.problems)
    parts.problems(
        Rule("host tokens", lost_tokens, Section.HOSTS),
        Rule("former servers", partial(former_servers, replica.status), Section.HOSTS),
        Rule("absent hosts", partial(absent_hosts, replica.cluster_time_ms)),
        Rule("invitations", partial(ending_invitations, replica.status)),
        Rule("people", partial(unused_tokens, replica.cluster_time_ms)),
        Rule("policies", IgnoredRules().problems),
    )
    return reports


async def _end_grace_periods(context: Context) -> None:
    """Wake the upkeep whenever a former secret has ended, until cancelled."""
    changed = asyncio.Event()

    def note(topics: tuple[Topic, ...], *_: object) -> None:
        if ACL in topics or ALL in topics:
            changed.set()

    context.machine.on_change(note, ignores_keys=True)
    while True:
        changed.clear()
        end_ms = context.machine.state.acl.next_grace_end_ms()
        wait_s = None if end_ms is None else end_ms / 1000 - context.clock.wall()
        if wait_s is not None and wait_s <= 0:
            context.upkeep.wake()
            wait_s = RETRY_S
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await changed.wait()


async def _propose_due(upkeep: Upkeep, due: AccessUpkeep, term: int) -> None:
    """Propose the changes of access control that are due. Log a refusal, and stop at it."""
    while (command := due.next_command()) is not None:
        outcome = await upkeep.propose(command, term)
        if isinstance(outcome.result, Refused):
            _log.error("access_control_refused", reason=outcome.result.message)
            return

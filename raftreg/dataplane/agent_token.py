"""Reports that the local agent refuses the token of a sidecar or program."""

import asyncio
from contextlib import suppress
from typing import Final

from raftreg.client.access.remedies import LACKS
from raftreg.client.options import segment
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.log import get_logger
from raftreg.errors import RaftregError

_CHECK_S: Final = 2.0
_log = get_logger(__name__)


async def check_token(agent: AgentClient, service: str, remedy: str = "") -> None:
    """Check at the start that the token may act as a service. A slow or missing agent passes.

    Raises:
        Forbidden: The token lacks the permission. Its note is `remedy`, or else the usual advice.
    """
    try:
        with suppress(TimeoutError):
            async with agent, asyncio.timeout(_CHECK_S):
                await agent.ask("GET", f"/v1/agent/connect/ca/leaf/{segment(service)}")
    except RaftregError as error:
        if LACKS in error.message:
            error.add_note(remedy or _remedy(service, agent, error.message))
            raise


def log_refused_token(
    service: str, agent: AgentClient, reason: str, *, has_configuration: bool
) -> None:
    """Log that the agent refuses the token of a service, and how to give the sidecar another."""
    lasts = "the last configuration" if has_configuration else "no configuration"
    _log.error(
        "token_refused",
        reason=reason,
        agent=agent.address,
        consequence=f"{lasts} is in use until the agent accepts the token",
        remedy=_remedy(service, agent, reason),
    )


def _remedy(service: str, agent: AgentClient, reason: str) -> str:
    return agent.remedy(reason) or (
        f'use a token with service:write on "{service}" (--token-file, or RAFTREG_HTTP_TOKEN_FILE)'
        ", or run as a user with a grant (`raftreg grant --help`)"
    )

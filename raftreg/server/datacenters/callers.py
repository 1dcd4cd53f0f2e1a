"""Confirms the rights of a caller who reads another datacenter, as for the same local read."""

from contextlib import suppress
from typing import Final

from aiohttp import web

from raftreg.core.access.records import Mode
from raftreg.errors import NoLeader
from raftreg.http.operation import operation_of
from raftreg.http.params import Consistency
from raftreg.http.request_options import options_of
from raftreg.server.context import Context
from raftreg.server.reads import USUAL_AGE_S

_LEADER_S: Final = 1.0


async def confirm_rights(context: Context, request: web.Request) -> None:
    """Bring the tables of access control up to date, if a leader would confirm the local read.

    Raises:
        NoLeader: This can't be confirmed.
    """
    if _is_confirmed_locally(request):
        await context.authorizer.catch_up()


async def try_to_confirm_rights(context: Context, request: web.Request) -> None:
    """Do the same for a lookup, which goes on with the last tables if there is no leader."""
    authorizer, replica = context.authorizer, context.replica
    may_lag = authorizer.mode is Mode.ENFORCE and authorizer.lags()
    if may_lag and _is_confirmed_locally(request) and replica.state_age_s() <= USUAL_AGE_S:
        with suppress(NoLeader):
            await replica.read_index(_LEADER_S)


def _is_confirmed_locally(request: web.Request) -> bool:
    described, options = operation_of(request.match_info.handler), options_of(request)
    takes_old = options.cached or options.consistency is Consistency.STALE
    return described is not None and described.reads and not takes_old

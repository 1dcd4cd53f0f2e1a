"""Reports the tokens of logins and people that a process sees in use. Unused logins expire."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from typing import Final

from raftreg.errors import RaftregError
from raftreg.http.access.authorizer import Authorizer

USES_PATH: Final = "/v1/internal/token-uses"
#: A token's first use is reported soon, so that a restart loses little. Then it is hourly.
PERIOD_S: Final = 60.0
PERIODS_PER_HOUR: Final = 60
REPORT_TOKENS_MAX: Final = 1_000
_REMEMBERED_MAX: Final = 50_000


async def report_uses(
    authorizer: Authorizer, send: Callable[[Sequence[str]], Awaitable[object]]
) -> None:
    """Report until cancelled. A process without such tokens sends nothing.

    Args:
        authorizer: Sees the requests, and knows the secrets that the process holds.
        send: Sends accessors. After an error they are sent again.
    """
    principals, reported = authorizer.principals, set[str]()
    for period in count():
        await asyncio.sleep(PERIOD_S)
        if period % PERIODS_PER_HOUR == 0 or len(reported) > _REMEMBERED_MAX:
            reported.clear()
            authorizer.default_token_changed()  # the fast path looks its tokens up again
            for secret in authorizer.held_secrets():
                principals.find(secret, authorizer.now_ms())
        new = sorted(set(principals.take_used()) - reported)
        try:
            for at in range(0, len(new), REPORT_TOKENS_MAX):
                await send(batch := new[at : at + REPORT_TOKENS_MAX])
                reported.update(batch)
        except RaftregError:
            principals.used.update(new)

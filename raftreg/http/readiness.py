"""`/v1/status/ready`: the readiness probe of servers and agents. Not in Consul."""

from collections.abc import Callable

from aiohttp import web

from raftreg.http.access.permissions import PUBLIC
from raftreg.http.error_responses import text_response
from raftreg.http.operation import PLAIN, route


class Readiness:
    """Tells probes whether this process is ready. It never waits, and asks no other process.

    Args:
        why_not: Returns why the process is not ready; "" if it is. Everybody may read the text.

    Attributes:
        is_stopping: The process has begun to stop, so it is not ready.
    """

    def __init__(self, why_not: Callable[[], str]) -> None:
        self.is_stopping = False
        self._why_not = why_not

    @route(
        "GET /v1/status/ready",
        needs=PUBLIC,
        answer=PLAIN,
        also={503: "it is not ready; the body is the reason"},
    )
    async def ready(self, request: web.Request) -> web.Response:
        """Shows whether this server or agent is ready.

        A server is ready if it votes, is in contact with a leader and has caught up. An agent is
        ready if it has a copy of the catalog in which its host is registered.
        """
        del request
        reason = "This process is stopping." if self.is_stopping else self._why_not()
        return text_response(reason or "ready", 503 if reason else 200)

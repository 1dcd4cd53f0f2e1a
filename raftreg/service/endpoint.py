"""The health endpoint of a registered application, for any framework."""

import asyncio
import inspect
import logging
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from http import HTTPStatus
from typing import Final, NamedTuple

from raftreg.client.liveness.own_health import Health, ask, status_of
from raftreg.model import Status

DIGEST_HEADER: Final = "x-raftreg-registration"
_HTTP_STATUS: Final = {
    Status.PASSING: HTTPStatus.OK,
    Status.WARNING: HTTPStatus.TOO_MANY_REQUESTS,
    Status.CRITICAL: HTTPStatus.SERVICE_UNAVAILABLE,
}
_log = logging.getLogger("raftreg.service")


class Reply(NamedTuple):
    """An HTTP response."""

    status: HTTPStatus
    headers: list[tuple[str, str]]
    body: bytes


class HealthEndpoint:
    """Answers the agent's checks. `OPTIONS` only identifies the application.

    Args:
        name: Name of the service.
        digest: Identifies the registration; sent in `DIGEST_HEADER`.
        health: The application's function.

    Attributes:
        path: Path of the endpoint.
        context: Makes the context in which a WSGI application's function is called.
        on_request: Called for each request to the application.
    """

    def __init__(self, name: str, digest: str, health: Health) -> None:
        # A name may have any character, and frameworks decode paths differently.
        self.path = "/_raftreg/health/" + "".join(c for c in name if c.isascii() and c.isalnum())
        self.context: Callable[[], AbstractContextManager[object]] = nullcontext
        self.on_request: Callable[[], None] = lambda: None
        self._digest = digest
        self._health = health
        self._last_error = ""

    def matches(self, path: str) -> bool:
        """Tell whether a request is for the endpoint; a server may have added a root path."""
        self.on_request()
        return path.endswith(self.path)

    def reply(self, method: str) -> Reply:
        """Answer a request to a WSGI application."""
        if method == "OPTIONS":
            return self._reply(Status.PASSING)
        try:
            with self.context():
                result = self._call()
                if inspect.isawaitable(result):
                    result = asyncio.run(ask(lambda: result))
            return self._result(status_of(result))
        except Exception as error:  # noqa: BLE001 (reported as critical)
            return self._failure(error)

    async def reply_async(self, method: str) -> Reply:
        """Answer a request on an event loop; a plain function is called in a thread."""
        if method == "OPTIONS":
            return self._reply(Status.PASSING)
        is_async = inspect.iscoroutinefunction(self._health)
        try:
            status = await ask(self._health if is_async else lambda: asyncio.to_thread(self._call))
        except Exception as error:  # noqa: BLE001 (likewise)
            return self._failure(error)
        return self._result(status)

    def _call(self) -> object:
        try:
            return self._health()
        finally:
            # As at the end of a request. Otherwise Django would keep a broken connection for ever.
            if "django.db" in sys.modules and sys.modules["django.conf"].settings.configured:
                sys.modules["django.db"].close_old_connections()

    def _result(self, status: Status) -> Reply:
        self._last_error = ""
        return self._reply(status)

    def _failure(self, error: Exception) -> Reply:
        """Log a new error. Its text may hold a secret, and any caller can ask, so send its type."""
        if repr(error) != self._last_error:
            self._last_error = repr(error)
            _log.error("the health function failed", exc_info=error)
        cause = f": the health function failed with {type(error).__name__}; see the service's log"
        return self._reply(Status.CRITICAL, cause)

    def _reply(self, status: Status, cause: str = "") -> Reply:
        body = f"{status.value}{cause}".encode()
        headers = [
            ("content-type", "text/plain; charset=utf-8"),
            ("content-length", str(len(body))),
            ("cache-control", "no-store"),
            (DIGEST_HEADER, self._digest),
        ]
        return Reply(_HTTP_STATUS[status], headers, body)

"""Permissions of proxies: each request of one needs `service:write` on its service."""

from aiohttp import web

from raftreg.core.access.records import ANONYMOUS_SECRET
from raftreg.core.changes import Topic
from raftreg.http.access.authorizer import AUTHORIZER, WaitingCaller, token_of
from raftreg.http.access.permissions import Authorization, authorization_of


class ProxyCaller:
    """The sender of a request for a configuration or certificate, which may wait for a change.

    Args:
        request: The request.
        service: Service of the proxy.

    Raises:
        PermissionDenied: The caller may not act for this service.
    """

    def __init__(self, request: web.Request, service: str) -> None:
        self._request = request
        self._service = service
        self._caller = WaitingCaller(request)
        self._require(authorization_of(request))

    @property
    def topics(self) -> tuple[Topic, ...]:
        """Topics of the rows that the caller's rights follow from."""
        return self._caller.topics

    @property
    def token(self) -> str:
        """Token for requests to servers on behalf of the caller."""
        return server_token(self._request)

    def check(self) -> Authorization:
        """Return the caller's present rights. Call this after each wait.

        Raises:
            AclNotFound, PermissionDenied: The caller may no longer act for this service.
        """
        found = self._caller.check()
        self._require(found)
        return found

    def count_hidden(self) -> None:
        """Count the endpoints that the caller may not read as denials.

        The middleware does so at the end of a request, which is too early for work that goes on.
        """
        authorization_of(self._request).count_hidden()

    def _require(self, found: Authorization) -> None:
        found.require_identity(self._service)


def server_token(request: web.Request) -> str:
    """Return the caller's token for requests to servers.

    A caller without one is anonymous there, too: without a token the client would send the agent's.
    """
    authorizer = request.app.get(AUTHORIZER)
    found = token_of(request) if authorizer is None else authorizer.token_of(request)
    return found.secret or ANONYMOUS_SECRET

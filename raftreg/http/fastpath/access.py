"""Permissions on the fast path.

A client sends the same header fields with each request, so its token is kept with them
(`SentToken`), and so is the authorization of the token until the tables of access control or
the default token change.
"""

from raftreg.core.access.records import ANONYMOUS_SECRET
from raftreg.http.access.authorizer import NO_TOKEN, Authorizer, Token, or_default
from raftreg.http.access.permissions import UNCHECKED, Authorization


class SentToken:
    """The token in a block of header fields, with the last result of `FastAuthorizer.find`.

    Args:
        token: The token; `NO_TOKEN` if the block has none.

    Attributes:
        is_local: See `ConnectionKind.is_local`.
        used: This token, or the default one of the process.
        access: The last result.
        version: `FastAuthorizer.version` for which `access` holds whatever the time is; 0 for none.
        looked_up: `FastAuthorizer.version` at the last look-up.
    """

    __slots__ = ("access", "expires_ms", "is_local", "looked_up", "token", "used", "version")

    def __init__(self, token: Token = NO_TOKEN) -> None:
        self.token = token
        self.is_local = False
        self.used = token
        self.access: Authorization | None = None
        self.version = 0
        self.expires_ms = 0
        self.looked_up = 0

    @property
    def forwarded(self) -> str:
        """The secret for a server, after a look-up; "" stands for the agent's default token."""
        is_anonymous = self.access is not UNCHECKED and not self.used.secret
        return ANONYMOUS_SECRET if is_anonymous and not self.is_local else self.token.secret


class FastAuthorizer:
    """Finds the authorization of requests on the fast path.

    Args:
        authorizer: The authorizer of the process.

    Attributes:
        version: Rises when the tables of access control or the default token change. Routes compare
            it with that of a `SentToken` before they call `find`: this decides about most requests.
    """

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self.version = 1
        authorizer.on_default_token(self.forget)

    def forget(self) -> None:
        """Forget all results. Call this whenever the tables of access control have changed."""
        self.version += 1

    def find(self, sent: SentToken) -> Authorization | None:
        """Return the authorization of a token, which several responses may share.

        Returns:
            `UNCHECKED` while access control is off. None if the tables don't have the token, or if
            it has expired: then the request is left to aiohttp.
        """
        if sent.version != self.version and not self._holds(sent):
            self._look_up(sent)
        return sent.access

    def find_for_change(self, sent: SentToken) -> Authorization | None:
        """Do the same for a request that changes something.

        Returns:
            None also if the tables may lack a change, see `Authorizer`: aiohttp then waits for it.
        """
        access = sent.access if sent.version == self.version else self.find(sent)
        return None if access is not UNCHECKED and self._authorizer.lags() else access

    def stale(self, sent: SentToken) -> Authorization:
        """Return the authorization for a request that has waited, if `find` returns None now.

        Raises:
            AclNotFound: The token was deleted, or has expired, and the mode is `ENFORCE`.
        """
        return self._authorizer.authorization(sent.used)

    def _holds(self, sent: SentToken) -> bool:
        """Return whether the last result is also right at this time."""
        has_expired = sent.expires_ms and self._authorizer.now_ms() >= sent.expires_ms
        return sent.looked_up == self.version and not has_expired

    def _look_up(self, sent: SentToken) -> None:
        authorizer = self._authorizer
        sent.looked_up = self.version
        if not authorizer.is_on:
            sent.access, sent.version = UNCHECKED, self.version
            return
        sent.used = or_default(sent.token, authorizer.default_for(is_local=sent.is_local))
        sent.access = authorizer.stored(sent.used)
        principal = None if sent.access is None else sent.access.principal
        sent.expires_ms = 0 if principal is None else principal.expires_ms
        sent.version = 0 if principal is None or sent.expires_ms else self.version

"""Finds the rights of HTTP callers by their tokens, for servers and agents."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from aiohttp import web

from raftreg.core.access.principals import Principal, Principals
from raftreg.core.access.records import HASHED, AclSettings, Mode, hash_secret
from raftreg.core.access.rights import Rights
from raftreg.core.access.table import AclTable
from raftreg.core.changes import Topic
from raftreg.errors import Excluded, RaftregError
from raftreg.http.access.denials import AGENT_SOURCE, Denials
from raftreg.http.access.permissions import (
    AUTHORIZATION,
    OWN_NODE,
    PUBLIC,
    UNCHECKED,
    AclNotFound,
    Authorization,
    Need,
    Needs,
    PermissionDenied,
    authorization_of,
)
from raftreg.http.access.url_tokens import UrlTokens
from raftreg.http.connection_kind import connection_kind
from raftreg.http.guard import SAFE_METHODS
from raftreg.http.operation import is_safe, needs_of

TOKEN_HEADER: Final = "X-Consul-Token"
#: Header of a refusal, and of requests that an agent forwards: source of the token, see `Token`.
TOKEN_FROM_HEADER: Final = "X-Raftreg-Token-From"
_BEARER: Final = "bearer "
#: Audit mode does not open the routes below these paths: a token that they write is valid later.
_STRICT: Final = ("/v1/acl/", "/v1/agent/token/", "/v1/datacenters/", "/v1/datacenter/")
_RESTORE: Final = "/v1/snapshot"
#: A host reports the end of these tokens itself.
_OWN_SOURCES: Final = (AGENT_SOURCE, "default", "dns")


class Token(NamedTuple):
    """The token of a request.

    Attributes:
        secret: "" if the request has none.
        source: "query" (`?token=`, or that of a prepared query), "header", "bearer", "body", "dns",
            "default" (the token of this process, or of the agent that forwards), "agent" (a request
            of an agent itself, with or without a token), "datacenter" or "none".
        guest: Returns the principal of a request that another datacenter has forwarded.
    """

    secret: str
    source: str
    guest: Callable[[], Principal] | None = None


NO_TOKEN: Final = Token("", "none")
#: Token that a handler found in the body of a request; see `admit_by`.
TOKEN: Final = web.RequestKey("TOKEN", Token)
#: Name of the other datacenter whose copy a request reads. The caller's rights in that datacenter
#: count, and the indexes are not those of the tables.
READS_COPY: Final = web.RequestKey("READS_COPY", str)


def token_of(request: web.BaseRequest, default: str = "") -> Token:
    """Return the token of a request, in Consul's order of precedence.

    Args:
        request: The request.
        default: Secret for requests without a token.
    """
    if "token" in request.query_string and (secret := request.query.get("token", "")):
        return Token(secret, "query")
    field = request.headers.get
    found = token_in(
        field(TOKEN_HEADER, ""), field("Authorization", ""), field(TOKEN_FROM_HEADER, "")
    )
    return or_default(found, default)


def token_in(header: str, authorization: str, source: str = "") -> Token:
    """Return the token in the header fields of a request; `NO_TOKEN` if there is none.

    Args:
        header: Value of `X-Consul-Token`; "" if it is missing.
        authorization: Value of `Authorization`, likewise.
        source: Value of `X-Raftreg-Token-From`, likewise. An agent sends "default" if its client
            has no token, and `X-Consul-Token` holds the default one of the agent. It sends "agent"
            with its own requests.
    """
    if source == AGENT_SOURCE:
        return Token(header, source)
    if header:
        return Token(header, "default" if source == "default" else "header")
    is_bearer = authorization[: len(_BEARER)].lower() == _BEARER
    if is_bearer and (secret := authorization[len(_BEARER) :].strip()):
        return Token(secret, "bearer")
    return NO_TOKEN


def or_default(token: Token, default: str) -> Token:
    """Return a token, or the default one (unless that is "") for a request without a token."""
    return token if token.secret or not default else Token(default, "default")


class Authorizer:
    """Authorizes the requests of a process.

    Args:
        table: Returns the current tables of access control.
        datacenter: The own datacenter.
        confirm: Returns when the tables contain every change that was acknowledged before the call.
            The function is awaited for unknown tokens, so that a new token works at once.
        now_ms: Returns milliseconds since the Unix epoch.
        default_token: Returns the secret for requests without a token; "" for none. Call
            `default_token_changed` after each change.
        node: Name of the node of this process, for `OWN_NODE`.
        own: Returns the principal of a secret that only this process knows; None for others.
        lags: Returns whether the tables may lack acknowledged changes, such as the deletion of a
            token. Then changes wait for `confirm`. Reads check the rights again after they have
            confirmed the state.
        awaits_tables: Returns whether access control is on according to the settings, but the
            tables have not arrived yet. Then all requests wait for `confirm`.
        is_closed: Returns whether the mode counts as `ENFORCE` meanwhile. So DNS, which does not
            wait, shows nothing.
        default_is_local: The default token counts only on connections from this host.

    Attributes:
        denials: Denials of this process.
        held_secrets: Returns the tokens of this process and of its registrations.
        on_refusal: Functions by path, which are awaited with each refused request.
        url_tokens: Requests with a token in the URL.
        now_ms, default_token, lags, awaits_tables: See the arguments.
    """

    def __init__(  # noqa: PLR0913 - the parts of a process, by name
        self,
        table: Callable[[], AclTable],
        datacenter: str,
        confirm: Callable[[], Awaitable[object]],
        now_ms: Callable[[], int],
        default_token: Callable[[], str] = lambda: "",
        node: str = "",
        own: Callable[[str], Principal | None] = lambda _: None,
        *,
        lags: Callable[[], bool] = lambda: False,
        awaits_tables: Callable[[], bool] = lambda: False,
        is_closed: Callable[[], bool] = lambda: False,
        default_is_local: bool = False,
    ) -> None:
        self._default_is_local = default_is_local
        self.denials = Denials(now_ms)
        self.held_secrets: Callable[[], Iterable[str]] = tuple
        self.on_refusal: dict[str, Callable[[web.Request], Awaitable[None]]] = {}
        self.url_tokens = UrlTokens()
        self.principals = Principals(table, datacenter)
        self._table = table
        self._confirm = confirm
        self.now_ms = now_ms
        self.default_token = default_token
        self._node = node
        self._own = own
        self.lags = lags
        self.awaits_tables = awaits_tables
        self._is_closed = is_closed
        self._on_default_token: list[Callable[[], None]] = []

    def on_default_token(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs when the default token may have changed."""
        self._on_default_token.append(callback)

    def default_token_changed(self) -> None:
        """Run the callbacks of `on_default_token`."""
        for callback in self._on_default_token:
            callback()

    @property
    def settings(self) -> AclSettings:
        """Present settings of the cluster."""
        return self._table().settings

    @property
    def mode(self) -> Mode:
        """Present mode of the cluster, as far as it is known."""
        return Mode.ENFORCE if self._is_closed() else self.settings.mode

    @property
    def generation(self) -> int:
        """Number of the present content of the tables."""
        return self._table().generation

    @property
    def is_on(self) -> bool:
        """True if requests are checked, be it only to count denials."""
        return self._table().is_on or self.awaits_tables()

    async def authorize(self, token: Token, *, strict: bool = False) -> Authorization:
        """Return the authorization of a token.

        Args:
            token: The token.
            strict: Refuse what is forbidden also in audit mode.

        Raises:
            AclNotFound: No token has this secret. In audit mode the request counts as anonymous.
            NoLeader: This can't be confirmed. In audit mode this is no error either, unless the
                tables have not arrived yet.
        """
        if self.awaits_tables() and not self._own(token.secret):
            await self._confirm()
        if (principal := self._find(token)) is not None:
            return self._of(principal, token.source, strict=strict)
        try:
            await self._confirm()
        except RaftregError:
            if strict or self.mode is Mode.ENFORCE:
                raise
        return self.authorization(token, strict=strict)

    def authorize_stored(self, stored: str) -> Authorization:
        """Return the authorization of a token that another record stores.

        Args:
            stored: Result of `stored_secret`; a plain secret in records of earlier versions.

        Raises:
            AclNotFound: See `authorize`.
        """
        now_ms = self.now_ms()
        if stored.startswith(HASHED):
            with suppress(ValueError):  # a plain secret may begin like this
                secret_hash = bytes.fromhex(stored.removeprefix(HASHED))
                principal = self.principals.with_hash(secret_hash, now_ms)
                return self._of(principal, "query", strict=False)
        return self._of(self.principals.find(stored, now_ms), "query", strict=False)

    def stored(self, token: Token) -> Authorization | None:
        """Return the authorization of a token in the present tables; None for any other token."""
        principal = self.principals.find(token.secret, self.now_ms())
        return None if principal is None else self._of(principal, token.source, strict=False)

    def authorization(self, token: Token, *, strict: bool = False) -> Authorization:
        """Return the authorization of a token by the present tables; see `authorize`."""
        principal = self._find(token)
        if principal is None and self.mode is Mode.ENFORCE and token.source not in _OWN_SOURCES:
            self.denials.ended(self.principals.accepted.get(hash_secret(token.secret)))
        return self._of(principal, token.source, strict=strict)

    def _of(self, principal: Principal | None, source: str, *, strict: bool) -> Authorization:
        mode = Mode.ENFORCE if strict or (principal and principal.limit) else self.mode
        if principal is None:
            if mode is Mode.ENFORCE:
                raise AclNotFound
            principal = self.principals.find("", self.now_ms())
        return Authorization(principal, mode, source, self.denials)

    def _find(self, token: Token) -> Principal | None:
        if token.guest is not None:
            return token.guest()
        found = self._own(token.secret) if token.secret else None
        return found or self.principals.find(token.secret, self.now_ms())

    def token_of(self, request: web.BaseRequest) -> Token:
        """Return the token of a request, or else the default token of this process."""
        found: Token = request.get(TOKEN) or token_of(request)
        if found.secret:
            return found
        is_local = connection_kind(request.transport).is_local
        return or_default(found, self.default_for(is_local=is_local))

    def default_for(self, *, is_local: bool) -> str:
        """Return the secret for a request without a token, by its connection; "" for none."""
        return self.default_token() if is_local or not self._default_is_local else ""

    async def admit(self, request: web.Request) -> None:
        """Authorize a request, and check the permission that its route declares.

        Its handler finds the result by `authorization_of`.

        Raises:
            AclNotFound, PermissionDenied: The request is refused.
        """
        needs = needs_of(request.match_info.handler)
        if needs is not PUBLIC:
            token = self.token_of(request)
            if token.source == "query":
                self.url_tokens.count(request.remote or "")
            strict = _is_strict(request)
            if _may_change(request) and not self._own(token.secret):
                try:
                    await self.catch_up(strict=strict)
                except Excluded:
                    # A removed server can confirm nothing. Its last tables say who may stop it.
                    if request.path != "/v1/agent/leave":
                        raise
            found = await self.authorize(token, strict=strict)
            self._check(request, _for_data_of(request, found), needs)
        elif self.awaits_tables() and _is_strict(request):
            await self._confirm()  # else the route would say that access control is disabled

    async def catch_up(self, *, strict: bool = False) -> None:
        """Wait before a change until the tables are up to date, if they decide about it.

        Args:
            strict: They also do in audit mode.

        Raises:
            NoLeader: This can't be confirmed.
        """
        if self.lags() and (strict or self.mode is Mode.ENFORCE):
            await self._confirm()

    async def lagged_behind(self, request: web.Request, generation: int) -> bool:
        """Return whether a read was refused by outdated tables, and may now be allowed.

        Changes are never refused by outdated tables, and stale reads may be.

        Args:
            request: The request.
            generation: That of the tables before the refusal.

        Raises:
            NoLeader: This can't be confirmed.
        """
        if _may_change(request) or "stale" in request.query or not self.lags():
            return False
        await self._confirm()
        return self.generation != generation

    def admit_again(self, request: web.Request) -> None:
        """Do the same for a request that has waited, if its caller's rights may have changed."""
        needs = needs_of(request.match_info.handler)
        if needs is not PUBLIC:
            known: Authorization | None = request.get(AUTHORIZATION)
            found = self.authorization(self.token_of(request), strict=_is_strict(request))
            found = _for_data_of(request, found)
            if known is not None and known.principal is found.principal:
                known.forget_hidden()  # the same object: none of its rows has changed
            else:
                self._check(request, found, needs)

    def _check(self, request: web.Request, found: Authorization, needs: Needs) -> None:
        request[AUTHORIZATION] = found
        is_former = found.principal is not None and found.principal.is_former
        if is_former and _may_change(request) and (_is_strict(request) or request.path == _RESTORE):
            raise PermissionDenied(
                "Permission denied: this secret was rotated, and can't change access control"
            )
        if isinstance(needs, Need):
            name = needs.parameter
            if name:
                name = self._node if name == OWN_NODE else request.match_info.get(name, "")
            found.require(needs.resource, name, needs.level)


#: The authorizer of an application. Requests that wait need it.
AUTHORIZER: Final = web.AppKey("AUTHORIZER", Authorizer)


async def admit_by(request: web.Request, token: Token) -> Authorization:
    """Authorize a request by a token from its body instead of its head.

    Raises:
        AclNotFound, PermissionDenied: The request is refused.
    """
    request[TOKEN] = token
    authorizer = request.app.get(AUTHORIZER)
    if authorizer is not None and authorizer.is_on:
        await authorizer.admit(request)
    return authorization_of(request)


class WaitingCaller:
    """The caller of a blocking query or a stream, whose rights may change meanwhile.

    Args:
        request: The request.
    """

    def __init__(self, request: web.Request) -> None:
        self._request = request
        self._rights = authorization_of(request).rights

    @property
    def topics(self) -> tuple[Topic, ...]:
        """Topics of the rows that the caller's rights follow from."""
        principal = authorization_of(self._request).principal
        return () if principal is None else principal.topics

    def check(self) -> Authorization:
        """Authorize the request again. Call this after each wait, before reading any data.

        The result is the same object if the rights can't have changed.

        Raises:
            AclNotFound, PermissionDenied: The caller may no longer do this.
        """
        authorizer = self._request.app.get(AUTHORIZER)
        if authorizer is not None and authorizer.is_on:
            authorizer.admit_again(self._request)
        elif AUTHORIZATION in self._request:
            self._request[AUTHORIZATION] = UNCHECKED
        return authorization_of(self._request)

    def check_stream(self) -> None:
        """Do the same for a stream, which ends when the caller's rights change.

        Raises:
            AclNotFound, PermissionDenied: The stream must end.
        """
        if self.check().rights is not self._rights:
            raise PermissionDenied("the rights of the token have changed")

    def index(self, found: int, newest: int) -> int:
        """Return the index of a response, which must rise when the caller's rights change.

        Args:
            found: Index of the data.
            newest: Index of the whole state.
        """
        access = authorization_of(self._request)
        if access.rights is self._rights and READS_COPY in self._request:
            return found
        return max(found, index_min(access, self._rights, newest))


def index_min(access: Authorization, before: Rights, newest: int) -> int:
    """Return the least index of a response, which must rise when its caller's rights change.

    Args:
        access: Present authorization of the caller.
        before: Rights of the caller at the start of the request.
        newest: Index of the whole state.
    """
    return access.changed_index if access.rights is before else newest


def _for_data_of(request: web.Request, found: Authorization) -> Authorization:
    other = request.get(READS_COPY)
    return found.in_datacenter(other) if other else found


def _may_change(request: web.Request) -> bool:
    return request.method not in SAFE_METHODS and not is_safe(request.match_info.handler)


def _is_strict(request: web.Request) -> bool:
    resource = request.match_info.route.resource
    return resource is not None and resource.canonical.startswith(_STRICT)

"""Access control at an agent: decisions by the tables in its view, with or without servers."""

import asyncio
import contextlib
import enum
import shlex
from collections.abc import Callable, Iterator
from typing import Final

import structlog
from aiohttp import web

from raftreg.config import AgentSettings
from raftreg.config.exposure import OR_ACCEPT, exposed_api
from raftreg.core.access.builtin import HOST_LOOKUP
from raftreg.core.access.host_tokens import lookup_secret
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import ANONYMOUS_SECRET, Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.dns.coalescer import Coalescer
from raftreg.dns.visible_view import DnsRights, VisibleView
from raftreg.errors import NoLeader, RaftregError
from raftreg.http.access.authorizer import Authorizer, Token
from raftreg.http.access.denials import Missing
from raftreg.http.access.exposure import BOOTSTRAP_PATH, open_api, require_this_host
from raftreg.http.access.permissions import Authorization, PermissionDenied
from raftreg.problems import Problem
from raftreg.remote.view.catalog_view import CatalogView
from raftreg_agent.access.tokens import ProcessTokens, TokenKind
from raftreg_agent.catalog.dns_backends import ViewFreshness

#: Longest wait for the view to receive a token that was created just now.
CONFIRM_S: Final = 1.0
#: Longest time after which the end of a token's life has an effect on DNS.
REFRESH_S: Final = 1.0
#: Time after which a token of DNS that does not exist is logged.
UNKNOWN_S: Final = 10.0
_SHOWN_BY_DNS: Final = (Resource.SERVICE, Resource.NODE)
_OWN_PATHS: Final = ("/v1/agent/", "/v1/status/ready")
_CLUSTER_IS_OPEN: Final = Problem(
    "access_control_missing",
    "This agent refuses all requests: it has acl.enabled or listens on the network, but its "
    "cluster lets callers without a token do everything.",
    f"Turn access control on at the servers, with the default policy `deny`; {OR_ACCEPT}.",
    public=True,
)

log = structlog.get_logger(__name__)


class Demand(enum.Enum):
    """The access control without which an agent refuses all requests."""

    NOTHING = enum.auto()
    TABLES = enum.auto()  #: the tables have arrived, whatever they say
    ENABLED = enum.auto()  #: the cluster has turned it on
    DENYING = enum.auto()  #: likewise, with the default policy `deny`

    @classmethod
    def of(cls, settings: AgentSettings) -> Demand:
        """Return what the settings and the addresses of an agent demand."""
        if exposed_api(settings):
            return cls.DENYING
        if settings.acl.enabled:
            return cls.TABLES if settings.acl.open else cls.ENABLED
        return cls.NOTHING


class AgentAuthorizer(Authorizer):
    """Authorizes the requests of an agent.

    An agent that never received the tables can't decide. If it has a token or a `Demand`, or the
    servers refuse to send the tables, access control is on: then all but the recovery token is
    refused. The same goes for saved tables from before it was enforced, and for tables that do not
    meet the demand.

    Args:
        view: Has the tables.
        freshness: Brings the view up to date.
        tokens: Tokens of this process.
        datacenter: Name of this datacenter.
        node: Name of this host.
        now_ms: Returns milliseconds since the Unix epoch.
        demand: The access control that this agent needs.
        default_is_local: See `Authorizer`.
    """

    def __init__(
        self,
        view: CatalogView,
        freshness: ViewFreshness,
        tokens: ProcessTokens,
        *,
        datacenter: str,
        node: str,
        now_ms: Callable[[], int],
        demand: Demand = Demand.NOTHING,
        default_is_local: bool = False,
    ) -> None:
        super().__init__(
            lambda: view.acl,
            datacenter,
            self._wait_for_view,
            now_ms,
            lambda: tokens.default,
            node=node,
            own=tokens.own_principal,
            is_closed=self.lacks_tables,
            default_is_local=default_is_local,
        )
        self._demand = demand
        self._is_demanding = demand in (Demand.ENABLED, Demand.DENYING)
        self._view = view
        self._empty_table = view.acl
        self._tokens = tokens
        self._confirming = Coalescer(freshness.confirm)
        tokens.on_change(self.default_token_changed)

    @property
    def is_on(self) -> bool:
        """See `Authorizer.is_on`."""
        return super().is_on or self.lacks_tables()

    def forwarded(self, secret: str) -> str:
        """Return the token for a request to a server on behalf of a caller without a token.

        Args:
            secret: The token that this process has for such callers; "" for none.

        Returns:
            With access control the word for the anonymous token stands for none: the server would
            use its own default token instead.
        """
        return secret or (ANONYMOUS_SECRET if self.is_on else "")

    def lacks_tables(self) -> bool:
        """Return whether access control is on, but the agent does not have its present tables."""
        if self._view.refusal:  # only a cluster that enforces it refuses an agent
            return self.settings.mode is not Mode.ENFORCE
        if self._is_empty():
            return self._demand is not Demand.NOTHING or bool(self._tokens.agent)
        return self._is_cluster_open()

    def _is_empty(self) -> bool:
        return self._view.acl is self._empty_table and not self._view.resets_total

    def _is_cluster_open(self) -> bool:
        """Return whether the cluster has less access control than this agent demands."""
        if not self._is_demanding or self._is_empty():
            return False
        allows = self._demand is Demand.DENYING and self.settings.allow_by_default
        return allows or self.settings.mode is Mode.OFF

    def problems(self, settings: AgentSettings) -> Iterator[Problem]:
        """Yield a problem while the cluster is open: the agent refuses all requests, or audits."""
        if not self.lacks_tables():
            yield from open_api(settings, self.settings)
        elif self._is_cluster_open() and not self._view.refusal:
            yield _CLUSTER_IS_OPEN

    async def admit(self, request: web.Request) -> None:
        """See `Authorizer.admit`. A cluster that may be open gets no forwarded request."""
        if request.path == BOOTSTRAP_PATH:  # the server would see the address of this agent
            require_this_host(request)
        is_forwarded = request.path.startswith("/v1/") and not request.path.startswith(_OWN_PATHS)
        if is_forwarded and self._is_demanding and self.lacks_tables() and not self._view.refusal:
            await self.authorize(self.token_of(request))
        await super().admit(request)

    async def authorize(self, token: Token, *, strict: bool = False) -> Authorization:
        """See `Authorizer.authorize`.

        Raises:
            NoLeader: The agent has not received the tables yet.
            PermissionDenied: The servers refuse to send them, or they do not meet the demand.
        """
        if self.lacks_tables():
            own = self._tokens.own_principal(token.secret)
            if own is not None:
                return Authorization(own, Mode.ENFORCE, token.source, self.denials)
            await self._wait_for_view()
            if self._view.refusal:
                raise PermissionDenied(
                    "Permission denied: this agent needs a token itself, see acl.agent_token_file "
                    f"({self._view.refusal})"
                )
            if self._is_cluster_open():
                raise PermissionDenied(f"Permission denied. {_CLUSTER_IS_OPEN}")
            if self.lacks_tables():
                raise NoLeader("No cluster leader: this agent has not received the tokens yet")
        return await super().authorize(token, strict=strict)

    async def _wait_for_view(self) -> None:
        """Wait until the view has everything written before the call, or `CONFIRM_S` are over."""
        with contextlib.suppress(RaftregError, TimeoutError):
            async with asyncio.timeout(CONFIRM_S):
                await self._confirming.join()


class DnsIdentity:
    """The identity of DNS queries: the `dns` token, else the default one, else the anonymous token.

    Args:
        authorizer: Finds the rights of the token, and counts denials.
        tokens: Tokens of this process.
        now_ms: Returns milliseconds since the Unix epoch.
    """

    def __init__(
        self,
        authorizer: Authorizer,
        tokens: ProcessTokens,
        now_ms: Callable[[], int],
    ) -> None:
        self._authorizer = authorizer
        self._tokens = tokens
        self._now_ms = now_ms
        self._secret = tokens.dns
        #: A query has asked for something that this token may not read.
        self._was_denied = False

    def rights(self) -> DnsRights | None:
        """Return what DNS may show; None while access control is off."""
        mode = self._authorizer.mode
        if mode is Mode.OFF:
            return None
        principal = self._principal()
        return DnsRights(principal.rights, mode is Mode.ENFORCE, principal)

    def version(self) -> str:
        """Return a text that changes with the token of DNS, and with its rights anywhere."""
        principal = self._principal()
        return f"{principal.accessor} {principal.changed_index} {principal.rights.digest}"

    def _principal(self) -> Principal:
        principals, now_ms = self._authorizer.principals, self._now_ms()
        found = principals.find(self._tokens.dns, now_ms) or principals.find("", now_ms)
        assert found is not None, "the anonymous token always exists"
        return found

    def _is_unknown(self) -> bool:
        """Return whether the token of DNS does not exist, or has expired."""
        is_on = self._authorizer.mode is not Mode.OFF
        find = self._authorizer.principals.find
        return is_on and find(self._tokens.dns, self._now_ms()) is None

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if DNS can show nothing. It is a warning until a query is affected."""
        found = self.rights()
        if found is None or self._authorizer.settings.mode is Mode.OFF:
            return
        if self._is_unknown():
            cause = "The token of DNS does not exist, or has expired"
            effect = "DNS shows only what the anonymous token may read"
        elif not all(found.rights.allows_any(kind, Level.READ) for kind in _SHOWN_BY_DNS):
            cause = "DNS has no token that may read services and nodes"
            effect = "it finds no service"
        else:
            return
        tokens = self._tokens
        is_default = self._is_unknown() and tokens.dns == tokens.default
        when = "" if found.enforced else " after `raftreg acl enforce`"
        yield Problem(
            "dns_token_insufficient",
            f"{cause}: {effect}{when}.",
            f"Create a token with {new_lookup_token(tokens)}, and "
            f"{how_to_set(tokens, TokenKind.DEFAULT if is_default else TokenKind.DNS)}. "
            "Or set dns_port = -1.",
            warning=not (found.enforced and self._was_denied),
        )

    async def keep_fresh(self, view: VisibleView) -> None:
        """Apply the end of a token's life, and count denials, every `REFRESH_S` until cancelled."""
        unknown_s = 0.0
        while True:
            await asyncio.sleep(REFRESH_S)
            view.refresh()
            unknown_s = unknown_s + REFRESH_S if self._is_unknown() else 0.0
            if unknown_s == UNKNOWN_S:  # not at once: the token may have been created just now
                log.warning("dns_token_unknown", consequence="DNS has the anonymous token")
            if self._secret != self._tokens.dns:
                self._secret, self._was_denied = self._tokens.dns, False
                self._authorizer.denials.forget("dns")
            for resource, name in view.new_denials():
                self._was_denied = True
                missing = Missing(resource, name, Level.READ)
                self._authorizer.denials.count(self._principal(), "dns", missing)


def new_lookup_token(tokens: ProcessTokens) -> str:
    """Return the command that makes a token for lookups; on a joined host, one like its first."""
    is_joined = tokens.agent and tokens.dns == lookup_secret(tokens.agent)
    template = shlex.quote(f"{HOST_LOOKUP}:{tokens.node}") if is_joined else "builtin/dns"
    return f"`raftreg acl token create --templated-policy {template}`"


def how_to_set(tokens: ProcessTokens, kind: TokenKind) -> str:
    """Return the step by which a process gets another token. One from the API hides the file."""
    if tokens.is_from_api(kind):
        return f"set it with PUT /v1/agent/token/{kind.value}, like the present one"
    return f"put it into the file that acl.{kind.value}_token_file names; then reload this process"

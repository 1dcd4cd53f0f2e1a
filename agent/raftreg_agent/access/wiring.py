"""Sets up access control in `raftreg agent`."""

from collections.abc import Callable
from functools import partial
from urllib.parse import quote

from raftreg.config.exposure import default_token_is_local
from raftreg.http.access.authorizer import TOKEN_FROM_HEADER, TOKEN_HEADER
from raftreg.http.reply import AGENT_HEADER
from raftreg_agent.access.decisions import AgentAuthorizer, Demand
from raftreg_agent.access.host_rights import HostRights
from raftreg_agent.access.problems import HeldTokens, narrowed_tokens
from raftreg_agent.catalog.dns_backends import ViewFreshness
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


def setup(context: Context, parts: AppParts, connections: Connections, local: LocalAgent) -> Access:
    """Decide what callers may do, and report denials and the use of tokens to the servers."""
    view, client = connections.view, connections.sync
    access = Access(context, connections, local)
    rights = HostRights(local, view, access.authorizer)
    parts.loop("denials", partial(rights.report, client, context.rng))
    parts.loop("token uses", partial(rights.report_uses, client))
    parts.problems(
        partial(access.authorizer.problems, context.settings),
        rights.problems,
        HeldTokens(local, lambda: view.acl).problems,
        partial(narrowed_tokens, access.authorizer),
    )
    return access


class Access:
    """The rights of callers and of the agent itself. It follows the view and the tokens.

    Attributes:
        authorizer: Decides what callers may do.
        freshness: Confirms that the view is current.
    """

    def __init__(self, context: Context, connections: Connections, local: LocalAgent) -> None:
        settings, view = context.settings, connections.view
        self._connections, self._local = connections, local
        self._callbacks: list[Callable[[], None]] = []
        self._retried_by: object = None
        self.freshness = ViewFreshness(view, connections.sync, settings.http.read_timeout_s)
        self.authorizer = AgentAuthorizer(
            view,
            self.freshness,
            local.tokens,
            datacenter=settings.datacenter,
            node=settings.node,
            now_ms=context.wall_ms,
            demand=Demand.of(settings),
            default_is_local=default_token_is_local(settings),
        )
        local.tokens.on_change(self._identify)
        view.on_access(self.changed)
        self._identify()

    def default_token(self, is_local: bool) -> str:
        """Return the token with which a request without one is forwarded."""
        return self.authorizer.forwarded(self.authorizer.default_for(is_local=is_local))

    def on_change(self, callback: Callable[[], None]) -> None:
        """Add a callback that runs when rights or the agent's tokens have changed."""
        self._callbacks.append(callback)

    def changed(self) -> None:
        """Let changed rights take effect, also on refused registrations."""
        for callback in self._callbacks:
            callback()
        view = self._connections.view
        # A login mends no refusal, and each retry is a write.
        if self._retried_by != (now := (view.acl.generation_without_logins, view.refusal)):
            self._retried_by = now
            self._local.host.retry_denied()

    def _identify(self) -> None:
        """Give the clients for the agent's own requests its name and token."""
        headers = {AGENT_HEADER: quote(self._local.settings.node), TOKEN_FROM_HEADER: "agent"}
        if token := self._local.tokens.agent:
            headers[TOKEN_HEADER] = token
        for client in self._connections.own_clients:
            client.use_headers(headers)
        self._retried_by = None
        self.changed()

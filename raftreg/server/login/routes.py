"""/v1/acl/login and /v1/acl/logout. Anybody can send a login, so a refusal proposes nothing."""

import hashlib
import shlex
from collections.abc import Iterator
from typing import Final, NamedTuple

import structlog
from aiohttp import web
from msgspec.structs import replace

from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.records import AclToken, Origin, hash_secret
from raftreg.core.login.records import AuthMethod, BindingRule, Login
from raftreg.core.results import quoted
from raftreg.errors import (
    ACL_NOT_FOUND,
    Conflict,
    Forbidden,
    InvalidRequest,
    NotProposed,
    RaftregError,
)
from raftreg.http.access.permissions import BY_HANDLER, PUBLIC, PermissionDenied, authorization_of
from raftreg.http.connection_kind import is_from_this_host
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_origin import agent_of, recorded_address
from raftreg.problems import Problem
from raftreg.problems.thresholds import Failures
from raftreg.raft.api import RequestId
from raftreg.raft.dedup import owned
from raftreg.runtime import slices
from raftreg.schema import json
from raftreg.schema.bodies import convert
from raftreg.server.access.base import READ, AclEndpoints, acl_route
from raftreg.server.access.json import TokenJson, token_json
from raftreg.server.access.recent_counts import RecentCounts
from raftreg.server.access.recent_secrets import RecentSecrets
from raftreg.server.context import Context
from raftreg.server.history.actors import actor_of
from raftreg.server.login.binding import Binding, Identity, bind, check_rule, rights_of
from raftreg.server.login.configs import Config, JwtConfig, config_of
from raftreg.server.login.issuer_client import Unavailable
from raftreg.server.login.issuers import Issuers
from raftreg.server.login.json import DryRunJson, LoginBody, RuleResultJson, description_of
from raftreg.server.login.jwts import JWT_BYTES_MAX, BadJwt, WrongClaim, check_form, missing_claims
from raftreg.server.writes import REQUEST_ID_HEADER, parse_request_id, write_head
from raftreg.wording import listed

#: Logins with one JWT, in a minute at one server.
REPEATS_MAX: Final = 100
_JWTS_MAX: Final = 65_536
_SUBJECT_CHARS_MAX: Final = 256
_ATTEMPTS: Final = 4
#: Platforms wait minutes before they start a failed workload again.
_HOST_QUIET_S: Final = 300.0
#: Longer than a client repeats a request.
_SECRETS_KEPT_S: Final = 60.0
_ERRORS: Final = {
    403: "the JWT is refused, or no rule binds anything",
    413: "the JWT or `Meta` is too long",
    429: "too many tokens, or too many logins with this JWT",
}

#: Errors with details that callers without a token don't get.
_DETAILED: Final = (BadJwt, Unavailable)

_log = structlog.get_logger(__name__)


class Repeated(Conflict):
    """A JWT was sent too often. Its code keeps clients from trying the other servers."""

    http_status = 429


class _Decision(NamedTuple):
    """A verified workload, with the result of each rule of its method."""

    method: AuthMethod
    identity: Identity
    rules: list[BindingRule]
    bindings: list[Binding]


class Logins(AclEndpoints):
    """Endpoints of logins."""

    def __init__(self, context: Context, issuers: Issuers) -> None:
        super().__init__(context)
        self._issuers = issuers
        self._secrets = RecentSecrets(context.leader, context.clock, b"login", _SECRETS_KEPT_S)
        self._sent = RecentCounts(context.clock.monotonic, REPEATS_MAX, _JWTS_MAX, shares=False)
        #: By `_key` and the host of the logins; "" stands for all.
        self._failures = Failures[tuple[tuple[str, int], str]](context.clock.monotonic)
        self._refusals = RecentCounts(context.clock.monotonic)

    def problems(self) -> Iterator[Problem]:
        """Yield the issuers that fail, and the auth methods that keep refusing all logins."""
        node = self._context.settings.node
        yield from self._issuers.problems(node)
        methods: dict[str, dict[str, str]] = {}
        for (key, host), cause in sorted(self._failures.lasting().items()):
            if key == self._key(key[0]):
                methods.setdefault(key[0], {})[host] = cause
        for name, causes in methods.items():
            read = f"`sudo raftreg acl auth-method read {shlex.quote(name)}`"
            shown = read if name else "`sudo raftreg acl auth-method list`"
            hosts = "" if "" in causes else f" from {listed(list(causes))}"
            yield Problem(
                "logins_failing",
                f"Logins by {name or 'an unknown auth method'}{hosts} keep failing at server "
                f"{node}: {causes[min(causes)]}.",
                f"Compare the logins with {shown} and `sudo raftreg acl binding-rule list`.",
                part=name,
                about=(f"auth-method {name}",) if name else (),
            )

    def _note(self, request: web.Request, key: tuple[str, int], cause: str) -> None:
        """Note the result for a verified JWT at its host, whose failures no other host ends."""
        is_local = is_from_this_host(request.transport)
        host = agent_of(request) or (self._context.settings.node if is_local else "")
        if host in self._context.machine.state.catalog.nodes:
            self._failures.note((key, host), cause, quiet_s=_HOST_QUIET_S)

    def _key(self, name: str) -> tuple[str, int]:
        """Return name and revision of a method, so that a change ends its series of failures.

        All unknown methods share the name "", with the number of methods.
        """
        table = self._context.machine.state.logins
        method = table.method(name)
        return (method.name, method.revision) if method else ("", len(table.methods))

    @acl_route("POST /v1/acl/login", needs=PUBLIC, body=LoginBody, answer=TokenJson, also=_ERRORS)
    async def login(self, request: web.Request) -> Reply:
        """Exchanges a JWT for a token.

        The token of the request is ignored.
        """
        try:
            return await self._login(request)
        except RaftregError as error:
            if self._refusals.add(request.remote or ""):
                reason = (error.in_full() if isinstance(error, _DETAILED) else error).message
                _log.warning("login_refused", client=recorded_address(request), reason=reason)
            raise

    async def _login(self, request: web.Request) -> Reply:
        body = await _body(request)
        description, digest = description_of(body), _digest(_jwt(body))
        if not self._sent.add(digest):
            raise Repeated(
                f"this JWT was sent {REPEATS_MAX} times within a minute: keep using its token"
            )
        request_id = _request_id(request, digest + body.get("AuthMethod", ""))
        for _ in range(_ATTEMPTS):
            decision, key = None, self._key(body.get("AuthMethod", ""))
            try:
                decision = await self._decide(body)
                reply = await self._create(request, decision, description, request_id)
            except Forbidden as error:
                refuses_all = decision is not None and not decision.rules
                client = None if refuses_all else recorded_address(request)
                self._failures.note((key, ""), error.message, client)
                if decision is not None or isinstance(error, WrongClaim):
                    self._note(request, key, error.message)
                raise
            if reply is not None:
                self._failures.note((key, ""), "")
                self._note(request, key, "")
                return reply
            request_id = None
        raise NotProposed("the rules of this auth method keep changing: try again")

    async def _decide(self, body: LoginBody) -> _Decision:
        """Verify the JWT of a request, and apply the rules."""
        await self._context.authorizer.catch_up(strict=True)
        table, name = self._context.machine.state.logins, body.get("AuthMethod", "")
        if (method := table.method(name)) is None:
            shown = quoted(name.partition(".")[0])  # a JWT in the wrong field must not be logged
            raise Forbidden(f"{ACL_NOT_FOUND}: auth method {shown} not found")
        rules, jwt = table.rules_of(name), _jwt(body)
        check_form(jwt)
        identity = await self._issuers.of(method).identify(jwt)
        bindings = (bind(rule, identity, self.table, self._datacenter) for rule in rules)
        return _Decision(method, identity, rules, await slices.finish(slices.listed(bindings)))

    async def _create(
        self,
        request: web.Request,
        decision: _Decision,
        description: str,
        request_id: RequestId | None,
    ) -> Reply | None:
        """Create the token; for a repeated request, return that of the first one.

        Returns:
            None if the rules have changed meanwhile, or the first token or its secret is gone.
        """
        secret = self._context.new_id()
        token = self._token(decision, description, secret)
        if request_id is not None:
            await self._secrets.keep(secret)
        outcome = await self._context.writes.propose(
            Login(token=token, revision=decision.method.revision),
            replace(actor_of(request), token=token.label, holder=token.origin.holder),
            request_id,
        )
        row = self.table.tokens.get(str(outcome.result))
        if row is not None and row.secret_hash != token.secret_hash:
            secret = await self._secrets.find(row.secret_hash)
        if row is None or not secret:
            return None
        return Reply(json.dumps(token_json(row, self.table, secret)), head=write_head(outcome))

    def _token(self, decision: _Decision, description: str, secret: str) -> AclToken:
        """Return a new token. Raises `Forbidden` if it would have no right."""
        method, identity, _, bindings = decision
        if not any(each.right for each in bindings):
            cause = next((f": {each.text}" for each in bindings if each.text), "")
            raise Forbidden(
                f"Permission denied: no binding rule of {quoted(method.name)} matches{cause}"
            )
        (grants, roles), now_ms = rights_of(bindings), self._now_ms()
        return AclToken(
            accessor=self._context.new_id(),
            secret_hash=hash_secret(secret),
            description=description,
            grants=grants,
            roles=roles,
            local=method.locality != "global",
            created_ms=now_ms,
            expires_ms=method.token_ttl_ms and now_ms + method.token_ttl_ms,
            origin=Origin(holder=identity.subject[:_SUBJECT_CHARS_MAX], method=method.name),
        )

    @acl_route("POST /v1/acl/login/dry-run", needs=READ, body=LoginBody, answer=DryRunJson)
    async def dry_run(self, request: web.Request) -> Reply:
        """Shows the claims of a JWT and the result of each binding rule."""
        try:
            method, identity, rules, bindings = await self._decide(await _body(request))
        except _DETAILED as error:
            raise error.in_full() from None
        groups, config = identity.claims.items(), config_of(method)
        results = (_result(*pair, config) for pair in zip(rules, bindings, strict=True))
        missing = missing_claims(identity, config) if isinstance(config, JwtConfig) else {}
        shown: DryRunJson = {
            "Subject": identity.subject,
            "Claims": {f"{group}.{k}": v for group, claims in groups for k, v in claims.items()},
            "MissingClaims": missing,
            "Rules": await slices.finish(slices.listed(results)),
        }
        return Reply(json.dumps(shown))

    @acl_route("POST /v1/acl/logout", needs=BY_HANDLER, answer=bool)
    async def logout(self, request: web.Request) -> Reply:
        """Deletes the token of the request, which a login has created.

        The default token of a host is never deleted.
        """
        context, caller = self._context, authorization_of(request).principal
        is_default = context.authorizer.token_of(request).source == "default"
        if not caller or is_default or caller.accessor not in context.machine.state.logins.used_ms:
            raise PermissionDenied("Permission denied: this token was not created by a login")
        command = AclTokenDelete(accessors=(caller.accessor,))
        outcome = await context.writes.propose(command, actor_of(request))
        return Reply(TRUE, head=write_head(outcome))


def _result(rule: BindingRule, binding: Binding, config: Config) -> RuleResultJson:
    """Return the result of a rule, with a warning if the rule would be refused today."""
    shown: RuleResultJson = {
        "ID": rule.id,
        "Selector": rule.selector,
        "Binds": binding.right is not None,
        "Result": binding.text or "no match",
    }
    try:
        check_rule(rule, config)
    except InvalidRequest as error:
        shown["Warning"] = error.message
    return shown


async def _body(request: web.Request) -> LoginBody:
    return convert(LoginBody, await json_body(request, 2 * JWT_BYTES_MAX, "Login with its JWT "))


def _jwt(body: LoginBody) -> str:
    return body.get("BearerToken", "").strip()


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def _request_id(request: web.Request, credentials: str) -> RequestId | None:
    """Return the id of a request, bound to its JWT: nobody else may get the secret by that id.

    All logins have one owner, so that they don't displace the request ids of other callers.
    """
    if (text := request.headers.get(REQUEST_ID_HEADER)) is None:
        return None
    given = parse_request_id(text)
    return replace(given, proposer=owned("login", _digest(f"{credentials}/{given.proposer}")))

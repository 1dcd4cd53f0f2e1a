"""/v1/acl/bootstrap and /v1/acl/token: https://developer.hashicorp.com/consul/api-docs/acl/tokens.

Secrets are not stored, so a response has the secret of a token only if it is the caller's own, or
was created within the last minutes.
"""

import math

import msgspec
from aiohttp import web

from raftreg.config.processes import DEV_DIRECTORY_SUFFIX
from raftreg.core.access.commands import AclBootstrap, AclTokenDelete, AclTokenRotate, AclTokenSet
from raftreg.core.access.host_tokens import (
    LOOKUPS_ON,
    accessors_of,
    host_of,
    lookup_secret,
    server_of,
)
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    ANONYMOUS_SECRET,
    MANAGEMENT_ID,
    NO_ORIGIN,
    AclToken,
    Grants,
    hash_secret,
)
from raftreg.core.access.rights import Level, Resource
from raftreg.core.access.writes import bootstrap_refusal
from raftreg.durations import parse_duration
from raftreg.errors import Conflict, InvalidRequest
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.authorizer import token_of as token_of_request
from raftreg.http.access.exposure import require_this_host
from raftreg.http.access.permissions import (
    BY_HANDLER,
    PUBLIC,
    AclNotFound,
    authorization_of,
)
from raftreg.http.access.terraform import UNKNOWN_VALUE, is_terraform
from raftreg.http.operation import Param
from raftreg.http.reply import Reply
from raftreg.http.request_body import body_as, json_body
from raftreg.http.request_options import query_of
from raftreg.schema import json
from raftreg.schema.access.joining import RotateBody
from raftreg.schema.bodies import convert, is_zero
from raftreg.schema.fields import Duration, seconds
from raftreg.server.access.base import (
    MISSING,
    READ,
    WRITE,
    AclEndpoints,
    acl_route,
    check_id,
    id_of,
    rendered,
)
from raftreg.server.access.bodies import (
    expires_ms_of,
    not_found,
    time_ms_of,
    token_of,
    uuid_of,
)
from raftreg.server.access.bootstrap_reset import BootstrapReset
from raftreg.server.access.json import (
    HIDDEN,
    BootstrapBody,
    BootstrapJson,
    GrantsJson,
    TokenBody,
    TokenJson,
    token_json,
    token_stub_json,
)
from raftreg.server.access.recent_secrets import KEPT_S, RecentSecrets
from raftreg.server.context import Context
from raftreg.server.history.actors import actor_of
from raftreg.server.writes import RefusedByRules, write_head

_FILTERS = (
    Param("policy", "only tokens that link to the policy with this id"),
    Param("role", "only tokens that link to the role with this id"),
    Param("servicename", "only tokens with the identity of this service"),
    Param("authmethod", "only tokens of this auth method"),
    Param("unused", "only tokens of logins whose last recorded use is this old", Duration),
)
_LOST = {409: "the request is a repetition, and the secret of its token is lost"}
_CLONED = (*GrantsJson.__annotations__, "Roles", "Local", "ExpirationTTL", "ExpirationTime")


class Tokens(AclEndpoints):
    """Endpoints of tokens."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._secrets = RecentSecrets(context.leader, context.clock)
        self._reset = BootstrapReset(context.settings.data_dir)

    # -- writes ------------------------------------------------------------------------------

    @acl_route(
        "PUT /v1/acl/bootstrap",
        needs=PUBLIC,
        body=BootstrapBody,
        body_required=False,
        answer=BootstrapJson,
        also={403: "the cluster is bootstrapped already, or the caller is on another host"},
    )
    async def bootstrap(self, request: web.Request) -> Reply:
        """Creates the first management token.

        It works once, and only from the server's own host, except with `raftreg dev`. After the
        loss of all management tokens, `raftreg acl reset` on the host of a server allows another
        bootstrap at that server.
        """
        # The request id is ignored: everybody may call this, and a repetition must not return the
        # secret again.
        body = convert(BootstrapBody, await json_body(request))
        given = body.get("BootstrapSecret", "")
        secret = uuid_of(given, "BootstrapSecret") if given else self._context.new_id()
        await self._read(request)
        token = AclToken(
            accessor=self._context.new_id(),
            secret_hash=hash_secret(secret),
            description="Bootstrap Token (Global Management)",
            grants=Grants(policies=(MANAGEMENT_ID,)),
            created_ms=self._now_ms(),
        )
        settings = self.table.settings
        if not self._context.settings.data_dir.endswith(DEV_DIRECTORY_SUFFIX):
            require_this_host(request)
        reset_index = self._reset.take(settings.bootstrap_index)
        refused = bootstrap_refusal(settings, reset_index)
        if refused is not None:  # before it is proposed: everybody can call this
            raise RefusedByRules(refused)
        command = AclBootstrap(token=token, reset_index=reset_index)
        outcome = await self._context.writes.propose(command, actor_of(request))
        token = msgspec.structs.replace(
            token, create_index=outcome.index, modify_index=outcome.index
        )
        shown = {"ID": secret, **token_json(token, self.table, secret)}
        return Reply(json.dumps(shown), head=write_head(outcome))

    @acl_route("PUT /v1/acl/token", needs=WRITE, body=TokenBody, answer=TokenJson, also=_LOST)
    async def create(self, request: web.Request) -> Reply:
        """Creates a token.

        This response is the only one that always has the secret.
        """
        body = await self._body(request, TokenBody)
        if body.get("AuthMethod", ""):  # the token would outlast the method
            raise InvalidRequest("AuthMethod field is disallowed outside of Login")
        accessor, secret = body.get("AccessorID", ""), body.get("SecretID", "")
        accessor = uuid_of(accessor, "AccessorID") if accessor else self._context.new_id()
        secret = uuid_of(secret, "SecretID") if secret else self._context.new_id()
        now_ms = self._now_ms()
        token = msgspec.structs.replace(
            token_of(body, self.table, accessor, hash_secret(secret)),
            created_ms=now_ms,
            expires_ms=expires_ms_of(body, now_ms),
        )
        return await self._created(request, token, secret)

    @acl_route(
        "PUT /v1/acl/token/{id}/clone",
        needs=WRITE,
        body=TokenBody,
        answer=TokenJson,
        also=MISSING | _LOST,
    )
    async def clone(self, request: web.Request) -> Reply:
        """Creates a token with the permissions of another one."""
        body = await self._body(request, TokenBody)
        if name := next((name for name in _CLONED if not is_zero(body.get(name))), ""):
            raise InvalidRequest(f"a clone has the {name} of its original: create a token instead")
        old = self._existing(request)
        if old.origin.parent:
            raise InvalidRequest("a clone of a grant would lack its host's limits: create a token")
        if old.origin.method:
            raise InvalidRequest(
                "Cannot clone a token created from an auth method: log in again, or create a token"
            )
        secret = self._context.new_id()
        token = msgspec.structs.replace(
            old,
            accessor=self._context.new_id(),
            secret_hash=hash_secret(secret),
            description=body.get("Description", "") or old.description,
            origin=NO_ORIGIN,
            former=None,
            created_ms=self._now_ms(),
        )
        return await self._created(request, token, secret)

    async def _created(self, request: web.Request, token: AclToken, secret: str) -> Reply:
        """Create a token and return it with its secret.

        If the request is a repetition, the token of the first one is returned. Its secret was given
        to the leader before the token was created; `Conflict` is raised if the leader has lost it.
        """
        await self._secrets.keep(secret)
        outcome = await self._context.writes.run(request, AclTokenSet(token=token))
        row = self._row(str(outcome.result))
        if row.secret_hash != token.secret_hash:
            secret = await self._secrets.find(row.secret_hash)
        if not secret:
            raise Conflict(f"the secret of the new token {row.accessor} is lost: delete the token")
        return Reply(json.dumps(token_json(row, self.table, secret)), head=write_head(outcome))

    @acl_route(
        "PUT /v1/acl/token/{id:[^/]*}", needs=WRITE, body=TokenBody, answer=TokenJson, also=MISSING
    )
    async def update(self, request: web.Request) -> Reply:
        """Replaces the permissions and the description of a token.

        A `SecretID` of `<hidden>`, as in responses, means that it stays.
        """
        if not request.match_info["id"]:
            return await self.create(request)
        body = await self._body(request, TokenBody)
        old = self._existing(request)
        check_id(body.get("AccessorID", ""), old.accessor, "Token")
        new = token_of(body, self.table, old.accessor, old.secret_hash)
        _check_unchanged(body, old, new)
        outcome = await self._context.writes.run(request, AclTokenSet(token=new, update=True))
        row = self._row(old.accessor)
        shown = token_json(row, self.table, await self._secret(request, row))
        return Reply(json.dumps(shown), head=write_head(outcome))

    @acl_route(
        "PUT /v1/acl/token/{id}/rotate",
        needs=BY_HANDLER,
        about="A host, a person and a user with a grant may rotate their own token, and a host "
        "its grants. A token that was made by hand needs `acl:write`.",
        body=RotateBody,
        answer=bool,
        also=MISSING | {409: "the secret has changed meanwhile"},
    )
    async def rotate(self, request: web.Request) -> Reply:
        """Gives a token a new secret, and keeps all else.

        The id `self` names the token of the request. The former secret stays valid for the grace
        period, but can't change access control. A request with the present secret as the new one
        only shortens that period.
        """
        body = await body_as(request, RotateBody)
        await self._read(request)
        row = self._rotatable(request)
        command = AclTokenRotate(
            accessor=row.accessor,
            present_hash=row.secret_hash,
            secret_hash=hash_secret(body.secret),
            lookup_hash=hash_secret(lookup_secret(body.secret)),
            until_ms=self._now_ms() + math.ceil(body.grace_s * 1000) if body.grace_s else 0,
        )
        return Reply(b"true", head=write_head(await self._context.writes.run(request, command)))

    def _rotatable(self, request: web.Request) -> AclToken:
        """Return the token that the path names, if the caller may rotate it.

        Raises:
            PermissionDenied, NotFound: The caller may not, or the token does not exist.
            InvalidRequest: The token is in a file of somebody else, which would become invalid.
        """
        access, accessor = WaitingCaller(request).check(), id_of(request, "token")
        is_sent = token_of_request(request).source not in ("none", "default")
        caller = access.principal.accessor if access.principal and is_sent else ANONYMOUS_ID
        accessor = caller if accessor == "self" else accessor
        row = self.table.tokens.get(accessor)
        if row and _has_holder(row) and caller in (row.accessor, row.origin.parent):
            return row
        access.require(Resource.ACL, "", Level.WRITE)
        row = self._row(accessor)
        if _has_holder(row) or accessor == accessors_of(row.label.removeprefix(LOOKUPS_ON))[1]:
            raise InvalidRequest(
                f"this is the token of {row.label}: run `raftreg token rotate` where its file is"
            )
        return row

    @acl_route("DELETE /v1/acl/token/{id:[^/]*}", needs=WRITE, answer=bool)
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a token; it need not exist.

        A token can't delete itself.
        """
        accessor = id_of(request, "token")
        principal = authorization_of(request).principal
        if principal is not None and principal.accessor == accessor != ANONYMOUS_ID:
            raise InvalidRequest("Deletion of the request's authorization token is not permitted")
        outcome = await self._context.writes.run(request, AclTokenDelete(accessors=(accessor,)))
        return Reply(b"true", head=write_head(outcome))

    # -- reads -------------------------------------------------------------------------------

    @acl_route("GET /v1/acl/tokens", needs=READ, query=_FILTERS, answer=list[TokenJson])
    async def all(self, request: web.Request) -> Reply:
        """Lists the tokens, without secrets."""
        reading, index = await self._read(request)
        query, now_ms = query_of(request), self._now_ms()
        used_ms, before_ms = self._context.machine.state.logins.used_ms, math.inf
        if unused := query.get("unused"):
            before_ms = self._context.replica.cluster_time_ms() - parse_duration(unused) * 1000
        found = (
            row
            for row in self.table.tokens.values()
            if not 0 < row.expires_ms <= now_ms
            and _matches(row, query.get("policy", ""), query.get("role", ""))
            and _is_of_service(row, query.get("servicename", ""))
            and query.get("authmethod", "").lower() in ("", row.origin.method.lower())
            and used_ms.get(row.accessor, math.inf) <= before_ms
        )
        table = self.table
        return reading.reply(index, await rendered(found, lambda row: token_stub_json(row, table)))

    @acl_route("GET /v1/acl/token/{id:[^/]*}", needs=READ, answer=TokenJson, also=MISSING)
    async def one(self, request: web.Request) -> Reply:
        """Shows a token.

        The secret is shown for some minutes after its creation, to callers with `acl:write`.
        In place of `<hidden>`, Terraform's provider gets its own mark for an unknown value.
        """
        reading, index = await self._read(request)
        row = self._existing(request)
        secret = await self._secret(request, row)
        if secret == HIDDEN and is_terraform(request.method, request.headers):
            secret = UNKNOWN_VALUE
        return reading.reply(index, token_json(row, self.table, secret))

    @acl_route("GET /v1/acl/token/self", needs=BY_HANDLER, answer=TokenJson)
    async def own(self, request: web.Request) -> Reply:
        """Shows the token of the request.

        The secret of a default token is hidden.
        """
        reading, index = await self._read(request)
        principal = authorization_of(request).principal
        row = None if principal is None else self.table.tokens.get(principal.accessor)
        if row is None:
            raise AclNotFound
        sent = token_of_request(request)
        secret = sent.secret if sent.source not in ("none", "default") else HIDDEN
        if row.accessor == ANONYMOUS_ID:
            secret = ANONYMOUS_SECRET
        return reading.reply(index, token_json(row, self.table, secret))

    def _existing(self, request: web.Request) -> AclToken:
        """Return the token that the path names; see `_row`."""
        return self._row(id_of(request, "token"))

    def _row(self, accessor: str) -> AclToken:
        """Return a token.

        Raises:
            NotFound: It does not exist, or has expired.
        """
        row = self.table.tokens.get(accessor)
        if row is None or 0 < row.expires_ms <= self._now_ms():
            raise not_found("token", accessor)
        return row

    async def _secret(self, request: web.Request, row: AclToken) -> str:
        """Return the secret of a token if the caller may see it; else `HIDDEN`."""
        if row.accessor == ANONYMOUS_ID:
            return ANONYMOUS_SECRET
        principal = authorization_of(request).principal
        is_new = self._now_ms() - row.created_ms < KEPT_S * 1000
        if not is_new or principal is None:
            return HIDDEN
        if not principal.rights.allows(Resource.ACL, "", Level.WRITE):
            return HIDDEN
        return await self._secrets.find(row.secret_hash) or HIDDEN


def _has_holder(row: AclToken) -> bool:
    """Return whether a token is that of a host, a person or a user with a grant."""
    return not row.origin.method and bool(row.origin.holder or host_of(row) or server_of(row))


def _check_unchanged(body: TokenBody, old: AclToken, new: AclToken) -> None:
    """Raise InvalidRequest if an update changes what must stay."""
    secret, time = body.get("SecretID", ""), body.get("ExpirationTime", "")
    if secret not in ("", HIDDEN, UNKNOWN_VALUE) and hash_secret(secret) != old.secret_hash:
        raise InvalidRequest("Changing a tokens SecretID is not permitted")
    if body.get("AuthMethod", "").lower() not in ("", old.origin.method.lower()):
        raise InvalidRequest(f"Cannot change AuthMethod of {old.accessor}")
    if new.local != old.local:
        raise InvalidRequest(f"cannot toggle local mode of {old.accessor}")
    if seconds(body.get("ExpirationTTL")) or (time and time_ms_of(time) != old.expires_ms):
        raise InvalidRequest(f"Cannot change expiration time of {old.accessor}")


def _matches(row: AclToken, policy: str, role: str) -> bool:
    """Return whether a token links to a policy and a role; "" matches all tokens."""
    return (not policy or policy in row.grants.policies) and (not role or role in row.roles)


def _is_of_service(row: AclToken, service: str) -> bool:
    """Return whether a token has the identity of a service; "" matches all tokens."""
    names = {identity.name.lower() for identity in row.grants.service_identities}
    return not service or service.lower() in names

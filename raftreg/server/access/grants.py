"""/v1/acl/hosts/NODE/grants: a joined host gives a part of its rights to its local users."""

from typing import Final

import msgspec
import structlog
from aiohttp import web

from raftreg.core.access.builtin import APP_KEYS
from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.host_tokens import accessors_of, grant_accessor, granted_token
from raftreg.core.access.invitations import GrantSet
from raftreg.core.access.principals import Principal
from raftreg.core.access.records import AclToken, hash_secret
from raftreg.core.access.rights import Level, Resource
from raftreg.core.results import quoted
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import BY_HANDLER, PermissionDenied
from raftreg.http.reply import FALSE, TRUE, Reply
from raftreg.http.request_body import body_as
from raftreg.schema.access.joining import HOSTS_PATH, GrantBody, GrantJson
from raftreg.server.access.base import AclEndpoints, acl_route

_OWN: Final = "The request needs the token that this host got when it joined."

_log = structlog.get_logger(__name__)


class HostGrants(AclEndpoints):
    """Endpoints for `raftreg grant`."""

    @acl_route(
        f"PUT {HOSTS_PATH}/{{node}}/grants",
        needs=BY_HANDLER,
        about=f"{_OWN} The new token never has more rights than that one, and ends with it.",
        body=GrantBody,
        answer=GrantJson,
        also={409: "the tokens of the host have changed meanwhile"},
    )
    async def grant(self, request: web.Request) -> Reply:
        """Creates or replaces the token of a local user of a host."""
        _host_of(request)
        node, body = request.match_info["node"], await body_as(request, GrantBody)
        await self._read(request)
        host, former = _host_of(request), self.table.tokens.get(grant_accessor(node, body.user))
        services = sorted(set(body.services))
        for name in sorted(set(services).difference(_services_of(former) if former else ())):
            if not host.rights.allows(Resource.SERVICE, name, Level.WRITE):
                raise PermissionDenied(
                    f"Permission denied: the invitation of {node} does not allow the service "
                    f"{quoted(name)}, so this host can't grant it"
                )
        is_kept = former is not None and former.secret_hash == hash_secret(body.present)
        secret = body.present if is_kept else body.token
        token = granted_token(node, body.user, services, secret, self._now_ms())
        if former and is_kept:
            token = msgspec.structs.replace(token, former=former.former)
        command = GrantSet(
            token=token,
            parent_index=self.table.tokens[host.accessor].modify_index,
            former_index=former.modify_index if former else 0,
        )
        await self._context.writes.run(request, command)
        _log.info("granted", node=node, user=body.user, services=services)
        return Reply(msgspec.json.encode(_grant_json(token, host, has_new_secret=not is_kept)))

    @acl_route(
        f"GET {HOSTS_PATH}/{{node}}/grants", needs=BY_HANDLER, about=_OWN, answer=list[GrantJson]
    )
    async def list_all(self, request: web.Request) -> Reply:
        """Lists the tokens of the local users of a host."""
        await self._read(request)
        host = _host_of(request)
        tokens = sorted(self.table.children(host.accessor), key=lambda row: row.origin.holder)
        return Reply(msgspec.json.encode([_grant_json(token, host) for token in tokens]))

    @acl_route(
        f"DELETE {HOSTS_PATH}/{{node}}/grants/{{user}}", needs=BY_HANDLER, about=_OWN, answer=bool
    )
    async def revoke(self, request: web.Request) -> Reply:
        """Deletes the token of a local user of a host; false if there is none."""
        await self._read(request)
        _host_of(request)
        accessor = grant_accessor(request.match_info["node"], request.match_info["user"])
        outcome = await self._context.writes.run(request, AclTokenDelete(accessors=(accessor,)))
        return Reply(TRUE if outcome.result else FALSE)


def _host_of(request: web.Request) -> Principal:
    """Return the caller by the present tables. Raises `Forbidden` unless it is the named host."""
    caller, node = WaitingCaller(request).check().principal, request.match_info["node"]
    if caller is None or caller.accessor != accessors_of(node)[0]:
        raise PermissionDenied(f"Permission denied: this is not the token of host {quoted(node)}")
    return caller


def _services_of(token: AclToken) -> tuple[str, ...]:
    return tuple(each.name for each in token.grants.service_identities)


def _grant_json(token: AclToken, host: Principal, *, has_new_secret: bool = False) -> GrantJson:
    prefixes = (f"{APP_KEYS}{name}/" for name in _services_of(token))
    return GrantJson(
        user=token.origin.holder,
        accessor=token.accessor,
        services=_services_of(token),
        keys=tuple(
            each for each in prefixes if host.rights.allows(Resource.KEY, each, Level.WRITE)
        ),
        has_new_secret=has_new_secret,
    )

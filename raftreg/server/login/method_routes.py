"""/v1/acl/auth-method and /v1/acl/binding-rule."""

from itertools import count

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.core.login.records import (
    AuthMethodDelete,
    AuthMethodSet,
    BindingRuleDelete,
    BindingRuleSet,
)
from raftreg.core.login.table import LoginTable
from raftreg.errors import InvalidRequest
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.operation import Param
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_options import query_of
from raftreg.schema import json
from raftreg.server.access.base import (
    CREATES,
    MISSING,
    READ,
    WRITE,
    AclEndpoints,
    acl_route,
    check_id,
    creates,
    existing,
    id_of,
    rendered,
)
from raftreg.server.context import Context
from raftreg.server.login.issuers import Issuers
from raftreg.server.login.json import (
    AuthMethodJson,
    BindingRuleJson,
    checked_rule,
    method_json,
    method_of,
    method_stub_json,
    rule_json,
    rule_of,
)
from raftreg.server.writes import write_head


class AuthMethods(AclEndpoints):
    """Endpoints of auth methods and of their binding rules."""

    def __init__(self, context: Context, issuers: Issuers) -> None:
        super().__init__(context)
        self._issuers = issuers

    @property
    def _logins(self) -> LoginTable:
        return self._context.machine.state.logins

    @acl_route(
        "PUT /v1/acl/auth-method",
        "PUT /v1/acl/auth-method/{name}",
        needs=WRITE,
        body=AuthMethodJson,
        answer=AuthMethodJson,
        also=MISSING,
    )
    async def write_method(self, request: web.Request) -> Reply:
        """Creates or replaces an auth method.

        The keys of a new `Config` must be reachable. Existing tokens stay unchanged.
        """
        body, name = await self._body(request, AuthMethodJson), request.match_info.get("name", "")
        old = self._logins.method(name or body.get("Name", ""))
        if name and fold(body.get("Name", "")) not in ("", fold(name)):
            raise InvalidRequest("AuthMethod Name in URL and payload do not match")
        method = method_of(body, existing(old, "auth method", name) if name else old)
        if old is None or old.config != method.config:
            await self._issuers.check(method)
            WaitingCaller(request).check()
        outcome = await self._context.writes.run(request, AuthMethodSet(method=method))
        row = existing(self._logins.method(method.name), "auth method", method.name)
        return Reply(json.dumps(method_json(row, with_secret=True)), head=write_head(outcome))

    @acl_route("DELETE /v1/acl/auth-method/{name}", needs=WRITE, answer=bool)
    async def delete_method(self, request: web.Request) -> Reply:
        """Deletes an auth method with its binding rules and tokens; it need not exist."""
        # Each batch of its tokens takes one command.
        await self._read(request)
        command, attempts = AuthMethodDelete(name=request.match_info["name"]), count()
        while self._logins.method(command.name) is not None:
            outcome = await self._context.writes.run(request, command, next(attempts))
            if outcome.result:
                return Reply(TRUE, head=write_head(outcome))
        return Reply(TRUE)

    @acl_route("GET /v1/acl/auth-methods", needs=READ, answer=list[AuthMethodJson])
    async def methods(self, request: web.Request) -> Reply:
        """Lists the auth methods."""
        reading, index = await self._read(request)
        return reading.reply(index, list(map(method_stub_json, self._logins.methods.values())))

    @acl_route("GET /v1/acl/auth-method/{name}", needs=READ, answer=AuthMethodJson, also=MISSING)
    async def method(self, request: web.Request) -> Reply:
        """Shows an auth method.

        `ServiceAccountJWT` is `<hidden>` without `acl:write`.
        """
        (reading, index), name = await self._read(request), request.match_info["name"]
        row = existing(self._logins.method(name), "auth method", name)
        may_write = reading.access.rights.allows(Resource.ACL, "", Level.WRITE)
        return reading.reply(index, method_json(row, with_secret=may_write))

    @acl_route(
        "PUT /v1/acl/binding-rule",
        "PUT /v1/acl/binding-rule/{id}",
        needs=WRITE,
        query=[CREATES],
        body=BindingRuleJson,
        answer=BindingRuleJson,
        also=MISSING,
    )
    async def write_rule(self, request: web.Request) -> Reply:
        """Creates a binding rule, or replaces the one that the path names."""
        body = await self._body(request, BindingRuleJson)
        path_id = request.match_info.get("id", "").lower()
        check_id(body.get("ID", ""), path_id, "BindingRule")
        rule = checked_rule(rule_of(body, path_id or self._context.new_id()), self._logins)
        command = BindingRuleSet(rule=rule, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        return Reply(json.dumps(self._rule_json(str(outcome.result))), head=write_head(outcome))

    @acl_route("DELETE /v1/acl/binding-rule/{id}", needs=WRITE, answer=bool)
    async def delete_rule(self, request: web.Request) -> Reply:
        """Deletes a binding rule; it need not exist."""
        await self._read(request)
        command = BindingRuleDelete(id=id_of(request, "binding rule"))
        if command.id not in self._logins.rules:
            return Reply(TRUE)
        return Reply(TRUE, head=write_head(await self._context.writes.run(request, command)))

    @acl_route(
        "GET /v1/acl/binding-rules",
        needs=READ,
        query=[Param("authmethod", "only rules of this auth method")],
        answer=list[BindingRuleJson],
    )
    async def rules(self, request: web.Request) -> Reply:
        """Lists the binding rules."""
        (reading, index), name = await self._read(request), query_of(request).get("authmethod")
        rows = self._logins.rules_of(name) if name else self._logins.rules.values()
        return reading.reply(index, await rendered(rows, rule_json))

    @acl_route("GET /v1/acl/binding-rule/{id}", needs=READ, answer=BindingRuleJson, also=MISSING)
    async def rule(self, request: web.Request) -> Reply:
        """Shows a binding rule."""
        reading, index = await self._read(request)
        return reading.reply(index, self._rule_json(id_of(request, "binding rule")))

    def _rule_json(self, rule_id: str) -> BindingRuleJson:
        return rule_json(existing(self._logins.rules.get(rule_id), "binding rule", rule_id))

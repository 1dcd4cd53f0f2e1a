"""/v1/acl/auth-method and /v1/acl/binding-rule."""

from __future__ import annotations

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
from raftreg.http.operation import DATACENTER, Param, operation
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_options import query_of
from raftreg.schema import json
from raftreg.server.access.base import (
    CREATES,
    MISSING,
    OFF,
    READ,
    WRITE,
    AclEndpoints,
    check_id,
    creates,
    existing,
    id_of,
    rendered,
    route_table,
    while_on,
)
from raftreg.server.handlers import Context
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

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return route_table(
            {
                "GET auth-methods": self.methods,
                "PUT auth-method": self.write_method,
                "GET auth-method/{name}": self.method,
                "PUT auth-method/{name}": self.write_method,
                "DELETE auth-method/{name}": self.delete_method,
                "GET binding-rules": self.rules,
                "PUT binding-rule": self.write_rule,
                "GET binding-rule/{id}": self.rule,
                "PUT binding-rule/{id}": self.write_rule,
                "DELETE binding-rule/{id}": self.delete_rule,
            }
        )

    @operation(
        "Creates or replaces an auth method",
        tag="acl",
        needs=WRITE,
        about="The keys of a new `Config` must be reachable. Existing tokens stay unchanged.",
        query=(DATACENTER,),
        body=AuthMethodJson,
        answer=AuthMethodJson,
        also=MISSING,
    )
    @while_on
    async def write_method(self, request: web.Request) -> Reply:
        """Write an auth method. With a name in the path it must exist."""
        fields, name = await self._fields(request), request.match_info.get("name", "")
        old = self._logins.method(name or fields.text("Name"))
        if name and fold(fields.text("Name")) not in ("", fold(name)):
            raise InvalidRequest("AuthMethod Name in URL and payload do not match")
        method = method_of(fields, existing(old, "auth method", name) if name else old)
        if old is None or old.config != method.config:
            await self._issuers.check(method)
            WaitingCaller(request).check()
        outcome = await self._context.writes.run(request, AuthMethodSet(method=method))
        row = existing(self._logins.method(method.name), "auth method", method.name)
        return Reply(json.dumps(method_json(row, with_secret=True)), head=write_head(outcome))

    @operation(
        "Deletes an auth method with its binding rules and tokens; it need not exist",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER,),
        answer=bool,
        also=OFF,
    )
    @while_on
    async def delete_method(self, request: web.Request) -> Reply:
        """Delete an auth method, by one command for each batch of its tokens."""
        await self._read(request)
        command, attempts = AuthMethodDelete(name=request.match_info["name"]), count()
        while self._logins.method(command.name) is not None:
            outcome = await self._context.writes.run(request, command, next(attempts))
            if outcome.result:
                return Reply(TRUE, head=write_head(outcome))
        return Reply(TRUE)

    @operation(
        "Lists the auth methods",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=list[AuthMethodJson],
        also=OFF,
    )
    @while_on
    async def methods(self, request: web.Request) -> Reply:
        """Return all auth methods, without their `Config`."""
        reading, index = await self._read(request)
        return reading.reply(index, list(map(method_stub_json, self._logins.methods.values())))

    @operation(
        "Shows an auth method",
        tag="acl",
        needs=READ,
        about="`ServiceAccountJWT` is `<hidden>` without `acl:write`.",
        query=(DATACENTER,),
        answer=AuthMethodJson,
        also=MISSING,
    )
    @while_on
    async def method(self, request: web.Request) -> Reply:
        """Return an auth method."""
        (reading, index), name = await self._read(request), request.match_info["name"]
        row = existing(self._logins.method(name), "auth method", name)
        may_write = reading.access.rights.allows(Resource.ACL, "", Level.WRITE)
        return reading.reply(index, method_json(row, with_secret=may_write))

    @operation(
        "Creates a binding rule, or replaces the one that the path names",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER, CREATES),
        body=BindingRuleJson,
        answer=BindingRuleJson,
        also=MISSING,
    )
    @while_on
    async def write_rule(self, request: web.Request) -> Reply:
        """Write a binding rule."""
        fields, path_id = await self._fields(request), request.match_info.get("id", "").lower()
        check_id(fields, "ID", path_id, "BindingRule")
        rule = checked_rule(rule_of(fields, path_id or self._context.new_id()), self._logins)
        command = BindingRuleSet(rule=rule, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        return Reply(json.dumps(self._rule_json(str(outcome.result))), head=write_head(outcome))

    @operation(
        "Deletes a binding rule; it need not exist",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER,),
        answer=bool,
        also=OFF,
    )
    @while_on
    async def delete_rule(self, request: web.Request) -> Reply:
        """Delete a binding rule. A missing one needs no command, and so no feature level."""
        await self._read(request)
        command = BindingRuleDelete(id=id_of(request, "binding rule"))
        if command.id not in self._logins.rules:
            return Reply(TRUE)
        return Reply(TRUE, head=write_head(await self._context.writes.run(request, command)))

    @operation(
        "Lists the binding rules",
        tag="acl",
        needs=READ,
        query=(DATACENTER, Param("authmethod", "only rules of this auth method")),
        answer=list[BindingRuleJson],
        also=OFF,
    )
    @while_on
    async def rules(self, request: web.Request) -> Reply:
        """Return the binding rules, the oldest first."""
        (reading, index), name = await self._read(request), query_of(request).get("authmethod")
        rows = self._logins.rules_of(name) if name else self._logins.rules.values()
        return reading.reply(index, await rendered(rows, rule_json))

    @operation(
        "Shows a binding rule",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=BindingRuleJson,
        also=MISSING,
    )
    @while_on
    async def rule(self, request: web.Request) -> Reply:
        """Return a binding rule."""
        reading, index = await self._read(request)
        return reading.reply(index, self._rule_json(id_of(request, "binding rule")))

    def _rule_json(self, rule_id: str) -> BindingRuleJson:
        return rule_json(existing(self._logins.rules.get(rule_id), "binding rule", rule_id))

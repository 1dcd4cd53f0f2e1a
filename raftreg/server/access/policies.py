"""/v1/acl/policy and /v1/acl/role.

See https://developer.hashicorp.com/consul/api-docs/acl/policies and …/acl/roles.
"""

from __future__ import annotations

from aiohttp import web

from raftreg.core.access.commands import AclPolicyDelete, AclPolicySet, AclRoleDelete, AclRoleSet
from raftreg.http.operation import DATACENTER, Param, operation
from raftreg.http.reply import Reply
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
from raftreg.server.access.bodies import policy_of, role_of
from raftreg.server.access.json import (
    PolicyBody,
    PolicyJson,
    RoleBody,
    RoleJson,
    policy_json,
    policy_stub_json,
    role_json,
)
from raftreg.server.writes import write_head


class Policies(AclEndpoints):
    """Endpoints of policies."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return _routes(self, "policy", "policies")

    @operation(
        "Creates a policy, or replaces the one that the path names",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER, CREATES),
        body=PolicyBody,
        answer=PolicyJson,
        also=MISSING,
    )
    @while_on
    async def write(self, request: web.Request) -> Reply:
        """Write a policy after checking its rules."""
        fields = await self._fields(request)
        path_id = request.match_info.get("id", "").lower()
        check_id(fields, "ID", path_id, "Policy")
        policy = policy_of(
            fields, path_id or self._context.new_id(), self._context.machine.state.level
        )
        command = AclPolicySet(policy=policy, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        row = existing(self.table.policies.get(str(outcome.result)), "policy", str(outcome.result))
        return Reply(json.dumps(policy_json(row, self.table)), head=write_head(outcome))

    @operation(
        "Deletes a policy; it need not exist",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER,),
        answer=bool,
        also=OFF,
    )
    @while_on
    async def delete(self, request: web.Request) -> Reply:
        """Delete a policy. Tokens and roles that link to it lose its rights."""
        command = AclPolicyDelete(id=id_of(request, "policy"))
        outcome = await self._context.writes.run(request, command)
        return Reply(b"true", head=write_head(outcome))

    @operation(
        "Lists the policies, without rules",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=list[PolicyJson],
        also=OFF,
    )
    @while_on
    async def all(self, request: web.Request) -> Reply:
        """Return all policies."""
        reading, index = await self._read(request)
        table = self.table
        found = await rendered(table.policies.values(), lambda row: policy_stub_json(row, table))
        return reading.reply(index, found)

    @operation(
        "Shows a policy",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=PolicyJson,
        also=MISSING,
    )
    @while_on
    async def one(self, request: web.Request) -> Reply:
        """Return a policy by its id."""
        reading, index = await self._read(request)
        policy_id = id_of(request, "policy")
        row = existing(self.table.policies.get(policy_id), "policy", policy_id)
        return reading.reply(index, policy_json(row, self.table))

    @operation(
        "Shows a policy, by name",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=PolicyJson,
        also=MISSING,
    )
    @while_on
    async def named(self, request: web.Request) -> Reply:
        """Return a policy by its name."""
        reading, index = await self._read(request)
        name = request.match_info["name"]
        row = existing(self.table.policy_named(name), "policy", name)
        return reading.reply(index, policy_json(row, self.table))


class Roles(AclEndpoints):
    """Endpoints of roles."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return _routes(self, "role", "roles")

    @operation(
        "Creates a role, or replaces the one that the path names",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER, CREATES),
        body=RoleBody,
        answer=RoleJson,
        also=MISSING,
    )
    @while_on
    async def write(self, request: web.Request) -> Reply:
        """Write a role."""
        fields = await self._fields(request)
        path_id = request.match_info.get("id", "").lower()
        check_id(fields, "ID", path_id, "Role")
        role = role_of(fields, self.table, path_id or self._context.new_id())
        command = AclRoleSet(role=role, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        row = existing(self.table.roles.get(str(outcome.result)), "role", str(outcome.result))
        return Reply(json.dumps(role_json(row, self.table)), head=write_head(outcome))

    @operation(
        "Deletes a role; it need not exist",
        tag="acl",
        needs=WRITE,
        query=(DATACENTER,),
        answer=bool,
        also=OFF,
    )
    @while_on
    async def delete(self, request: web.Request) -> Reply:
        """Delete a role. Tokens that link to it lose its rights."""
        command = AclRoleDelete(id=id_of(request, "role"))
        outcome = await self._context.writes.run(request, command)
        return Reply(b"true", head=write_head(outcome))

    @operation(
        "Lists the roles",
        tag="acl",
        needs=READ,
        query=(DATACENTER, Param("policy", "only roles that link to the policy with this id")),
        answer=list[RoleJson],
        also=OFF,
    )
    @while_on
    async def all(self, request: web.Request) -> Reply:
        """Return all roles."""
        reading, index = await self._read(request)
        table, policy = self.table, query_of(request).get("policy", "")
        rows = (row for row in table.roles.values() if policy in ("", *row.grants.policies))
        return reading.reply(index, await rendered(rows, lambda row: role_json(row, table)))

    @operation(
        "Shows a role",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=RoleJson,
        also=MISSING,
    )
    @while_on
    async def one(self, request: web.Request) -> Reply:
        """Return a role by its id."""
        reading, index = await self._read(request)
        role_id = id_of(request, "role")
        row = existing(self.table.roles.get(role_id), "role", role_id)
        return reading.reply(index, role_json(row, self.table))

    @operation(
        "Shows a role, by name",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=RoleJson,
        also=MISSING,
    )
    @while_on
    async def named(self, request: web.Request) -> Reply:
        """Return a role by its name."""
        reading, index = await self._read(request)
        name = request.match_info["name"]
        row = existing(self.table.role_named(name), "role", name)
        return reading.reply(index, role_json(row, self.table))


def _routes(endpoints: Policies | Roles, kind: str, plural: str) -> list[web.RouteDef]:
    """Return the routes, which have the same form for policies and roles."""
    by_id = f"{kind}/{{id:[^/]*}}"
    return route_table(
        {
            f"GET {plural}": endpoints.all,
            f"PUT {kind}": endpoints.write,
            f"GET {kind}/name/{{name:.+}}": endpoints.named,
            f"GET {by_id}": endpoints.one,
            f"PUT {by_id}": endpoints.write,
            f"DELETE {by_id}": endpoints.delete,
        }
    )

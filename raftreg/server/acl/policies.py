"""/v1/acl/policy and /v1/acl/role.

See https://developer.hashicorp.com/consul/api-docs/acl/policies and …/acl/roles.
"""

from __future__ import annotations

from aiohttp import web

from raftreg.core.access.commands import AclPolicyDelete, AclPolicySet, AclRoleDelete, AclRoleSet
from raftreg.http.operation import DATACENTER, Param, operation
from raftreg.http.reads.discovery import query_of
from raftreg.http.reply import Reply
from raftreg.schema import json
from raftreg.server.acl.base import (
    CREATES,
    MISSING,
    OFF,
    READ,
    WRITE,
    AclEndpoints,
    check_id,
    creates,
    id_of,
    rendered,
    route_table,
    while_on,
)
from raftreg.server.acl.json import (
    PolicyBody,
    PolicyJson,
    RoleBody,
    RoleJson,
    not_found,
    policy_json,
    policy_of,
    policy_stub_json,
    role_json,
    role_of,
)
from raftreg.server.writes import write_head


class Policies(AclEndpoints):
    """Endpoints of policies."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return route_table(
            {
                "GET policies": self.all,
                "PUT policy": self.write,
                "GET policy/name/{name}": self.named,
                "GET policy/{id:[^/]*}": self.one,
                "PUT policy/{id:[^/]*}": self.write,
                "DELETE policy/{id:[^/]*}": self.delete,
            }
        )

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
        policy = policy_of(fields, path_id or self._context.new_id())
        command = AclPolicySet(policy=policy, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        row = self.table.policies.get(str(outcome.result))
        if row is None:  # deleted meanwhile
            raise not_found("policy", str(outcome.result))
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
        self._check_datacenter(request)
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
        row = self.table.policies.get(policy_id)
        if row is None:
            raise not_found("policy", policy_id)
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
        row = self.table.policy_named(request.match_info["name"])
        if row is None:
            raise not_found("policy", request.match_info["name"])
        return reading.reply(index, policy_json(row, self.table))


class Roles(AclEndpoints):
    """Endpoints of roles."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return route_table(
            {
                "GET roles": self.all,
                "PUT role": self.write,
                "GET role/name/{name}": self.named,
                "GET role/{id:[^/]*}": self.one,
                "PUT role/{id:[^/]*}": self.write,
                "DELETE role/{id:[^/]*}": self.delete,
            }
        )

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
        row = self.table.roles.get(str(outcome.result))
        if row is None:  # deleted meanwhile
            raise not_found("role", str(outcome.result))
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
        self._check_datacenter(request)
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
        row = self.table.roles.get(role_id)
        if row is None:
            raise not_found("role", role_id)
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
        row = self.table.role_named(request.match_info["name"])
        if row is None:
            raise not_found("role", request.match_info["name"])
        return reading.reply(index, role_json(row, self.table))

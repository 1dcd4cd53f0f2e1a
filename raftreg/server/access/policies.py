"""/v1/acl/policy and /v1/acl/role.

See https://developer.hashicorp.com/consul/api-docs/acl/policies and …/acl/roles.
"""

from aiohttp import web

from raftreg.core.access.commands import AclPolicyDelete, AclPolicySet, AclRoleDelete, AclRoleSet
from raftreg.http.operation import Param
from raftreg.http.reply import Reply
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

    @acl_route(
        "PUT /v1/acl/policy",
        "PUT /v1/acl/policy/{id:[^/]*}",
        needs=WRITE,
        query=[CREATES],
        body=PolicyBody,
        answer=PolicyJson,
        also=MISSING,
    )
    async def write(self, request: web.Request) -> Reply:
        """Creates a policy, or replaces the one that the path names."""
        body = await self._body(request, PolicyBody)
        path_id = request.match_info.get("id", "").lower()
        check_id(body.get("ID", ""), path_id, "Policy")
        policy = policy_of(body, path_id or self._context.new_id())
        command = AclPolicySet(policy=policy, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        row = existing(self.table.policies.get(str(outcome.result)), "policy", str(outcome.result))
        return Reply(json.dumps(policy_json(row, self.table)), head=write_head(outcome))

    @acl_route("DELETE /v1/acl/policy/{id:[^/]*}", needs=WRITE, answer=bool)
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a policy; it need not exist.

        Tokens and roles that link to it lose its rights.
        """
        command = AclPolicyDelete(id=id_of(request, "policy"))
        outcome = await self._context.writes.run(request, command)
        return Reply(b"true", head=write_head(outcome))

    @acl_route("GET /v1/acl/policies", needs=READ, answer=list[PolicyJson])
    async def all(self, request: web.Request) -> Reply:
        """Lists the policies, without rules."""
        reading, index = await self._read(request)
        table = self.table
        found = await rendered(table.policies.values(), lambda row: policy_stub_json(row, table))
        return reading.reply(index, found)

    @acl_route("GET /v1/acl/policy/{id:[^/]*}", needs=READ, answer=PolicyJson, also=MISSING)
    async def one(self, request: web.Request) -> Reply:
        """Shows a policy."""
        reading, index = await self._read(request)
        policy_id = id_of(request, "policy")
        row = existing(self.table.policies.get(policy_id), "policy", policy_id)
        return reading.reply(index, policy_json(row, self.table))

    @acl_route("GET /v1/acl/policy/name/{name:.+}", needs=READ, answer=PolicyJson, also=MISSING)
    async def named(self, request: web.Request) -> Reply:
        """Shows a policy, by name."""
        reading, index = await self._read(request)
        name = request.match_info["name"]
        row = existing(self.table.policy_named(name), "policy", name)
        return reading.reply(index, policy_json(row, self.table))


class Roles(AclEndpoints):
    """Endpoints of roles."""

    @acl_route(
        "PUT /v1/acl/role",
        "PUT /v1/acl/role/{id:[^/]*}",
        needs=WRITE,
        query=[CREATES],
        body=RoleBody,
        answer=RoleJson,
        also=MISSING,
    )
    async def write(self, request: web.Request) -> Reply:
        """Creates a role, or replaces the one that the path names."""
        body = await self._body(request, RoleBody)
        path_id = request.match_info.get("id", "").lower()
        check_id(body.get("ID", ""), path_id, "Role")
        role = role_of(body, self.table, path_id or self._context.new_id())
        command = AclRoleSet(role=role, update=not creates(request, path_id))
        outcome = await self._context.writes.run(request, command)
        row = existing(self.table.roles.get(str(outcome.result)), "role", str(outcome.result))
        return Reply(json.dumps(role_json(row, self.table)), head=write_head(outcome))

    @acl_route("DELETE /v1/acl/role/{id:[^/]*}", needs=WRITE, answer=bool)
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a role; it need not exist.

        Tokens that link to it lose its rights.
        """
        command = AclRoleDelete(id=id_of(request, "role"))
        outcome = await self._context.writes.run(request, command)
        return Reply(b"true", head=write_head(outcome))

    @acl_route(
        "GET /v1/acl/roles",
        needs=READ,
        query=[Param("policy", "only roles that link to the policy with this id")],
        answer=list[RoleJson],
    )
    async def all(self, request: web.Request) -> Reply:
        """Lists the roles."""
        reading, index = await self._read(request)
        table, policy = self.table, query_of(request).get("policy", "")
        rows = (row for row in table.roles.values() if policy in ("", *row.grants.policies))
        return reading.reply(index, await rendered(rows, lambda row: role_json(row, table)))

    @acl_route("GET /v1/acl/role/{id:[^/]*}", needs=READ, answer=RoleJson, also=MISSING)
    async def one(self, request: web.Request) -> Reply:
        """Shows a role."""
        reading, index = await self._read(request)
        role_id = id_of(request, "role")
        row = existing(self.table.roles.get(role_id), "role", role_id)
        return reading.reply(index, role_json(row, self.table))

    @acl_route("GET /v1/acl/role/name/{name:.+}", needs=READ, answer=RoleJson, also=MISSING)
    async def named(self, request: web.Request) -> Reply:
        """Shows a role, by name."""
        reading, index = await self._read(request)
        name = request.match_info["name"]
        row = existing(self.table.role_named(name), "role", name)
        return reading.reply(index, role_json(row, self.table))

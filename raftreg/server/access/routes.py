"""/v1/acl: https://developer.hashicorp.com/consul/api-docs/acl.

While access control is off, all endpoints answer with status 401 and `ACL support disabled`, a text
that clients match on. Their permissions are required in audit mode, too: a token that anybody could
create there would be valid later.
"""

from __future__ import annotations

from typing import Final, NoReturn, NotRequired, TypedDict

from aiohttp import web

from raftreg.core.access.builtin import TEMPLATES, rules_of_template
from raftreg.core.access.records import AclPolicy
from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.access.rules_text import rules_text, translated
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest, NotFound
from raftreg.http.access.permissions import (
    BY_HANDLER,
    PUBLIC,
    AclNotFound,
    authorization_of,
)
from raftreg.http.operation import DATACENTER, PLAIN, operation
from raftreg.http.reply import TEXT, Reply
from raftreg.schema import json
from raftreg.schema.fields import Fields
from raftreg.server.access.base import (
    MISSING,
    OFF,
    READ,
    AclEndpoints,
    route_table,
    while_on,
)
from raftreg.server.access.bodies import BODY_BYTES_MAX, has_variable, template_of
from raftreg.server.access.grants import HostGrants
from raftreg.server.access.invitations import Invitations
from raftreg.server.access.json import PolicyJson, TemplateVariablesJson, policy_json
from raftreg.server.access.policies import Policies, Roles
from raftreg.server.access.tokens import Tokens
from raftreg.server.handlers import Context, read_body

QUESTIONS_MAX: Final = 64

#: Routes from before Consul 1.4, with those that replace them.
_FORMER: Final = {
    "PUT create": "PUT /v1/acl/token",
    "PUT update": "PUT /v1/acl/token/{accessor}",
    "PUT destroy/{id}": "DELETE /v1/acl/token/{accessor}",
    "GET info/{id}": "GET /v1/acl/token/{accessor}",
    "PUT clone/{id}": "PUT /v1/acl/token/{accessor}/clone",
    "GET list": "GET /v1/acl/tokens",
}
_NEVER: Final = "0001-01-01T00:00:00Z"
_WITH_NAME: Final = (
    '{"type":"object","properties":{"name":{"type":"string","minLength":1}},"required":["name"]}'
)
_LEVELS: Final = {"read": Level.READ, "list": Level.READ, "write": Level.WRITE}


class ReplicationJson(TypedDict):
    """State of the replication between datacenters, which does not exist here."""

    Enabled: bool
    Running: bool
    SourceDatacenter: str
    ReplicationType: str
    ReplicatedIndex: int
    ReplicatedRoleIndex: int
    ReplicatedTokenIndex: int
    LastSuccess: str
    LastError: str


class TemplateJson(TypedDict):
    """A template for policies. `${name}` in `Template` stands for the variable."""

    TemplateName: str
    Schema: str
    Template: str


class QuestionJson(TypedDict):
    """A permission that the caller may have."""

    Resource: str
    Access: str
    Segment: NotRequired[str]


class AnswerJson(QuestionJson):
    """A permission, and whether the caller has it."""

    Allow: bool


class AccessControl:
    """All endpoints of access control.

    Args:
        context: The parts of the server.
    """

    def __init__(self, context: Context) -> None:
        self._parts = [
            kind(context) for kind in (Tokens, Policies, Roles, Invitations, HostGrants, _Others)
        ]

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [route for part in self._parts for route in part.routes()]


class _Others(AclEndpoints):
    """Templates, questions about permissions, and what Consul has and this registry has not."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [
            web.post("/v1/internal/acl/authorize", self.authorize),
            *route_table(
                {
                    "POST authorize": self.authorize,
                    "GET replication": self.replication,
                    "POST rules/translate": self.translate,
                    "GET rules/translate/{id}": self.translate_token,
                    "GET templated-policies": self.templates,
                    "GET templated-policy/name/{name:.+}": self.template,
                    "POST templated-policy/preview/{name:.+}": self.preview,
                    **dict.fromkeys(_FORMER, self.former),
                }
            ),
        ]

    # -- questions and rules -----------------------------------------------------------------

    @operation(
        "Checks which permissions the caller has",
        tag="acl",
        needs=BY_HANDLER,
        query=(DATACENTER,),
        body=list[QuestionJson],
        answer=list[AnswerJson],
        also=OFF,
    )
    @while_on
    async def authorize(self, request: web.Request) -> Reply:
        """Return each question with the decision."""
        asked = json.loads(await read_body(request, BODY_BYTES_MAX))
        if not isinstance(asked, list) or len(asked) > QUESTIONS_MAX:
            raise InvalidRequest(f"the body must be a list of at most {QUESTIONS_MAX} permissions")
        await self._read(request)
        principal = authorization_of(request).principal
        if principal is None:
            raise AclNotFound
        answers = []
        for fields in (Fields(each, "permission") for each in asked):
            allowed = _is_allowed(principal.rights, fields)
            answers.append(
                {
                    "Resource": fields.text("Resource"),
                    "Access": fields.text("Access"),
                    "Segment": fields.text("Segment"),
                    "Allow": allowed,
                }
            )
        return Reply(json.dumps(answers))

    @operation(
        "Translates rules from before Consul 1.4",
        tag="acl",
        needs=READ,
        body=PLAIN,
        answer=PLAIN,
        also=OFF,
    )
    @while_on
    async def translate(self, request: web.Request) -> Reply:
        """Return the rules with a prefix rule in place of each old one."""
        body = await read_body(request, BODY_BYTES_MAX)
        return Reply(translated(body.decode("utf-8", "replace")).encode(), kind=TEXT)

    @operation(
        "Refused: no token has rules of its own",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=PLAIN,
        also=OFF,
    )
    @while_on
    async def translate_token(self, request: web.Request) -> NoReturn:
        """Raise InvalidRequest."""
        del request
        raise InvalidRequest("The specified token does not have any rules set")

    # -- templates ---------------------------------------------------------------------------

    @operation(
        "Lists the templates for policies",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=dict[str, TemplateJson],
        also=OFF,
    )
    @while_on
    async def templates(self, request: web.Request) -> Reply:
        """Return all templates by name."""
        return Reply(json.dumps({name: _template_json(name) for name in TEMPLATES}))

    @operation(
        "Shows a template for policies",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        answer=TemplateJson,
        also=MISSING,
    )
    @while_on
    async def template(self, request: web.Request) -> Reply:
        """Return a template."""
        name = request.match_info["name"]
        if name not in TEMPLATES:
            raise NotFound(f"templated policy {quoted(name)} not found")
        return Reply(json.dumps(_template_json(name)))

    @operation(
        "Shows the policy that a template makes",
        tag="acl",
        needs=READ,
        query=(DATACENTER,),
        body=TemplateVariablesJson,
        body_required=False,
        answer=PolicyJson,
        also=OFF,
    )
    @while_on
    async def preview(self, request: web.Request) -> Reply:
        """Return the policy for the variables in the body. Nothing is stored."""
        fields = Fields(await self._json_body(request, optional=True))
        made = template_of(fields, request.match_info["name"])
        policy = AclPolicy(
            id="",
            name="-".join(filter(None, (made.template.replace("/", "-"), made.variable))),
            description=f"Policy generated from templated policy: {made.template}",
            rules=rules_text(rules_of_template(made)),
        )
        return Reply(json.dumps(policy_json(policy, self.table)))

    # -- what does not exist here ------------------------------------------------------------

    @operation(
        "Shows that replication between datacenters is off",
        tag="acl",
        needs=PUBLIC,
        query=(DATACENTER,),
        answer=ReplicationJson,
        also=OFF,
    )
    @while_on
    async def replication(self, request: web.Request) -> Reply:
        """Return the state of a datacenter that does not replicate."""
        shown: ReplicationJson = {
            "Enabled": False,
            "Running": False,
            "SourceDatacenter": "",
            "ReplicationType": "",
            "ReplicatedIndex": 0,
            "ReplicatedRoleIndex": 0,
            "ReplicatedTokenIndex": 0,
            "LastSuccess": _NEVER,
            "LastError": _NEVER,
        }
        return Reply(json.dumps(shown))

    @operation(
        "Removed: a route from before Consul 1.4",
        tag="acl",
        needs=PUBLIC,
        also={**OFF, 404: "names the route that replaces it"},
    )
    @while_on
    async def former(self, request: web.Request) -> NoReturn:
        """Raise NotFound with the name of the present route."""
        resource = request.match_info.route.resource
        assert resource is not None
        path = resource.canonical.removeprefix("/v1/acl/")
        raise NotFound(
            f"this route was removed in Consul 1.11: use {_FORMER[f'{request.method} {path}']}"
        )


def _template_json(name: str) -> TemplateJson:
    return {
        "TemplateName": name,
        "Schema": _WITH_NAME if has_variable(name) else "",
        "Template": rules_text(TEMPLATES[name]),
    }


def _is_allowed(rights: Rights, fields: Fields) -> bool:
    """Answer a question about a permission. `write-prefix` asks for all keys with a prefix.

    Raises:
        InvalidRequest: Its resource or access is unknown.
    """
    name, access, segment = map(fields.text, ("Resource", "Access", "Segment"))
    if (name, access) == (Resource.KEY.value, "write-prefix"):
        return rights.allows_below(Resource.KEY, segment, Level.WRITE)
    known = {resource.value: resource for resource in Resource}
    if name not in known or access not in _LEVELS:
        raise InvalidRequest(f"unknown permission {quoted(f'{name}:{access}')}")
    return rights.allows(known[name], segment, _LEVELS[access])

"""/v1/acl: https://developer.hashicorp.com/consul/api-docs/acl.

While access control is off, all endpoints answer with status 401 and `ACL support disabled`, a text
that clients match on. Their permissions are required in audit mode, too: a token that anybody could
create there would be valid later.
"""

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
from raftreg.http.operation import BYTES, PLAIN
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_body import json_body, read_body
from raftreg.schema import json
from raftreg.schema.bodies import convert
from raftreg.server.access.base import MISSING, READ, AclEndpoints, acl_route
from raftreg.server.access.bodies import BODY_BYTES_MAX, has_variable, template_of
from raftreg.server.access.json import PolicyJson, TemplateVariablesJson, policy_json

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


class AclExtras(AclEndpoints):
    """Templates, questions about permissions, and what Consul has and this registry has not."""

    # -- questions and rules -----------------------------------------------------------------

    @acl_route(
        "POST /v1/internal/acl/authorize",
        "POST /v1/acl/authorize",
        needs=BY_HANDLER,
        body=list[QuestionJson],
        answer=list[AnswerJson],
    )
    async def authorize(self, request: web.Request) -> Reply:
        """Checks which permissions the caller has."""
        asked = await json_body(request, BODY_BYTES_MAX)
        if not isinstance(asked, list) or len(asked) > QUESTIONS_MAX:
            raise InvalidRequest(f"the body must be a list of at most {QUESTIONS_MAX} permissions")
        questions = convert(list[QuestionJson], asked)
        await self._read(request)
        principal = authorization_of(request).principal
        if principal is None:
            raise AclNotFound
        answers = [
            {"Segment": "", **each, "Allow": _is_allowed(principal.rights, each)}
            for each in questions
        ]
        return Reply(json.dumps(answers))

    @acl_route("POST /v1/acl/rules/translate", needs=READ, body=PLAIN, answer=PLAIN)
    async def translate(self, request: web.Request) -> Reply:
        """Translates rules from before Consul 1.4."""
        body = await read_body(request, BODY_BYTES_MAX)
        return Reply(translated(body.decode("utf-8", "replace")).encode(), kind=TEXT)

    @acl_route("GET /v1/acl/rules/translate/{id}", needs=READ, answer=PLAIN)
    async def translate_token(self, request: web.Request) -> NoReturn:
        """Refused: no token has rules of its own."""
        del request
        raise InvalidRequest("The specified token does not have any rules set")

    # -- templates ---------------------------------------------------------------------------

    @acl_route("GET /v1/acl/templated-policies", needs=READ, answer=dict[str, TemplateJson])
    async def templates(self, request: web.Request) -> Reply:
        """Lists the templates for policies."""
        return Reply(json.dumps({name: _template_json(name) for name in TEMPLATES}))

    @acl_route(
        "GET /v1/acl/templated-policy/name/{name:.+}", needs=READ, answer=TemplateJson, also=MISSING
    )
    async def template(self, request: web.Request) -> Reply:
        """Shows a template for policies."""
        name = request.match_info["name"]
        if name not in TEMPLATES:
            raise NotFound(f"templated policy {quoted(name)} not found")
        return Reply(json.dumps(_template_json(name)))

    @acl_route(
        "POST /v1/acl/templated-policy/preview/{name:.+}",
        needs=READ,
        body=TemplateVariablesJson,
        body_required=False,
        answer=PolicyJson,
    )
    async def preview(self, request: web.Request) -> Reply:
        """Shows the policy that a template makes."""
        body = convert(TemplateVariablesJson, await json_body(request))
        made = template_of(request.match_info["name"], body.get("Name", ""))
        policy = AclPolicy(
            id="",
            name="-".join(filter(None, (made.template.replace("/", "-"), made.variable))),
            description=f"Policy generated from templated policy: {made.template}",
            rules=rules_text(rules_of_template(made)),
        )
        return Reply(json.dumps(policy_json(policy, self.table)))

    # -- what does not exist here ------------------------------------------------------------

    @acl_route("GET /v1/acl/replication", needs=PUBLIC, answer=ReplicationJson)
    async def replication(self, request: web.Request) -> Reply:
        """Shows that replication between datacenters is off."""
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

    @acl_route(
        *(place.replace(" ", " /v1/acl/") for place in _FORMER),
        needs=PUBLIC,
        body=BYTES,
        body_required=False,
        also={404: "names the route that replaces it"},
    )
    async def former(self, request: web.Request) -> NoReturn:
        """Removed: a route from before Consul 1.4."""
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


def _is_allowed(rights: Rights, question: QuestionJson) -> bool:
    """Answer a question about a permission. `write-prefix` asks for all keys with a prefix.

    Raises:
        InvalidRequest: Its resource or access is unknown.
    """
    name, access, segment = question["Resource"], question["Access"], question.get("Segment", "")
    if (name, access) == (Resource.KEY.value, "write-prefix"):
        return rights.allows_below(Resource.KEY, segment, Level.WRITE)
    known = {resource.value: resource for resource in Resource}
    if name not in known or access not in _LEVELS:
        raise InvalidRequest(f"unknown permission {quoted(f'{name}:{access}')}")
    return rights.allows(known[name], segment, _LEVELS[access])

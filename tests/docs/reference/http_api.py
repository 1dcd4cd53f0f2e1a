"""The reference of the HTTP API, made from the OpenAPI document and the permissions of routes."""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from raftreg.dataplane.sidecar import admin
from raftreg.http.access.permissions import OWN_NODE, PUBLIC, Need, Needs
from raftreg.http.operation import needs_of
from raftreg.server import openapi
from tests.docs.reference import markdown as md
from tests.openapi.document import application

PAGE: Final = md.REFERENCE / "http-api.md"
_Json = Mapping[str, Any]
#: Sections in the order of the page, with the starts of their paths. The longest start wins.
_SUBJECTS: Final = {
    "Services and checks of an agent": ("agent/service", "agent/check", "agent/health"),
    "Catalog": ("catalog",),
    "Health checks": ("health",),
    "Keys and transactions": ("kv", "txn"),
    "Sessions": ("session",),
    "History": ("history",),
    "Prepared queries": ("query",),
    "Events": ("event",),
    "Network coordinates": ("coordinate",),
    "Agent administration": ("agent",),
    "Cluster administration": ("status", "problems", "operator", "snapshot", "openapi.json"),
    "Drains": ("drain",),
    "Datacenters": ("datacenters", "datacenter"),
    "Access control": ("acl", "internal/acl"),
    "Configuration entries": ("config", "discovery-chain", "mesh/config", "mesh/rollback"),
    "Intentions and certificates": ("connect", "agent/connect"),
    "Mesh traffic and proxies": ("mesh", "agent/mesh"),
    "Canary rollouts": ("mesh/rollouts",),
    "Chaos experiments": ("mesh/chaos", "mesh/findings", "agent/chaos"),
    "Web UI and internal routes": ("internal",),
}
_INTRODUCTION: Final = """\
This page lists every operation of the HTTP API. Servers and agents serve it on port 8500, and a
server describes it in OpenAPI 3.1 at `/v1/openapi.json`. It is Consul's API, with some
[differences](consul.md) and [additions](beyond-consul.md)."""
_CONVENTIONS: Final = """\
Bodies are JSON unless a media type is named. A *flag* is a parameter that is set by its
presence, as in `?stale`. A *duration* is a text such as `500ms`, `10s` or `1m30s`."""
_PERMISSIONS: Final = """\
With [access control](../operations/access-control.md), a request sends its token in the header
`X-Consul-Token`. The permission of an operation is *by object* if it depends on the objects in
the request, or if the response leaves out the objects that the token may not read."""


def page() -> str:
    """Return the reference of the HTTP API."""
    routes = list(application().router.routes())
    document = openapi.document(routes, "0")
    needs = {(r.method, r.resource.canonical): needs_of(r.handler) for r in routes if r.resource}
    sections = {"Conventions": _conventions(document["components"])}
    sections |= {subject: [] for subject in _SUBJECTS}
    for path, methods in document["paths"].items():
        for method, operation in sorted(methods.items()):
            route = (method.upper(), path)
            sections[_subject(path)] += _operation(" ".join(route), operation, needs[route])
    sections["Admin port of a sidecar"] = _admin_port()
    sections["Schemas"] = [
        "Fields in **bold** are required in requests, and always present in responses."
    ]
    for name, schema in document["components"]["schemas"].items():
        sections["Schemas"] += _schema(name, schema)
    blocks = [md.wrapped(_INTRODUCTION), md.bullets(map(md.link, sections))]
    for title, section in sections.items():
        blocks += [f"## {title}", *section]
    return md.document("HTTP API", blocks)


def _subject(path: str) -> str:
    starts = {f"/v1/{each}": subject for subject, some in _SUBJECTS.items() for each in some}
    matching = [start for start in starts if path.startswith(start)]
    assert matching, f"add {path} to a section in _SUBJECTS"
    return starts[max(matching, key=len)]


def _conventions(components: _Json) -> list[str]:
    def described(kind: str) -> list[tuple[str, str]]:
        found = components[kind].items()
        return [(f"`{name}`", md.inline(each["description"])) for name, each in found]

    return [
        md.wrapped(_CONVENTIONS),
        md.wrapped(_PERMISSIONS),
        "### Read options",
        "Reads of replicated data take these parameters. `index` makes a read a blocking query.",
        _parameters("reads", list(components["parameters"].values())),
        md.table(("response header", "meaning"), described("headers")),
        "### Errors",
        "The body of an error is plain text. Operations list only their own statuses.",
        md.table(("status", "meaning"), described("responses")),
    ]


def _operation(route: str, operation: _Json, needs: Needs) -> list[str]:
    text = f"{md.required(operation['summary'], route)}.\n\n{operation.get('description', '')}"
    parameters = operation.get("parameters", [])
    facts = [f"Permission: {_permission(needs)}"]
    if any("$ref" in each for each in parameters):
        facts.append(f"Takes the {md.link('Read options', 'read options')}")
    if body := operation.get("requestBody"):
        facts.append(f"Body{'' if body['required'] else ' (optional)'}: {_content(body)}")
    facts += _responses(operation["responses"])
    own = [each for each in parameters if "$ref" not in each]
    return [
        f"### `{route}`",
        *md.paragraphs(text.strip()),
        md.bullets(facts),
        _parameters(route, own),
    ]


def _permission(needs: Needs) -> str:
    if not isinstance(needs, Need):
        return "none" if needs is PUBLIC else "by object"
    permission = f"`{needs.resource.value}:{needs.level.name.lower()}`"
    if needs.parameter == OWN_NODE:
        return f"{permission} for this host"
    return f"{permission} for `{{{needs.parameter}}}`" if needs.parameter else permission


def _responses(responses: _Json) -> Iterator[str]:
    """Describe the responses of an operation, without the errors that all operations have."""
    for status, response in responses.items():
        if status == "200":
            yield f"Response: {_content(response) or 'empty'}"
        elif "application/json" in response.get("content", {}):
            yield f"Status {status}: {_content(response)}"
        elif "$ref" not in response:
            yield f"Status {status}: {md.inline(response['description'])}"


def _content(message: _Json) -> str:
    return ", or ".join(
        _type(each["schema"]) if media == "application/json" else f"`{media}`"
        for media, each in message.get("content", {}).items()
    )


def _parameters(route: str, parameters: list[_Json]) -> str:
    """Return the table of parameters. Those in the path are listed only if they are described."""
    rows = []
    for each in parameters:
        name, place = each["name"], each["in"]
        if place == "path" and "description" not in each:
            continue
        kind = (
            "flag"
            if each.get("allowEmptyValue")
            else _type(each["schema"].get("items", each["schema"]))
        )
        notes = [kind, *([f"in the {place}"] if place != "query" else [])]
        notes += ["required"] if each.get("required") and place != "path" else []
        notes += ["repeatable"] if "items" in each["schema"] else []
        meaning = md.required(each.get("description"), f"{name} of {route}")
        rows.append((f"`{name}`", ", ".join(notes), md.inline(meaning)))
    return md.table(("parameter", "type", "meaning"), rows)


def _admin_port() -> list[str]:
    routes = re.findall(r"^(GET|POST) +(/\S*) +(.+)$", admin.__doc__, re.MULTILINE)
    rows = [(f"`{method} {path}`", md.inline(text)) for method, path, text in routes]
    return [
        "Each [sidecar](../guides/sidecar.md) of `raftreg proxy` serves these routes on its "
        "`admin_port`, without a token.",
        md.table(("request", "response"), rows),
    ]


def _schema(name: str, schema: _Json) -> list[str]:
    """Describe a named type. Attributes of its docstring are matched to its fields by name."""
    text, attributes = md.split_docstring(schema.get("description"))
    blocks = [f"### {name}", *md.paragraphs(text)]
    if "properties" not in schema:
        listed = (f"`{each}`: {md.inline(meaning)}" for each, meaning in attributes.items())
        return [*blocks, md.wrapped(f"Type: {_type(schema)}."), md.bullets(listed)]
    meanings = {each.replace("_", "").lower(): meaning for each, meaning in attributes.items()}
    rows = [
        (
            f"**`{field}`**" if field in schema["required"] else f"`{field}`",
            _type(each),
            f"`{json.dumps(each['default'])}`" if "default" in each else "",
            md.inline(meanings.get(field.replace("_", "").replace("Seconds", "S").lower(), "")),
        )
        for field, each in sorted(schema["properties"].items())
    ]
    return [*blocks, md.table(("field", "type", "default", "meaning"), rows)]


def _type(schema: _Json) -> str:
    """Describe a JSON schema in a few words.

    Alternatives are sorted: Python caches unions, so their order depends on the order of imports.
    """
    if "$ref" in schema:
        return md.link(schema["$ref"].rpartition("/")[2])
    if "anyOf" in schema:
        kinds = {_type(each) for each in schema["anyOf"]}
        return " or ".join(sorted(kinds, key=lambda kind: (kind == "null", kind)))
    if "enum" in schema:
        words = md.codes(sorted(str(each) or '""' for each in schema["enum"]))
        return f"one of {words}" if len(schema["enum"]) > 1 else words
    if "prefixItems" in schema:
        return f"array ({', '.join(map(_type, schema['prefixItems']))})"
    for key, word in (("items", "array"), ("additionalProperties", "map")):
        if inner := schema.get(key):
            has_choices = inner.keys() & {"anyOf", "enum"}
            return f"{word} of ({_type(inner)})" if has_choices else f"{word} of {_type(inner)}"
    if schema.get("description", "").startswith("a duration"):
        return "duration"
    return str(schema.get("contentEncoding") or schema.get("type", "any"))

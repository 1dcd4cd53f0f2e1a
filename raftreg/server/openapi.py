"""OpenAPI 3.1 document of the mounted routes (https://spec.openapis.org/oas/v3.1.1).

Paths and methods come from the router, parameters and types from `raftreg.http.operation`, and
schemas from the types (JSON Schema 2020-12, by msgspec).
"""

import asyncio
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec
from aiohttp import web

from raftreg.http.access.permissions import PUBLIC
from raftreg.http.datacenters import takes_datacenter
from raftreg.http.operation import (
    DATACENTER,
    READ_PARAMETERS,
    AnyOf,
    Flag,
    Operation,
    Param,
    Raw,
    operation_of,
    route,
)
from raftreg.http.reply import Reply, json_reply
from raftreg.schema.fields import UNLISTED
from raftreg.schema.json import dumps

_SCHEMA_REF = "#/components/schemas/{name}"
#: Types with equal names are told apart by their modules. Generated clients name their classes
#: after the schemas, so these keep their released names.
_RELEASED_MODULES = {
    b"raftreg.server.access.": b"raftreg.server.acl.",
    b"raftreg.server.prepared_queries.json.": b"raftreg.server.json.prepared_query.",
}
_METHODS = frozenset({"GET", "PUT", "POST", "DELETE", "PATCH"})
_PATH_PARAMETER = re.compile(r"\{([a-z_]+)\}")
_REASONS = {
    400: "invalid request; the text contains the reason",
    409: "conflict with existing data; the text contains the reason",
    413: "the body is too large; the text contains the limit",
    429: "the limit for waiting requests is reached",
    500: "failure; the text contains the reason, and whether the request may have taken effect",
}

#: The tag of a route is the first part of its path, except for these.
_TAGS = {
    "/v1/datacenters": "datacenter",
    "/v1/internal/acl/": "acl",
    "/v1/openapi.json": "openapi",
    "/v1/problems": "status",
}
_READ_HEADERS: dict[str, tuple[str, dict[str, Any]]] = {
    "X-Consul-Index": (
        "index of the result; pass it as `index` to wait for a change",
        {"type": "integer"},
    ),
    "X-Consul-KnownLeader": ("whether a leader was known", {"enum": ["true", "false"]}),
    "X-Consul-LastContact": (
        "milliseconds since the data was known to be complete; 2147483647: not since the start",
        {"type": "integer"},
    ),
}


class OpenApi:
    """The endpoint of the document, for the application in which it is mounted.

    Args:
        version: Version of the program.
    """

    def __init__(self, version: str) -> None:
        self._version = version
        self._body = b""

    @route("GET /v1/openapi.json", needs=PUBLIC, answer=dict[str, Any])
    async def show(self, request: web.Request) -> Reply:
        """Describes this API."""
        # The routes never change. Their schemas come from one long call, which has no steps.
        if not self._body:
            routes = request.app.router.routes()
            self._body = dumps(await asyncio.to_thread(document, routes, self._version))
        return json_reply(request, self._body)


def document(routes: Iterable[web.AbstractRoute], version: str) -> dict[str, Any]:
    """Make the document.

    Args:
        routes: Routes of an application. Those without a description (for requests between agents
            and servers) are left out.
        version: Version of the program.

    Returns:
        A JSON object.
    """
    described = list(_described(routes))
    schemas, components = _schemas(each for _, _, each in described)
    paths: dict[str, dict[str, Any]] = {}
    for path, method, each in described:
        paths.setdefault(path, {})[method.lower()] = _operation_object(path, method, each, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "raftreg",
            "version": version,
            "summary": "A service registry replicated by Raft, with Consul's HTTP API",
        },
        "servers": [{"url": "/"}],
        "paths": dict(sorted(paths.items())),
        "components": {
            "schemas": components,
            "parameters": {each.name: _parameter(each, schemas) for each in READ_PARAMETERS},
            "headers": {
                name: {"description": about, "schema": schema}
                for name, (about, schema) in _READ_HEADERS.items()
            },
            "responses": {
                str(status): {"description": reason, "content": _TEXT}
                for status, reason in _REASONS.items()
            },
        },
    }


_TEXT = {"text/plain": {"schema": {"type": "string"}}}
_Schemas = Mapping[int, dict[str, Any]]


def _described(routes: Iterable[web.AbstractRoute]) -> Iterator[tuple[str, str, Operation]]:
    """Yield path, method and description of each route that has one."""
    for each in routes:
        described = operation_of(each.handler)
        if described is not None and each.method in _METHODS and each.resource is not None:
            yield each.resource.canonical, each.method, described


def _schemas(described: Iterable[Operation]) -> tuple[_Schemas, dict[str, Any]]:
    """Return the schemas of all types by the id of the type, and the shared components."""
    types: dict[int, Any] = {}
    for each in described:
        kinds = [*_forms(each.body), *_forms(each.answer)]
        kinds += [form for described in each.also.values() for form in _forms(described)]
        kinds += [param.kind for param in each.query]
        types |= {id(kind): kind for kind in kinds if _has_schema(kind)}
    types |= {id(param.kind): param.kind for param in READ_PARAMETERS if _has_schema(param.kind)}
    text = msgspec.json.encode(
        msgspec.json.schema_components(list(types.values()), ref_template=_SCHEMA_REF)
    )
    for present, released in _RELEASED_MODULES.items():
        text = text.replace(present, released)
    made, components = msgspec.json.decode(text)
    for schema in components.values():
        if fields := schema.get("properties"):
            schema["properties"] = {name: it for name, it in fields.items() if UNLISTED not in it}
    return dict(zip(types, made, strict=True)), dict(sorted(components.items()))


def _forms(kind: Any) -> tuple[Any, ...]:
    """Return the alternatives that a type stands for; itself if it is only one."""
    if isinstance(kind, AnyOf):
        return kind.kinds
    return kind if isinstance(kind, tuple) else (kind,)


def _has_schema(kind: Any) -> bool:
    return kind is not None and kind is not Flag and not isinstance(kind, Raw | str)


def _operation_object(path: str, method: str, each: Operation, schemas: _Schemas) -> dict[str, Any]:
    """Return the description of one method of a path (OpenAPI's "Operation Object")."""
    described = {param.name: param for param in each.query}
    in_path = _PATH_PARAMETER.findall(path)
    parameters = [
        _parameter(described.get(name, Param(name, "", where="path")), schemas, where="path")
        for name in in_path
    ]
    if takes_datacenter(path) and not each.reads:
        parameters.append(_parameter(DATACENTER, schemas))
    parameters += [_parameter(param, schemas) for param in each.query if param.name not in in_path]
    if each.reads:
        own = {param.name for param in each.query}
        parameters += [
            {"$ref": f"#/components/parameters/{param.name}"}
            for param in READ_PARAMETERS
            if param.name not in own
        ]
    out: dict[str, Any] = {
        "summary": each.summary,
        "tags": [next((_TAGS[at] for at in _TAGS if path.startswith(at)), path.split("/")[2])],
        "operationId": _operation_id(path, method),
        "responses": _responses(each, schemas),
    }
    if each.about:
        out["description"] = each.about
    if parameters:
        out["parameters"] = parameters
    if each.body is not None:
        out["requestBody"] = {
            "required": each.body_required,
            "content": _content(each.body, schemas),
        }
    return out


def _operation_id(path: str, method: str) -> str:
    """Return a unique id, such as `get_v1_kv_key`."""
    words = re.findall(r"[A-Za-z0-9]+", path.removeprefix("/v1"))
    return "_".join([method.lower(), *words])


def _parameter(param: Param, schemas: _Schemas, *, where: str = "") -> dict[str, Any]:
    """Return the description of a parameter. `where` replaces its own place: "path" or "query"."""
    place = where or param.where
    out: dict[str, Any] = {"name": param.name, "in": place}
    if param.about:
        out["description"] = param.about
    if place == "path" or param.required:
        out["required"] = True
    if param.kind is Flag:
        return out | {"schema": {"enum": ["", "true", "false"]}, "allowEmptyValue": True}
    schema = schemas[id(param.kind)]
    if param.repeats:
        schema = {"type": "array", "items": schema}
    return out | {"schema": schema}


def _content(kind: Any, schemas: _Schemas) -> dict[str, Any]:
    """Return the schema of a body for each of its media types."""
    if isinstance(kind, tuple):
        return {media: found for each in kind for media, found in _content(each, schemas).items()}
    if isinstance(kind, AnyOf):
        choices = [schemas[id(each)] for each in kind.kinds]
        return {"application/json": {"schema": {"anyOf": choices}}}
    if isinstance(kind, Raw):
        text = {"schema": {"type": "string"}} if kind.media.startswith("text/") else {}
        return {kind.media: text}
    return {"application/json": {"schema": schemas[id(kind)]}}


def _responses(each: Operation, schemas: _Schemas) -> dict[str, Any]:
    """Return the responses by status: success, the common errors, and the operation's own ones."""
    done: dict[str, Any] = {"description": "done"}
    if each.answer is not None:
        done["content"] = _content(each.answer, schemas)
    if each.reads:
        done["headers"] = {name: {"$ref": f"#/components/headers/{name}"} for name in _READ_HEADERS}
    out: dict[str, Any] = {"200": done}
    refused = {400, 429, 500} if each.reads else {400, 500}
    if each.body is not None:
        refused |= {413}
    for status in refused:
        out[str(status)] = {"$ref": f"#/components/responses/{status}"}
    for status, described in each.also.items():
        out[str(status)] = (
            {"description": described, "content": _TEXT}
            if isinstance(described, str)
            else {"description": "refused", "content": _content(described, schemas)}
        )
    return dict(sorted(out.items()))

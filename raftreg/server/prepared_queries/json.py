"""JSON objects of prepared queries. Pure.

See https://developer.hashicorp.com/consul/api-docs/query.
"""

from collections.abc import Mapping
from typing import Any, Final, NotRequired, TypedDict

from raftreg.core.access.records import stored_secret
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.model import PreparedQuery, QueryFailover, QueryService, QueryTarget, QueryTemplate
from raftreg.schema.catalog.json import HealthEntryJson
from raftreg.schema.fields import Unlisted, meta_of, name_of
from raftreg.server.prepared_queries.templates import check_template

BODY_BYTES_MAX: Final = 64 * 1024
LIST_ITEMS_MAX: Final = 256
TEXT_BYTES_MAX: Final = 4096
NEAREST_N_MAX: Final = 1 << 31
#: Replaces tokens in responses, as in Consul.
REDACTED: Final = "<hidden>"


class TargetJson(TypedDict, total=False):
    """A service or datacenter to try next."""

    Service: str
    Datacenter: str
    Peer: str
    PeerName: Unlisted[str]


class FailoverJson(TypedDict):
    """Targets to try if the service has no healthy instance here."""

    NearestN: int
    Datacenters: list[str] | None
    Targets: NotRequired[list[TargetJson] | None]


class QueryServiceJson(TypedDict):
    """The service of a query, and conditions for its instances."""

    Service: str
    Failover: FailoverJson
    OnlyPassing: bool
    IgnoreCheckIDs: list[str] | None
    Near: str
    Tags: list[str] | None
    NodeMeta: dict[str, str] | None
    ServiceMeta: dict[str, str] | None
    Connect: bool


class TemplateJson(TypedDict):
    """Settings that let a query match all names with its name as a prefix."""

    Type: str
    Regexp: str
    RemoveEmptyTags: bool


class QueryDnsJson(TypedDict):
    """DNS settings of a query."""

    TTL: str


class QueryJson(TypedDict):
    """A prepared query. Its token is replaced by `<hidden>`."""

    ID: str
    Name: str
    Session: str
    Token: str
    Template: TemplateJson
    Service: QueryServiceJson
    DNS: QueryDnsJson
    CreateIndex: int
    ModifyIndex: int


class FailoverBody(TypedDict, total=False):
    """Like `FailoverJson`; all fields are optional."""

    NearestN: int
    Datacenters: list[str] | None
    Targets: list[TargetJson] | None


class QueryServiceBody(TypedDict):
    """Like `QueryServiceJson`; all fields but the name are optional."""

    Service: str
    Failover: NotRequired[FailoverBody]
    OnlyPassing: NotRequired[bool]
    IgnoreCheckIDs: NotRequired[list[str] | None]
    Near: NotRequired[str]
    Tags: NotRequired[list[str] | None]
    NodeMeta: NotRequired[dict[str, str] | None]
    ServiceMeta: NotRequired[dict[str, str] | None]
    Connect: NotRequired[bool]
    SamenessGroup: NotRequired[Unlisted[str]]


class TemplateBody(TypedDict, total=False):
    """Like `TemplateJson`; all fields are optional."""

    Type: str
    Regexp: str
    RemoveEmptyTags: bool


class QueryBody(TypedDict):
    """A prepared query in a request."""

    Service: QueryServiceBody
    Name: NotRequired[str]
    Session: NotRequired[str]
    Token: NotRequired[str]
    Template: NotRequired[TemplateBody]
    DNS: NotRequired[QueryDnsJson]
    ID: NotRequired[Unlisted[str]]
    Datacenter: NotRequired[Unlisted[str]]


class QueryNames(TypedDict, total=False):
    """The fields of a `QueryBody` by which permissions are checked before the rest is read."""

    Datacenter: str
    Name: str
    Template: TemplateBody


class ExplainJson(TypedDict):
    """The prepared query that matches a name, rendered for it."""

    Query: QueryJson


class ExecuteJson(TypedDict):
    """Result of a prepared query."""

    Service: str
    Nodes: list[HealthEntryJson]
    DNS: QueryDnsJson
    Datacenter: str
    Failovers: int


# -- requests --------------------------------------------------------------------------------------


def query_of(body: QueryBody, query_id: str) -> PreparedQuery:
    """Read a prepared query.

    Args:
        body: The body.
        query_id: Id of the query.

    Raises:
        InvalidRequest: The query is invalid.
    """
    token = body.get("Token", "")
    if token == REDACTED:
        raise _invalid(
            f"Bad Token '{REDACTED}', it looks like a query definition with a redacted token was "
            "submitted"
        )
    query = PreparedQuery(
        id=query_id,
        name=name_of(body.get("Name", ""), "query name"),
        session=name_of(body.get("Session", ""), "session ID"),
        token=stored_secret(name_of(token, "token")) if token else "",
        template=_template(body.get("Template", {})),
        service=_service(body["Service"]),
        dns_ttl=_ttl(body["DNS"]["TTL"] if "DNS" in body else ""),
    )
    check_template(query)
    return query


def ttl_s(query: PreparedQuery) -> float | None:
    """Return the TTL of DNS answers in seconds; None if the query does not set it."""
    return parse_duration(query.dns_ttl) if query.dns_ttl else None


def _invalid(reason: str) -> InvalidRequest:
    return InvalidRequest(f"Invalid prepared query: {reason}")


def _template(body: TemplateBody) -> QueryTemplate:
    """Read the template settings. Without them the query is no template."""
    return QueryTemplate(
        type=body.get("Type", ""),
        regexp=_text(body, "Regexp"),
        remove_empty_tags=body.get("RemoveEmptyTags", False),
    )


def _service(body: QueryServiceBody) -> QueryService:
    """Read the service and the conditions for its instances. Only the name is required."""
    name = _text(body, "Service")
    if not name:
        raise _invalid("Must provide a Service name to query")
    if body.get("SamenessGroup"):
        raise _invalid("SamenessGroup is not supported: use Failover.Datacenters")
    return QueryService(
        service=name,
        failover=_failover(body.get("Failover", {})),
        only_passing=body.get("OnlyPassing", False),
        ignore_check_ids=_texts(body, "IgnoreCheckIDs"),
        near=_text(body, "Near"),
        tags=_texts(body, "Tags"),
        node_meta=meta_of(body.get("NodeMeta") or {}, "Node"),
        service_meta=meta_of(body.get("ServiceMeta") or {}, "Service"),
        connect=body.get("Connect", False),
    )


def _failover(body: FailoverBody) -> QueryFailover:
    """Read the failover targets: either `Targets`, or `NearestN` and `Datacenters`."""
    nearest_n = body.get("NearestN", 0)
    if nearest_n < 0:
        raise _invalid(f"Bad NearestN '{nearest_n}', must be >= 0")
    if nearest_n >= NEAREST_N_MAX:
        raise _invalid(f"Bad NearestN '{nearest_n}', must be below {NEAREST_N_MAX}")
    failover = QueryFailover(
        nearest_n=nearest_n,
        datacenters=_texts(body, "Datacenters"),
        targets=tuple(_target(item) for item in _items(body, "Targets")),
    )
    if failover.targets and (failover.nearest_n or failover.datacenters):
        raise _invalid("Targets cannot be used with NearestN or Datacenters")
    return failover


def _target(body: TargetJson) -> QueryTarget:
    return QueryTarget(
        service=_text(body, "Service"),
        datacenter=_text(body, "Datacenter"),
        peer=_text(body, "Peer") or _text(body, "PeerName"),
    )


def _ttl(text: str) -> str:
    """Return the TTL for DNS as it was written, once it is known to be valid; "" without one."""
    if not text:
        return ""
    try:
        seconds = parse_duration(text)
    except InvalidRequest as error:
        raise _invalid(f"Bad DNS TTL '{text[:64]}': {error.message}") from error
    if seconds < 0:
        raise _invalid(f"DNS TTL '{text[:64]}', must be >=0")
    return text


def _text(body: Mapping[str, Any], name: str) -> str:
    """Return a text of limited length; "" without one."""
    text: str = body.get(name, "")
    if len(text.encode()) > TEXT_BYTES_MAX:
        raise _invalid(f"{name} is longer than {TEXT_BYTES_MAX} bytes")
    return text


def _items(body: Mapping[str, Any], name: str) -> list[Any]:
    """Return a list of limited length; empty without one."""
    items: list[Any] = body.get(name, [])
    if len(items) > LIST_ITEMS_MAX:
        raise _invalid(f"{name} holds {len(items)} items, at most {LIST_ITEMS_MAX} are allowed")
    return items


def _texts(body: Mapping[str, Any], name: str) -> tuple[str, ...]:
    """Return a list of texts. Their number and lengths are limited."""
    texts = tuple(_items(body, name))
    if any(len(text.encode()) > TEXT_BYTES_MAX for text in texts):
        raise _invalid(f"{name} holds a text of more than {TEXT_BYTES_MAX} bytes")
    return texts


# -- responses -------------------------------------------------------------------------------------


def query_json(query: PreparedQuery) -> QueryJson:
    """Return a prepared query."""
    return {
        "ID": query.id,
        "Name": query.name,
        "Session": query.session,
        "Token": REDACTED if query.token else "",
        "Template": {
            "Type": query.template.type,
            "Regexp": query.template.regexp,
            "RemoveEmptyTags": query.template.remove_empty_tags,
        },
        "Service": _service_json(query.service),
        "DNS": {"TTL": query.dns_ttl},
        "CreateIndex": query.create_index,
        "ModifyIndex": query.modify_index,
    }


def _service_json(service: QueryService) -> QueryServiceJson:
    return {
        "Service": service.service,
        "Failover": _failover_json(service.failover),
        "OnlyPassing": service.only_passing,
        "IgnoreCheckIDs": list(service.ignore_check_ids) or None,
        "Near": service.near,
        "Tags": list(service.tags) or None,
        "NodeMeta": service.node_meta or None,
        "ServiceMeta": service.service_meta or None,
        "Connect": service.connect,
    }


def _failover_json(failover: QueryFailover) -> FailoverJson:
    out: FailoverJson = {
        "NearestN": failover.nearest_n,
        "Datacenters": list(failover.datacenters) or None,
    }
    if failover.targets:
        out["Targets"] = [
            {"Service": one.service, "Datacenter": one.datacenter, "Peer": one.peer}
            for one in failover.targets
        ]
    return out

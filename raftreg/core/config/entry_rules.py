"""Validation of one configuration entry by itself, without regard to other entries.

The types in `raftreg.core.config.entries` define fields and their types. The rules here cover the
rest: required fields, fields that exclude each other, and ranges. Rules and error texts follow
Consul's documentation of each kind
(https://developer.hashicorp.com/consul/docs/connect/config-entries).
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from raftreg.core.config import access_rules, gateway_rules, routing_rules
from raftreg.core.config.common_rules import BadEntry, require
from raftreg.core.config.entries import SERVICE_INTENTIONS, SERVICE_RESOLVER, SERVICE_ROUTER
from raftreg.core.config.entry_table import GLOBAL, schema_error
from raftreg.core.former_rules import NO_FORMER_RULES, FormerRules
from raftreg.core.results import quoted
from raftreg.model import META_KEY_CHARS_MAX, META_PAIRS_MAX, META_VALUE_CHARS_MAX, ConfigEntry

NAME_CHARS_MAX = 1024
#: Kinds that have a single entry, with its name.
ONLY_NAMES: Final = {"proxy-defaults": GLOBAL, "mesh": "mesh", "exported-services": "default"}
_TIMEOUTS: Final = frozenset({"RequestTimeout", "IdleTimeout"})


def entry_refusal(entry: ConfigEntry, former: FormerRules = NO_FORMER_RULES) -> str | None:
    """Check an entry of a known kind.

    Args:
        entry: The entry.
        former: The rules of the log that is replayed.

    Returns:
        The reason why the entry is invalid; None if it is valid.
    """
    text = schema_error(entry)
    if text is not None:
        return text
    try:
        _check_common_fields(entry)
        rule = _RULES.get(entry.kind)
        if entry.kind == SERVICE_INTENTIONS and former.no_source_peers:
            rule = partial(access_rules.check_intentions, peers=False)
        if rule is not None:
            body = entry.body
            if not former.no_negative_timeouts:
                body = _without_unlimited(entry.kind, body)
            rule(entry.name, body)
    except BadEntry as error:
        return str(error)
    return None


def _check_common_fields(entry: ConfigEntry) -> None:
    """Check the name and the metadata."""
    only = ONLY_NAMES.get(entry.kind)
    require(
        only in (None, entry.name),
        f'Name: invalid name ({quoted(entry.name)}), only "{only}" is supported',
    )
    require(len(entry.name) <= NAME_CHARS_MAX, f"Name is longer than {NAME_CHARS_MAX} characters")
    meta: Mapping[str, str] = entry.body.get("Meta", {})
    require(len(meta) <= META_PAIRS_MAX, f"Meta holds more than {META_PAIRS_MAX} pairs")
    for key, value in meta.items():
        require(
            0 < len(key) <= META_KEY_CHARS_MAX and len(value) <= META_VALUE_CHARS_MAX,
            f"Meta: keys have 1 to {META_KEY_CHARS_MAX} characters, values at most "
            f"{META_VALUE_CHARS_MAX}",
        )


def _without_unlimited(kind: str, body: dict[str, Any]) -> dict[str, Any]:
    """Return a body without negative timeouts, which are valid and mean "no limit".

    Only `RequestTimeout` and `IdleTimeout` may be negative; a negative `ConnectTimeout` stays in
    the body and is refused. Bodies may have unknown fields of any type, so only the fields of the
    kind are read.
    """
    if kind == SERVICE_RESOLVER:
        return _limited(body)
    if kind == SERVICE_ROUTER:
        routes = body.get("Routes", ())
        changed = [
            {**each, "Destination": _limited(each.get("Destination", {}))} for each in routes
        ]
        return {**body, "Routes": changed}
    return body


def _limited(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields without negative timeouts."""
    return {
        name: value
        for name, value in fields.items()
        if not (name in _TIMEOUTS and str(value).startswith("-"))
    }


_RULES: Final[Mapping[str, Callable[[str, Any], None]]] = {
    "proxy-defaults": routing_rules.check_proxy_defaults,
    "service-defaults": routing_rules.check_service_defaults,
    "service-router": routing_rules.check_router,
    "service-splitter": routing_rules.check_splitter,
    "service-resolver": routing_rules.check_resolver,
    "ingress-gateway": gateway_rules.check_ingress_gateway,
    "terminating-gateway": gateway_rules.check_terminating_gateway,
    "service-intentions": access_rules.check_intentions,
    "api-gateway": gateway_rules.check_api_gateway,
    "tcp-route": gateway_rules.check_tcp_route,
    "jwt-provider": access_rules.check_jwt_provider,
    "inline-certificate": gateway_rules.check_inline_certificate,
}

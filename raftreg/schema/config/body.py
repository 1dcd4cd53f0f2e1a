"""Reader for configuration entries in requests. Pure.

The names of fields may be in any letter case (see `raftreg.schema.bodies`); the result has those of
`raftreg.core.config.entries`. Keys of maps (metadata, names of subsets) and everything below
`Config` and similar fields stay unchanged.
"""

from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, Final

import msgspec

from raftreg.core.config.entries import (
    KINDS,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
)
from raftreg.core.config.entry_rules import ONLY_NAMES
from raftreg.core.patterns import ENTRY_INSTRUCTIONS_MAX, pattern_budget
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.model import ConfigEntry
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.config.unapplied import refuse_restrictions
from raftreg.schema.fields import fold
from raftreg.schema.filter import Predicate, compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY, Struct, fields_of
from raftreg.schema.near_names import did_you_mean

ENTRY_BYTES_MAX: Final = 256 * 1024
_TENANCY: Final = ("Namespace", "Partition")
#: Proxies treat `udp` as TCP.
_PROTOCOLS: Final = ("tcp", "udp", "http", "http2", "grpc")
#: Kinds whose `Status` Consul computes. Its clients send the field back.
_WITH_STATUS: Final = ("api-gateway", "http-route", "tcp-route")
#: Consul's names in the TLS settings of an API gateway, and those of all other kinds.
_TLS_NAMES: Final = {"minversion": "TLSMinVersion", "maxversion": "TLSMaxVersion"}


def config_entry(obj: object, *, is_new: bool = True) -> ConfigEntry:
    """Read an entry.

    Args:
        obj: The decoded body.
        is_new: Refuse an entry that would allow more than it names.

    Raises:
        InvalidRequest: The entry is invalid.
        TooLarge: The entry has more than `ENTRY_BYTES_MAX` bytes.
    """
    if not isinstance(obj, dict):
        raise InvalidRequest("Request decode failed: the body must be a JSON object")
    named = {fold(key): value for key, value in obj.items()}
    found = _kind(named.get("kind"))
    name = str(named.get("name") or ONLY_NAMES.get(found, ""))
    if not name:
        raise InvalidRequest(f"Request decode failed: {found}: Name is required")
    obj = _as_stored(found, obj)
    try:
        with pattern_budget(ENTRY_INSTRUCTIONS_MAX):
            body: dict[str, Any] = convert(KINDS[found], obj, Rules.WEAK)
            _normalize(found, body)
        if is_new:
            refuse_restrictions(found, {**body, "Name": name})
        if is_new and found == SERVICE_INTENTIONS:
            _refuse_second_spelling(body.get("Sources", ()))
    except InvalidRequest as error:
        raise InvalidRequest(f"{found} {quoted(name)}: {error.message}") from error
    if body.pop("Kind") != found:
        raise InvalidRequest(f"Request decode failed: Kind must be {found!r}")
    body.pop("Name", None)
    entry = ConfigEntry(kind=found, name=name, body=body)
    size = len(msgspec.json.encode(body))
    if size > ENTRY_BYTES_MAX:
        raise TooLarge(f"{found} {name!r} has {size} bytes, more than {ENTRY_BYTES_MAX}")
    return entry


def _refuse_second_spelling(sources: Iterable[Mapping[str, Any]]) -> None:
    """Refuse two sources that differ only in letter case: one of them would never decide."""
    first: dict[tuple[str, str], str] = {}
    for at, source in enumerate(sources):
        name = source.get("Name", "")
        if first.setdefault((name.lower(), source.get("Peer", "").lower()), name) != name:
            raise InvalidRequest(
                f"Sources[{at}] defines {quoted(name)} more than once: letter case does not matter"
            )


def known_kind(kind: str) -> str:
    """Return the kind unchanged if it exists.

    Raises:
        InvalidRequest: It does not exist.
    """
    if kind not in KINDS:
        hint = did_you_mean(kind, KINDS) or f"; known kinds: {', '.join(KINDS)}"
        raise InvalidRequest(f"invalid config entry kind: {kind[:64]!r}{hint}")
    return kind


def entry_filter(kind: str, expression: str) -> Predicate:
    """Compile a `?filter` for entries of a kind.

    Raises:
        InvalidRequest: The expression is invalid, or selects an unknown field.
    """
    return compile_filter(expression, _filter_fields(kind))


@cache
def _filter_fields(kind: str) -> Struct:
    return fields_of(KINDS[kind])


def _kind(value: object) -> str:
    """Check the kind in a body: it must be given and known."""
    if not isinstance(value, str) or not value:
        raise InvalidRequest(
            "Request decode failed: Payload does not contain a Kind key at the top level"
        )
    return known_kind(value)


def _as_stored(kind: str, obj: dict[str, Any]) -> dict[str, Any]:
    """Return a body without `Status`, and with the names of TLS settings of the other kinds."""
    if kind in _WITH_STATUS:
        obj = {key: value for key, value in obj.items() if fold(key) != "status"}
    return dict(_with_tls_names(obj, ("listeners", "tls"))) if kind == "api-gateway" else obj


def _with_tls_names(value: Any, path: tuple[str, ...]) -> Any:
    """Return a value in which the objects at a path of folded names have `_TLS_NAMES`."""
    if isinstance(value, list):
        return [_with_tls_names(item, path) for item in value]
    if not isinstance(value, dict):
        return value
    if not path:
        return {_TLS_NAMES.get(fold(key), key): item for key, item in value.items()}
    return {
        key: _with_tls_names(item, path[1:]) if fold(key) == path[0] else item
        for key, item in value.items()
    }


def _normalize(kind: str, body: dict[str, Any]) -> None:
    """Check and normalize a body by rules that types can't express."""
    for field in _TENANCY:
        if body.pop(field, "default") != "default":
            raise InvalidRequest(f'{field}: there is only "default"')
    if kind == SERVICE_RESOLVER:
        _check_filters(body)
    elif kind in {SERVICE_DEFAULTS, PROXY_DEFAULTS}:
        _normalize_protocol(body)


def _check_filters(body: Mapping[str, Any]) -> None:
    """Check the filters of a resolver's subsets, which select health entries."""
    for name, subset in body.get("Subsets", {}).items():
        try:
            compile_filter(subset.get("Filter", ""), HEALTH_ENTRY)
        except InvalidRequest as error:
            raise InvalidRequest(
                f"Subsets[{name!r}].Filter: Filter for subset {name!r} is not a valid "
                f"expression: {error.message}"
            ) from error


def _normalize_protocol(body: dict[str, Any]) -> None:
    """Check the protocol of a service, and write it in lower case."""
    for holder, name in ((body, "Protocol"), (body.get("Config", {}), "protocol")):
        if not (value := holder.get(name)):
            continue
        holder[name] = str(value).lower()
        if holder[name] not in _PROTOCOLS:
            where = name if holder is body else f"Config.{name}"
            raise InvalidRequest(
                f"{where}: {quoted(str(value))} is none of {', '.join(_PROTOCOLS)}"
            )

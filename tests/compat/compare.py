"""Comparison of the responses of two registries, without ids, times and indexes."""

import re
from collections.abc import Iterator
from typing import Any

import msgspec

from tests.compat.requests import Request
from tests.compat.sides import Answer, Side

_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)")
#: Output of a new check, which may have run or not.
_PROBED = re.compile(r"^(dial tcp|GET|POST) .*refused( \(failure .*)?$", re.IGNORECASE)
_MODIFIED = re.compile(r"modify index \d+")
_INDEXES = {"CreateIndex", "ModifyIndex", "Index", "SessionIndex"}
#: Headers of which the values are compared, and those of which only the presence is.
_VALUES = ("x-consul-knownleader", "x-consul-reason")
_PRESENCE = ("x-consul-index", "x-consul-lastcontact", "x-consul-contenthash")
#: Compared where the request says so: what is cached depends on earlier requests.
_CACHE = ("x-cache", "age")

#: Fields that are never compared, with the reason.
_PASSED_OVER = {
    "ContentHash": "each side has its own hash function",
    "Type": "of a check: Consul 1.8 has it in some responses, newer versions and raftreg in all",
    **dict.fromkeys(
        ("non_voter", "raft_version", "version", "raftreg-http"),
        "metadata of the service `consul`",
    ),
    **dict.fromkeys(
        ("serf_protocol_current", "serf_protocol_max", "serf_protocol_min"), "there is no gossip"
    ),
    "Namespace": "Consul 1.8 adds the default one",
    "LTime": "of an event: a logical clock",
    "Hash": "of an intention",
    "lan_ipv4": "Consul adds tagged addresses that were not registered",
    "wan_ipv4": "as `lan_ipv4`",
}
#: Fields of a sidecar's alias check, which follows its service with a delay on both sides.
_OF_ALIAS = ("Status", "Output")
#: Fields of newer versions of Consul, or of raftreg alone.
_NEWER = {
    *("ConnectTimeout", "Datacenter", "Default", "Interval", "Partition", "Timeout"),
    *("ClockAheadS", "PrivateKeyBits", "PrivateKeyType", "RootCertTTL"),
}
#: Values that mean the same as a missing field.
_UNSET = (None, "", "0s", 0, [], {})

ABSENT = "(absent)"


def differences(
    sides: tuple[Side, Side], request: Request, answers: tuple[Answer, Answer]
) -> Iterator[str]:
    """Compare two responses.

    Args:
        sides: Consul and raftreg.
        request: The request. Headers of writes are not compared, since raftreg adds the index.
            Error texts are compared if `request.exact` is set.
        answers: Responses of the two sides.

    Yields:
        A line for each difference, with its place, Consul's value and raftreg's. The place is
        `status`, `header NAME`, or `body` with a path, such as `body.0.Node.Meta`.
    """
    left, right = (
        plain(side, request, answer) for side, answer in zip(sides, answers, strict=True)
    )
    if (left["status"], right["status"]) == (500, 400) and not request.exact:
        return  # invalid input: raftreg's status tells clients not to retry
    if left["status"] != right["status"]:
        yield f"status: {_told(left['status'], right['status'])}"
    else:
        yield from _unequal("", left, right)


def plain(side: Side, request: Request, answer: Answer) -> dict[str, Any]:
    """Return a response without the parts that always differ between the sides."""
    kind = answer.headers.get("content-type", "").partition(";")[0]
    if answer.status >= 400 and kind != "application/json" and not request.exact:
        return {"status": answer.status}
    if 300 <= answer.status < 400:
        return {"status": answer.status, "header location": answer.headers["location"]}
    found: dict[str, Any] = {"status": answer.status}
    if answer.body:
        found["header content-type"] = kind
    if request.method == "GET" and answer.status < 400:
        heads = {name: answer.headers.get(name) for name in _VALUES}
        present = _PRESENCE + _CACHE if request.exact else _PRESENCE
        heads |= {name: "present" for name in present if name in answer.headers}
        found |= {f"header {name}": value for name, value in heads.items() if value}
    body = _plain_value(side, "", _decoded(kind, answer.body))
    found["body"] = _sorted(body) if request.unordered else body
    return found


def _decoded(kind: str, body: bytes) -> Any:
    if kind == "application/json" and body:
        return msgspec.json.decode(body)
    return body.decode("utf-8", "backslashreplace").rstrip("\n")


def _sorted(value: Any) -> Any:
    if isinstance(value, list):
        return sorted(
            map(_sorted, value), key=lambda each: msgspec.json.encode(each, order="sorted")
        )
    if isinstance(value, dict):
        return {name: _sorted(each) for name, each in value.items()}
    return value


def _plain_value(side: Side, key: str, value: Any) -> Any:
    match value:
        case dict():
            passed_over = {*_PASSED_OVER, *(_OF_ALIAS if _is_alias(value) else ())}
            return {
                plain_text(side, name): _plain_value(side, name, each)
                for name, each in value.items()
                if name not in passed_over
            }
        case list():
            return [_plain_value(side, key, each) for each in value]
        case str():
            return plain_text(side, value)
        case None if key.endswith("Tags"):
            return []  # Consul returns null for catalog registrations, [] for those of agents
        case int() if key in _INDEXES and value:
            return "<index>"
        case _:
            return value


def _is_alias(row: dict[str, Any]) -> bool:
    return str(row.get("Name")).startswith("Connect Sidecar Aliasing")


def plain_text(side: Side, text: str) -> str:
    """Replace ids, times and the address of a side in a text."""
    for name, value in side.kept.items():
        text = text.replace(value, f"<{name}>")
    # Since 1.11 discovery chains name a partition: "web.default.default.dc1".
    text = text.replace(side.host, "<host>").replace(".default.default", ".default")
    text = _MODIFIED.sub("modify index <index>", _PROBED.sub("", text))
    return _TIME.sub("<time>", _UUID.sub("<uuid>", text))


def _unequal(place: str, real: Any, ours: Any) -> Iterator[str]:
    if isinstance(real, dict) and isinstance(ours, dict):
        for name in sorted(real.keys() | ours.keys()):
            below = f"{place}.{name}" if place else name
            if name in real and name in ours:
                yield from _unequal(below, real[name], ours[name])
            elif not _may_be_left_out(name, real.get(name), ours.get(name)):
                yield f"{below}: {_told(real.get(name, ABSENT), ours.get(name, ABSENT))}"
    elif isinstance(real, list) and isinstance(ours, list) and len(real) == len(ours):
        for number, pair in enumerate(zip(real, ours, strict=True)):
            yield from _unequal(f"{place}.{number}", *pair)
    elif real != ours:
        yield f"{place}: {_told(real, ours)}"


def _may_be_left_out(name: str, real: Any, ours: Any) -> bool:
    """Return whether a field is unset on both sides, or exists only in raftreg."""
    extra = name in _NEWER or name.startswith("header ")
    return _is_unset(real) and (_is_unset(ours) or extra)


def _is_unset(value: Any) -> bool:
    return value in _UNSET or (isinstance(value, dict) and all(map(_is_unset, value.values())))


def _told(real: Any, ours: Any) -> str:
    return f"consul {_short(real)}, raftreg {_short(ours)}"


def _short(value: Any) -> str:
    text = value if value == ABSENT else repr(value)
    return text if len(text) < 400 else f"{text[:400]}…"

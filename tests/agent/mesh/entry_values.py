"""Random configuration entries, generated from their type definitions."""

from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from hypothesis import strategies as st

from raftreg.core.config.entries import (
    KINDS,
    OF_THE_MESH,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_SPLITTER,
    access,
    routing,
)
from raftreg.core.config.entries.common import DURATION, HeaderMatch, QueryMatch
from raftreg.core.config.entries.resilience import Resilience
from raftreg.core.config.entries.settings import LEAST_S, MOST_S
from raftreg.durations import format_duration

SERVICES: Final = ("a", "b")
FIELDS_MAX: Final = 3
#: Texts that mean something in a field of that name; others are drawn from few letters.
TEXTS: Final[dict[str, tuple[str, ...]]] = {
    "Namespace": ("", "default"),
    "Partition": ("", "default"),
    "Peer": ("",),
    "SamenessGroup": ("",),
    "Service": ("", *SERVICES),
    "ServiceSubset": ("", "v1"),
    "DefaultSubset": ("", "v1"),
    "Subset": ("", "v1"),
    "Protocol": ("", "http", "http", "http", "grpc", "tcp", "HTTP", "odd"),
    "protocol": ("http",),
    "Filter": ("", "Service.Meta.v == 1", "v1 in Service.Tags", "Checks.Status == passing"),
    "PathExact": ("", "/", "/x"),
    "PathPrefix": ("", "/", "/x/"),
    "PathRegex": ("", "/[ab]+", ".*"),
    "PrefixRewrite": ("", "/", "/y"),
    "Regex": ("", "[ab]+", "^x$"),
    "Until": ("2030-01-01T00:00:00+01:00", "2001-01-01T00:00:00Z"),
    "RetryOn": ("5xx", "reset", "connect-failure", "gateway-error", "unavailable"),
    "Methods": ("GET", "POST"),
    "Sources": SERVICES,
}
#: Keys of maps, likewise.
KEYS: Final[dict[str, tuple[str, ...]]] = {"Subsets": ("v1",), "Failover": ("*", "v1")}
_ACTIONS: Final = st.sampled_from(["allow", "deny"])


def _matching(*kinds: str) -> st.SearchStrategy[Any]:
    """Generate a condition on a named value: exactly one of these fields, and its options."""
    texts = st.sampled_from(["x", "[ab]+"])
    condition = st.builds(
        lambda kind, text: {kind: True if kind == "Present" else text},
        st.sampled_from(kinds),
        texts,
    )
    reading = st.fixed_dictionaries({}, optional={"Invert": st.booleans()})
    named = st.fixed_dictionaries({"Name": st.sampled_from(["x-a", "X-B"])})
    parts = [named, condition] if len(kinds) == 3 else [named, condition, reading]
    return st.tuples(*parts).map(_merged)


def _merged(parts: tuple[dict[str, Any], ...]) -> dict[str, Any]:
    return {name: value for part in parts for name, value in part.items()}


def _intention() -> st.SearchStrategy[Any]:
    """Generate a source with an action, or with permissions for requests."""
    http = values(access.HTTPPermission).filter(lambda match: any(match.values()))
    permission = st.fixed_dictionaries({"Action": _ACTIONS, "HTTP": http})
    verdict = st.one_of(
        st.builds(lambda action: {"Action": action}, _ACTIONS),
        st.builds(lambda rows: {"Permissions": rows}, st.lists(permission, min_size=1, max_size=2)),
    )
    named = st.fixed_dictionaries({"Name": st.sampled_from(["*", *SERVICES])})
    return st.tuples(named, verdict).map(_merged)


def _splits() -> st.SearchStrategy[Any]:
    """Generate one or two splits whose weights add up to 100."""
    leg = values(routing.Split)
    return st.lists(leg, min_size=1, max_size=2).map(
        lambda legs: [{**each, "Weight": 100 / len(legs)} for each in legs]
    )


def body(kind: str) -> st.SearchStrategy[Any]:
    """Generate the body of an entry, which often obeys the rules of its kind."""
    if kind == SERVICE_INTENTIONS:
        return st.fixed_dictionaries({"Sources": st.lists(_intention(), min_size=1, max_size=2)})
    if kind == SERVICE_SPLITTER:
        return st.fixed_dictionaries({"Splits": _splits()})
    if kind in (PROXY_DEFAULTS, SERVICE_DEFAULTS):
        groups = get_type_hints(Resilience, include_extras=True)
        alone = [st.fixed_dictionaries({name: values(groups[name], name)}) for name in groups]
        block = st.fixed_dictionaries({"Raftreg": st.one_of(alone)})
        return st.one_of(values(KINDS[kind]), block)
    return values(KINDS[kind])


def values(shape: Any, field: str = "") -> st.SearchStrategy[Any]:
    """Generate a value that a type allows in a field with this name."""
    if is_typeddict(shape):
        return _object(shape)
    origin, arguments = get_origin(shape), get_args(shape)
    if origin is Annotated:
        return _bounded(arguments[0], arguments[1:], field)
    if origin is Literal:
        return st.sampled_from(arguments)
    if origin is list:
        return st.lists(values(arguments[0], field), max_size=2)
    if origin is dict:
        keys = st.sampled_from(KEYS.get(field, ("x-a", "b")))
        return st.dictionaries(keys, values(arguments[1], field), max_size=2)
    if shape is str:
        return st.sampled_from(TEXTS.get(field, ("", "x")))
    plain = {
        bool: st.booleans(),
        float: st.sampled_from([0.0, 0.5, 100.0, 1e12]),
        int: st.sampled_from([0, 1, 70_000]),
    }
    return plain.get(shape, st.just("x"))


def _object(shape: Any) -> st.SearchStrategy[Any]:
    """Generate some fields of an object.

    With all fields, one invalid field would hide the others.
    """
    if shape is HeaderMatch:
        return _matching("Present", "Exact", "Prefix", "Suffix", "Contains", "Regex")
    if shape is QueryMatch:
        return _matching("Present", "Exact", "Regex")
    hints = get_type_hints(shape, include_extras=True)
    fields = {name: values(_bare(hint), name) for name, hint in hints.items()}
    some = st.lists(st.sampled_from(sorted(fields)), max_size=FIELDS_MAX, unique=True)
    return some.flatmap(lambda names: st.fixed_dictionaries({n: fields[n] for n in names}))


def _bounded(inner: Any, notes: tuple[Any, ...], field: str) -> st.SearchStrategy[Any]:
    """Generate numbers and durations at their bounds and between them."""
    for note in notes:
        extra = note.extra or {}
        if LEAST_S in extra:
            spans = st.sampled_from([extra[LEAST_S], extra[LEAST_S] + 1e-6, 1.0, extra[MOST_S]])
            return spans.map(format_duration)
        if DURATION in extra:
            return st.sampled_from(["", "0s", "1ns", "10s", "87600h", "-1s"])
        if note.ge is not None:
            whole = st.sampled_from([note.ge, note.ge + 1, (note.ge + note.le) // 2, note.le])
            return whole.map(inner) if inner in (int, float) else whole
    return values(inner, field)


def _bare(hint: Any) -> Any:
    """Return a type without `Required`."""
    origin = get_origin(hint)
    is_marked = getattr(origin, "_name", None) in {"Required", "NotRequired"}
    return get_args(hint)[0] if is_marked else hint


_NAMES: Final = {PROXY_DEFAULTS: ("global",), SERVICE_INTENTIONS: (*SERVICES, "*")}
#: Entries as they are sent, of the kinds that proxies work by.
entries: Final = st.one_of(
    [
        st.builds(
            lambda kind, name, fields: {**fields, "Kind": kind, "Name": name},
            st.just(kind),
            st.sampled_from(_NAMES.get(kind, SERVICES)),
            body(kind),
        )
        for kind in OF_THE_MESH
        if kind in KINDS
    ]
)

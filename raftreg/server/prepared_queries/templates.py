"""Templates of prepared queries, which are filled with the requested name. Pure.

`${name.full}`, `${name.prefix}`, `${name.suffix}`, `${match(N)}` and `${agent.segment}` are
replaced (https://developer.hashicorp.com/consul/api-docs/query#prepared-query-templates); `$${` is
an escaped `${`. All other expressions of Consul's interpolation language (HIL) are refused when the
query is written, so that executing it can't fail.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from raftreg.core.patterns import check_pattern, search
from raftreg.errors import InvalidRequest
from raftreg.model import PreparedQuery, QueryFailover, QueryService, QueryTarget

NAME_PREFIX_MATCH: Final = "name_prefix_match"
#: Longer rendered texts are cut.
RENDERED_CHARS_MAX: Final = 4096

_PIECE = re.compile(r"\$\$\{|\$\{([^}]*)\}|\$\{")
_MATCH = re.compile(r"match\(\s*([0-9]{1,9})\s*\)")
_NAMES: Final = ("name.full", "name.prefix", "name.suffix", "agent.segment")

#: Renders one text. The arguments are its path in the query and the text.
_Fill = Callable[[str, str], str]


class _Values(msgspec.Struct, frozen=True):
    """Values of the expressions in one rendering."""

    named: dict[str, str]
    matches: Sequence[str]

    def value(self, expression: str) -> str | None:
        """Return the value of an expression; None if it is unknown."""
        expression = expression.strip()
        match = _MATCH.fullmatch(expression)
        if match is None:
            return self.named.get(expression)
        number = int(match[1])
        return self.matches[number] if number < len(self.matches) else ""


def check_template(query: PreparedQuery) -> None:
    """Check that a query can be rendered for any name.

    Raises:
        InvalidRequest: The type, the regular expression or a text is invalid.
    """
    template = query.template
    if not template.type:
        return
    if template.type != NAME_PREFIX_MATCH:
        raise InvalidRequest(f"Bad Template.Type '{template.type[:64]}'")
    if template.regexp:
        try:
            check_pattern(template.regexp)
        except InvalidRequest as error:
            raise InvalidRequest(f"Bad Regexp: {error.message}") from error
    _mapped(query.service, _checked)


def render(query: PreparedQuery, name: str, *, segment: str = "") -> PreparedQuery:
    """Fill the requested name into the service of a template. Return other queries unchanged.

    Args:
        query: The query; `check_template` has accepted it.
        name: The requested name.
        segment: Network segment of the agent that sent the request.
    """
    template = query.template
    if not template.type:
        return query
    values = _Values(
        {
            "name.full": name,
            "name.prefix": query.name,
            "name.suffix": _suffix(name, query.name),
            "agent.segment": segment,
        },
        _matches(template.regexp, name),
    )
    service = _mapped(query.service, lambda _, text: _filled(text, values))
    if template.remove_empty_tags:
        kept = tuple(tag for tag in service.tags if tag)
        service = msgspec.structs.replace(service, tags=kept)
    return msgspec.structs.replace(query, service=service)


def _suffix(name: str, prefix: str) -> str:
    """Return the rest of a name after a prefix, which matches in any letter case."""
    return name[len(prefix) :] if name.lower().startswith(prefix.lower()) else name


def _matches(regexp: str, name: str) -> Sequence[str]:
    """Return the match of the expression and its groups; () if it does not match.

    A name that would need too much work does not match.
    """
    if not regexp:
        return ()
    try:
        found = search(regexp, name)
    except InvalidRequest:  # accepted by another version of RE2
        return ()
    return () if found is None else (found[0], *(group or "" for group in found.groups()))


def _filled(text: str, values: _Values) -> str:
    """Replace the expressions in a text by their values, and an escaped `${` by itself."""

    def fill(piece: re.Match[str]) -> str:
        if piece[1] is None:
            return "${"
        return values.value(piece[1]) or ""

    return _PIECE.sub(fill, text)[:RENDERED_CHARS_MAX]


def _checked(path: str, text: str) -> str:
    """Check the expressions in a text, and return it unchanged."""
    known = _Values(dict.fromkeys(_NAMES, ""), ())
    for piece in _PIECE.finditer(text):
        if piece[0] == "$${":
            continue
        if piece[1] is None:
            raise InvalidRequest(f"Bad format '{text[:200]}' in Service{path}: expected '}}'")
        if known.value(piece[1]) is None:
            raise InvalidRequest(
                f"Bad format '{text[:200]}' in Service{path}: '${{{piece[1][:64]}}}' is none of "
                f"{', '.join(_NAMES)}, match(N)"
            )
    return text


def _mapped(service: QueryService, fill: _Fill) -> QueryService:
    """Return the service with `fill` applied to all its texts."""
    return QueryService(
        service=fill(".Service", service.service),
        failover=_mapped_failover(service.failover, fill),
        only_passing=service.only_passing,
        ignore_check_ids=_all(".IgnoreCheckIDs", service.ignore_check_ids, fill),
        near=fill(".Near", service.near),
        tags=_all(".Tags", service.tags, fill),
        node_meta=_each(".NodeMeta", service.node_meta, fill),
        service_meta=_each(".ServiceMeta", service.service_meta, fill),
        connect=service.connect,
    )


def _mapped_failover(failover: QueryFailover, fill: _Fill) -> QueryFailover:
    """Return the failover targets with `fill` applied to all their texts."""
    targets = [
        QueryTarget(
            service=fill(f".Failover.Targets[{number}].Service", target.service),
            datacenter=fill(f".Failover.Targets[{number}].Datacenter", target.datacenter),
            peer=fill(f".Failover.Targets[{number}].Peer", target.peer),
        )
        for number, target in enumerate(failover.targets)
    ]
    return QueryFailover(
        nearest_n=failover.nearest_n,
        datacenters=_all(".Failover.Datacenters", failover.datacenters, fill),
        targets=tuple(targets),
    )


def _all(path: str, texts: tuple[str, ...], fill: _Fill) -> tuple[str, ...]:
    return tuple(fill(f"{path}[{number}]", text) for number, text in enumerate(texts))


def _each(path: str, texts: dict[str, str], fill: _Fill) -> dict[str, str]:
    return {key: fill(f"{path}[{key}]", text) for key, text in texts.items()}

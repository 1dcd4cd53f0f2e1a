"""Binding rules: turns the claims of a workload into rights. Pure."""

import re
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, Final, NamedTuple

from raftreg.caches import MIB, memo
from raftreg.core.access.builtin import MANAGEMENT_NAME, READ_ONLY_NAME, TEMPLATES
from raftreg.core.access.records import (
    AclPolicy,
    AclRole,
    Grants,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
)
from raftreg.core.access.table import AclTable
from raftreg.core.login.records import BindingRule
from raftreg.core.patterns import compile_pattern, pattern_bytes
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest
from raftreg.model import SERVER_SERVICE
from raftreg.schema.filter import Predicate, compile_filter, stored_filter, unquoted_values
from raftreg.schema.filter_fields import Field, Struct, Text, TextMap, Texts
from raftreg.server.access.bodies import IDENTITY, has_variable, no_variable
from raftreg.server.login.configs import Config, JwtConfig
from raftreg.wording import listed

BIND_TYPES: Final = ("service", "node", "role", "policy", "templated-policy")
_CLAIM: Final = re.compile(r"\$\{\s*(\w+)\.([^\s{}]+)\s*\}")
_CLAIM_NAME: Final = re.compile(r"(?:value|list|serviceaccount)\.[^.]+")
_LINK_NAME: Final = re.compile(r"[A-Za-z0-9_/-]{1,256}\Z")
#: Agents find the servers by that service.
_RESERVED: Final = (SERVER_SERVICE, MANAGEMENT_NAME, READ_ONLY_NAME)
#: Stored selectors may name claims that their method no longer maps.
_ANY_CLAIMS: Final = Struct(
    (("value", TextMap()), ("list", TextMap(Texts())), ("serviceaccount", TextMap()))
)

Right = ServiceIdentity | NodeIdentity | TemplatedPolicy | AclRole | AclPolicy


class Identity(NamedTuple):
    """A verified workload.

    Attributes:
        subject: Its name at the issuer. Replicas may share it.
        claims: Its claims by group and name, as in `value.job`. Missing ones are left out.
        payload: All claims of its JWT, if this server has verified that.
    """

    subject: str
    claims: dict[str, dict[str, Any]]
    payload: dict[str, Any] = {}  # noqa: RUF012  # never changed


class Binding(NamedTuple):
    """Result of a rule: its right with a description, or else an error; "" if it does not match."""

    right: Right | None = None
    text: str = ""


class _Group(Struct, frozen=True):
    """Mapped claims. A selector can test which of them a JWT has."""

    operators: ClassVar = TextMap.operators


def check_rule(rule: BindingRule, config: Config) -> None:
    """Raise `InvalidRequest` if a rule can never bind anything, or ignores a restriction."""
    if rule.bind_type not in BIND_TYPES:
        raise _invalid(f"BindType must be one of {', '.join(BIND_TYPES)}")
    if rule.bind_type == "templated-policy" and rule.bind_name not in TEMPLATES:
        raise _invalid(f"BindName must be one of {', '.join(TEMPLATES)}")
    if fault := ignored_variable(rule):
        raise _invalid(fault)
    groups = _groups(config)
    try:
        compile_filter(rule.selector, Struct(tuple(groups.items())))
    except InvalidRequest as error:
        mapped = [f"{group}.{name}" for group, its in groups.items() for name, _ in its.fields]
        claims = f"The auth method maps {listed(mapped) if mapped else 'no claim'}"
        raise _invalid(f"Selector is invalid: {error.message}. {claims}") from None
    if fault := _misread(rule.selector):
        raise _invalid(f"Selector {fault}; compare each claim with a fixed text in quotes")
    example = {
        group: {name: "a" for name, field in claims.fields if isinstance(field, Text)}
        for group, claims in groups.items()
    }
    try:
        _name(rule, example)
    except ValueError as error:
        field = "BindVars.Name" if rule.bind_type == "templated-policy" else "BindName"
        raise _invalid(f"invalid {field}: {error}") from None


def ignored_variable(rule: BindingRule) -> str:
    """Describe a variable that does not limit the template of a rule; "" if there is none."""
    is_template = rule.bind_type == "templated-policy" and rule.bind_name in TEMPLATES
    is_ignored = is_template and rule.variable and not has_variable(rule.bind_name)
    return no_variable(rule.bind_name) if is_ignored else ""


def _misread(selector: str) -> str:
    """Describe how a valid selector tries to compare two claims; "" if it does not."""
    names = [*unquoted_values(selector), *map(".".join, _CLAIM.findall(selector))]
    name = next(filter(_CLAIM_NAME.fullmatch, names), "")
    return name and f"takes {name} as plain text, and not as a claim"


def _groups(config: Config) -> dict[str, _Group]:
    def group(claims: Iterable[str], field: Field) -> _Group:
        return _Group(tuple((name, field) for name in claims))

    if isinstance(config, JwtConfig):
        values, lists = config.values.values(), config.lists.values()
        return {"value": group(values, Text()), "list": group(lists, Texts())}
    return {"serviceaccount": group(("namespace", "name", "uid"), Text())}


def _invalid(text: str) -> InvalidRequest:
    return InvalidRequest(f"Invalid Binding Rule: {text}")


def bind(rule: BindingRule, identity: Identity, table: AclTable, datacenter: str) -> Binding:
    """Apply a rule to a workload. A missing claim never helps it to match."""
    if not _selector(rule.selector).matches(identity.claims):
        return Binding()
    try:
        name = _name(rule, identity.claims)
    except ValueError as error:
        return Binding(text=str(error))
    rights: dict[str, Right | None] = {
        "service": ServiceIdentity(name),
        "node": NodeIdentity(name, datacenter),
        "role": table.role_named(name),
        "policy": table.policy_named(name),
        "templated-policy": TemplatedPolicy(rule.bind_name, name),
    }
    if (right := rights[rule.bind_type]) is None:
        return Binding(text=f"there is no {rule.bind_type} {quoted(name)}")
    kind = rule.bind_name if isinstance(right, TemplatedPolicy) else rule.bind_type
    return Binding(right, f"{kind} {name}".rstrip())


class _Selector(NamedTuple):
    """A compiled selector, and its memory with that of its regular expressions."""

    matches: Predicate
    size_bytes: int


@memo("filters", 4 * MIB, lambda _, found: found.size_bytes)
def _selector(text: str) -> _Selector:
    """Compile a stored selector. It matches nothing if it tries to compare two claims."""
    patterns: list[str] = []
    matches = stored_filter(text, _ANY_CLAIMS, strict=True, on_pattern=patterns.append)
    size_bytes = 1000 + 40 * len(text) + sum(map(pattern_bytes, map(compile_pattern, patterns)))
    return _Selector((lambda _: False) if _misread(text) else matches, size_bytes)


def _name(rule: BindingRule, claims: dict[str, dict[str, Any]]) -> str:
    """Return the name that a rule binds, in lower case; "" for a template without a variable.

    Raises:
        ValueError: A claim is missing, or the name is invalid with it.
    """

    def claim(found: re.Match[str]) -> str:
        value = claims.get(found[1], {}).get(found[2])
        if not isinstance(value, str) or not value:
            raise ValueError(f"there is no claim {found[1]}.{found[2]}")
        return value

    is_template = rule.bind_type == "templated-policy"
    if is_template and not has_variable(rule.bind_name):
        return ""
    name, inserted = _CLAIM.subn(claim, rule.variable if is_template else rule.bind_name)
    if inserted and name.lower() in _RESERVED:
        raise ValueError(f"a claim can't choose the name {quoted(name)}")
    if not (_LINK_NAME if rule.bind_type in ("role", "policy") else IDENTITY).match(name):
        raise ValueError(f"{quoted(name)} is not a valid name")
    return name.lower()


def rights_of(bindings: Sequence[Binding]) -> tuple[Grants, tuple[str, ...]]:
    """Return the grants and the roles of a token, without duplicates."""
    rights = dict.fromkeys(each.right for each in bindings)
    grants = Grants(
        policies=tuple(each.id for each in rights if isinstance(each, AclPolicy)),
        service_identities=tuple(each for each in rights if isinstance(each, ServiceIdentity)),
        node_identities=tuple(each for each in rights if isinstance(each, NodeIdentity)),
        templated_policies=tuple(each for each in rights if isinstance(each, TemplatedPolicy)),
    )
    return grants, tuple(each.id for each in rights if isinstance(each, AclRole))

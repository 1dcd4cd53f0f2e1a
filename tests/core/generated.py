"""Commands that are generated from their types, and states with rows for them to meet.

The randomness is a seeded `Random`: Hypothesis would take longer to draw a command than the
properties take to check it.
"""

import functools
import math
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from hashlib import sha256
from itertools import cycle, islice
from random import Random
from typing import Any, get_args

import msgspec
from msgspec import inspect

from raftreg.core import commands as c
from raftreg.core import levels
from raftreg.core.access.commands import (
    AclBootstrap,
    AclPolicySet,
    AclRoleSet,
    AclTokenRotate,
    AclTokenSet,
)
from raftreg.core.access.host_tokens import accessors_of, host_admit
from raftreg.core.access.invitations import (
    AbsentForget,
    AbsentSuspend,
    GrantSet,
    HostAdmit,
    Invitation,
    InvitationCreate,
    InvitationRevoke,
    PersonAdmit,
)
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    AclPolicy,
    AclRole,
    AclToken,
    Origin,
)
from raftreg.core.apply import DECLARATIONS, apply
from raftreg.core.compatibility import at_level
from raftreg.core.config.entries import KINDS
from raftreg.core.datacenters import directory
from raftreg.core.datacenters.records import Datacenter, DatacenterAdd, Profile, Terms
from raftreg.core.identity import IDENTITY
from raftreg.core.login.records import AuthMethod, AuthMethodSet, BindingRule, BindingRuleSet, Login
from raftreg.core.mesh.connect_ca import AuthoritySet, Root, SecretText
from raftreg.core.migration import shared_keys
from raftreg.core.results import Refused
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.snapshots.lineage import LINEAGE
from raftreg.core.state import State
from raftreg.model import (
    Check,
    ConfigEntry,
    Coordinate,
    Node,
    NodeCoordinate,
    PreparedQuery,
    QueryService,
    ServiceInstance,
    Session,
)

COMMAND_TYPES = get_args(c.Command)


def token(accessor: str, **origin: Any) -> AclToken:
    """Return a token with a secret of its own."""
    return AclToken(accessor=accessor, secret_hash=accessor.encode(), origin=Origin(**origin))


_PROFILE = Profile(
    name="a",
    setting="a",
    addresses=(),
    cas="",
    server_name="a",
    lineage="",
    trust_domain="a.consul",
    roots=(),
)
_DATACENTER = Datacenter(
    id="a",
    profile=_PROFILE,
    index=0,
    trusted="",
    terms=Terms(name="b"),
    secret=SecretText(""),
    secret_hash=b"a",
)
ROOT = Root(
    id="a",
    name="a",
    serial=1,
    certificate="",
    key=SecretText(""),
    signing_key_id="",
    not_before=0,
    not_after=1,
)
_POINT = Coordinate(vec=(0.0,) * 8, error=1.5, adjustment=0.0, height=1e-5)
_HOSTS_POLICY = host_admit(Invitation(secret_hash=b"", services=("a",)), "a", "a", 0).policy
#: Rows that generated commands can name. Append new ones: conditions name the indexes of these.
_ROWS: tuple[c.Command, ...] = (
    c.KVOp(verb=c.KVVerb.SET, key="b"),
    c.KVOp(verb=c.KVVerb.DELETE, key="b"),
    AuthMethodSet(method=AuthMethod(name="a", type="a", config=b"")),
    BindingRuleSet(rule=BindingRule(id="a", method="a", bind_type="a", bind_name="a")),
    Login(token=token("b", method="a"), revision=5),
    AclBootstrap(token=token("a")),
    GrantSet(token=token("user", parent="a"), parent_index=7, former_index=0),
    AclTokenSet(token=token(accessors_of("b")[0], forget_after_s=1.0)),
    AclPolicySet(policy=AclPolicy(id="a", name="a")),
    AclRoleSet(role=AclRole(id="a", name="a")),
    InvitationCreate(invitation=Invitation(secret_hash=b"a")),
    InvitationCreate(invitation=Invitation(secret_hash=b"b", user="a")),
    InvitationCreate(invitation=Invitation(secret_hash=b"c", datacenter=Terms(name="b"))),
    DatacenterAdd(row=_DATACENTER, setting="b"),
    c.NodeSync(
        node=Node(name="a", id="a", address="a"),
        services=(ServiceInstance(node="a", id="a", name="a", tags=("a",)),),
        checks=(Check(node="a", check_id="a", service_id="a"),),
    ),
    c.SessionCreate(session=Session(id="a", node="a")),
    c.KVOp(verb=c.KVVerb.LOCK, key="a", session="a"),
    c.KVOp(verb=c.KVVerb.SET, key="c", ttl_ms=1_000),
    c.ConfigSet(entry=ConfigEntry(kind="service-defaults", name="a", body={"Protocol": "http"})),
    c.IntentionSet(source="a", destination="a", id="a", action="allow"),
    c.QuerySet(query=PreparedQuery(id="a", session="a", service=QueryService(service="a"))),
    c.CoordinateUpdate(rows=(NodeCoordinate(node="a", segment="", coordinate=_POINT),)),
    HostAdmit(
        secret_hash=b"a",
        node="gone",
        token=token(accessors_of("gone")[0], holder="gone"),
        lookup_token=token(accessors_of("gone")[1]),
    ),
    AclPolicySet(policy=_HOSTS_POLICY),
)
_SHARING = (
    c.SharedKeysSet(shared=shared_keys.SharedKeys(bridge="a", fence="a", own=("a",)), cas=0),
)
_STARTS = {"empty": (), "sharing": _SHARING, "rows": _ROWS}
#: Names of the prepared states, to choose from.
STARTS = (*_STARTS, "rows")


def proposed(commands: Iterable[c.Command], level: int) -> list[c.Command]:
    """Return the commands that exist at a feature level, without newer fields."""
    known = (each for each in commands if DECLARATIONS[type(each)].level <= level)
    return [at_level(each, level) for each in known]


def preparation(start: str, level: int) -> list[c.Command]:
    """Return the commands that lead to a prepared state."""
    return proposed(_STARTS[start], level)


@functools.cache
def prepared(start: str, level: int) -> bytes:
    """Return the snapshot of a prepared state."""
    state = State()
    state.level = level
    for command in preparation(start, level):
        result = apply(state, command, 0).result
        assert result, command
        assert not isinstance(result, Refused), result
    return b"".join(snapshot(state))


@functools.cache
def _models() -> dict[type, list[Any]]:
    """Return values that chance would not find, by type. Generated ones copy some of the fields."""
    image = prepared("rows", levels.OLDEST)
    own_entries = (IDENTITY, LINEAGE, directory.ENTRY, shared_keys.ENTRY)
    entries = (*own_entries, *((kind, "a") for kind in KINDS))
    pending: list[Any] = [
        *_ROWS,
        *_SHARING,
        *(ConfigEntry(kind=kind, name=name, body={}) for kind, name in entries),
        *(
            c.ConfigDelete(kind=kind, name=name)
            for kind, name in (*own_entries, ("service-defaults", "a"))
        ),
        AuthoritySet(previous="", cluster_id="a", root=ROOT),
        HostAdmit(secret_hash=b"a", node="new", token=token("new"), lookup_token=token("lookup")),
        *(kind(nodes=("gone",), absent_ms=0) for kind in (AbsentForget, AbsentSuspend)),
        AclTokenRotate(accessor="a", present_hash=b"a", secret_hash=b"new", until_ms=1),
        PersonAdmit(secret_hash=b"b", token=token("new")),
        InvitationRevoke(id=b"b".hex()),
        c.SessionCreate(session=Session(id="b", node="a")),
        Login(token=token("new", method="a"), revision=5),
        GrantSet(token=token("b", parent="a"), parent_index=7, former_index=6),
        GrantSet(token=token("new", parent="a"), parent_index=7, former_index=0),
        c.KeysCopy(
            copies=shared_keys.KeyCopies(written=(shared_keys.KeyCopy(key="b", value=b""),)), cas=2
        ),
        c.RestoreChunk(
            restore_id="a", sequence=0, data=image, last=True, sha256=sha256(image).hexdigest()
        ),
    ]
    models = defaultdict(list)
    for value in pending:
        if isinstance(value, msgspec.Struct):
            models[type(value)].append(value)
            pending += msgspec.structs.astuple(value)
        elif isinstance(value, tuple):
            pending += value
    return dict(models)


def _deep(depth: int) -> dict[str, Any]:
    return {"x": [_deep(depth - 1)]} if depth else {}


_KEYS = ("Sources", "Routes", "Splits", "Subsets", "Redirect", "Listeners", "Meta", "name", "a")
#: For each simple type: values that collide with each other, and extreme ones.
_VALUES: dict[type, tuple[tuple[Any, ...], tuple[Any, ...]]] = {
    inspect.NoneType: ((None,), (None,)),
    inspect.BoolType: ((False, True), (False, True)),
    inspect.IntType: ((0, 0, 1, 2, 3), (-1, 1_000, 2**62, 2**63, 2**64 - 1, -(2**63))),
    inspect.FloatType: ((0.0, 1.0, 15.0), (-1.0, 1e308, math.inf, math.nan)),
    inspect.BytesType: ((b"a", b"b", b"c", b"d", b"e"), (b"", b"\xff" * 40)),
    inspect.StrType: (
        ("", "a", "a", "a", "A", "b", "b", "c", "d"),
        (
            "",
            "\0",
            "*",
            "a/",
            "İß",
            "\U0010ffff",
            "x" * 5_000,
            "serfHealth",
            "b.consul",
            ANONYMOUS_ID,
            MANAGEMENT_ID,
        ),
    ),
    inspect.AnyType: (
        ("a", 1, {}, [], [{}], [{"Name": "a", "Action": "deny"}]),
        (None, b"a", math.nan, [1], {1: 2}, {"a": [1, {"b": None}]}, _deep(10), _deep(200)),
    ),
}
_type_info = functools.cache(inspect.type_info)


def script(rng: Random, kind: type, length: int) -> Iterator[c.Command]:
    """Yield commands as the log has them: of a type, of the same module, and of any type."""
    related = [each for each in COMMAND_TYPES if each.__module__ == kind.__module__]
    for kinds in islice(cycle(([kind], related, [kind], COMMAND_TYPES)), length):
        yield c.decode(c.encode(_Values(rng).of(_type_info(rng.choice(kinds)))))


class _Values:
    """Generates the parts of one command. Some commands are near a model, some are extreme."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._extreme = rng.choice((0.0, 0.1, 0.3, 0.8))
        self._copied = rng.choice((0.1, 0.6, 0.9))

    def of(self, kind: inspect.Type, model: Any = None) -> Any:
        """Return a value of a type. A struct is like `model`, if that is given."""
        rng = self._rng
        match kind:
            case inspect.StructType():
                return self._struct(kind, model)
            case inspect.UnionType():
                return self.of(rng.choice(kind.types))
            case inspect.TupleType():
                return tuple(map(self.of, kind.item_types))
            case inspect.CollectionType():
                return tuple(self.of(kind.item_type) for _ in range(rng.randrange(4)))
            case inspect.DictType():
                keys = [*rng.sample(_KEYS, 2), self.of(kind.key_type)]
                return {key: self.of(kind.value_type) for key in rng.sample(keys, rng.randrange(3))}
            case _:
                return rng.choice(self._simple(kind))

    def _simple(self, kind: inspect.Type) -> Any:
        if isinstance(kind, inspect.EnumType):
            return list(kind.cls)
        if isinstance(kind, inspect.LiteralType):
            return kind.values
        usual, extreme = _VALUES[type(kind)]
        if isinstance(kind, inspect.StrType) and (kind.pattern or kind.max_length):
            texts = (text[: kind.max_length] for text in usual + extreme)
            return [text for text in texts if re.search(kind.pattern or "", text)]
        return extreme if self._rng.random() < self._extreme else usual

    def _struct(self, kind: inspect.StructType, model: Any) -> Any:
        model = model or self._rng.choice(_models().get(kind.cls, [None]))
        fields = {}
        for field in kind.fields:
            copies = self._rng.random() < self._copied
            if copies and model is not None:
                value = getattr(model, field.name)
                is_struct = isinstance(field.type, inspect.StructType)
                fields[field.name] = self.of(field.type, value) if is_struct else value
            elif not copies or field.required:
                fields[field.name] = self.of(field.type)
        return kind.cls(**fields)

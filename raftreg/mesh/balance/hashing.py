"""Hashing of calls, so that similar calls go to the same instance.

Policies and their combination are those of Envoy (`RouteAction.HashPolicy`) and Consul
(`LoadBalancer.HashPolicies` of a service-resolver):
https://developer.hashicorp.com/consul/docs/reference/config-entry/service-resolver
Hashes are the same on every host and in every process, unlike Python's own.
"""

import enum
from collections.abc import Callable, Sequence
from typing import Final, Protocol

import msgspec

from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.digests import blake2b
from raftreg.mesh.balance.base import Unmeasured
from raftreg.mesh.types import Call, Instance, Randomness

#: Hash policies of one upstream.
POLICIES_MAX: Final = 16
#: Tables that are kept: building one takes up to 30 ms, and an ejection may end soon.
_TABLES_MAX: Final = 4
_MASK: Final = (1 << 64) - 1


class HashField(enum.Enum):
    """Parts of a call that can be hashed."""

    HEADER = "header"
    COOKIE = "cookie"
    QUERY = "query_parameter"
    SOURCE_IP = "source-ip"
    SOURCE = "source"  #: the calling service


class HashPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a call that is hashed.

    Attributes:
        field: Kind of the part.
        name: Name of the header, cookie or query parameter.
        terminal: Whether later parts are skipped if the call has this one.

    Raises:
        MeshConfigError: The name is missing, or the part has none.
    """

    field: HashField
    name: str = ""
    terminal: bool = False

    def __post_init__(self) -> None:
        """Check the name."""
        named = self.field not in {HashField.SOURCE, HashField.SOURCE_IP}
        if named != bool(self.name):
            wants = "must be given" if named else "must be empty"
            raise MeshConfigError(f"name: {wants} for field {self.field.value}")

    def value(self, call: Call) -> str:
        """Return this part of a call; "" if the call does not have it."""
        match self.field:
            case HashField.HEADER:
                return call.headers.get(self.name.lower(), "")
            case HashField.COOKIE:
                return _cookie(call.headers.get("cookie", ""), self.name)
            case HashField.QUERY:
                return call.query.get(self.name, "")
            case HashField.SOURCE_IP:
                return call.source_address
            case HashField.SOURCE:
                return call.source


def _cookie(header: str, name: str) -> str:
    """Return the first value of a cookie (RFC 6265 section 5.4); "" if it is missing."""
    for pair in header.split(";"):
        found, _, value = pair.strip().partition("=")
        if found == name:
            return value.strip('"')
    return ""


def hash64(text: str) -> int:
    """Return a 64-bit hash that is the same on all hosts."""
    encoded = text.encode("utf-8", "surrogatepass")
    return int.from_bytes(blake2b(encoded, 8))


def hash_call(call: Call, policies: Sequence[HashPolicy]) -> int | None:
    """Return the 64-bit hash of a call; None if it has none of the parts.

    Several parts are combined as in Envoy: rotation to the left by one bit, then exclusive or.
    """
    combined: int | None = None
    for policy in policies:
        value = policy.value(call)
        if not value:
            continue
        before = combined or 0
        combined = ((before << 1 | before >> 63) & _MASK) ^ hash64(value)
        if policy.terminal:
            break
    return combined


def check_policies(policies: Sequence[HashPolicy]) -> None:
    """Check the number of policies.

    Raises:
        MeshConfigError: There are more than `POLICIES_MAX`.
    """
    if len(policies) > POLICIES_MAX:
        raise MeshConfigError(f"policies: at most {POLICIES_MAX}, not {len(policies)}")


class HashTable(Protocol):
    """Assigns each hash to an instance."""

    def update(self, instances: Sequence[Instance]) -> None:
        """Replace the instances. Their order does not matter."""
        ...

    def find(self, hashed: int) -> Instance | None:
        """Return the instance of a 64-bit hash; None if the table is empty."""
        ...


class HashBalancer(Unmeasured):
    """Sends calls with the same hash to the same instance.

    Args:
        make: Creates an empty ring or Maglev table.
        policies: Parts of a call that are hashed. A call without them gets a random hash.
        rng: Source of random numbers.
    """

    def __init__(
        self, make: Callable[[], HashTable], policies: Sequence[HashPolicy], rng: Randomness
    ) -> None:
        self._make = make
        self._table = make()
        self._policies = policies
        self._rng = rng
        #: The last few tables by the keys and weights that they depend on, the newest last.
        self._tables: dict[frozenset[tuple[str, int]], HashTable] = {}
        self._instances: dict[str, Instance] = {}

    def update(self, instances: Sequence[Instance], now_s: float) -> None:
        """Replace the instances to choose from."""
        self._instances = {each.key: each for each in instances}
        content = frozenset((each.key, each.weight) for each in self._instances.values())
        table = self._tables.pop(content, None)
        if table is None:
            table = self._make()
            table.update(tuple(self._instances.values()))
        self._tables[content] = self._table = table
        if len(self._tables) > _TABLES_MAX:
            del self._tables[next(iter(self._tables))]

    def choose(self, call: Call, now_s: float) -> Instance | None:
        """Choose the instance of the call's hash. Return None if the set is empty."""
        hashed = hash_call(call, self._policies)
        if hashed is None:
            hashed = int(self._rng.random() * (_MASK + 1))
        found = self._table.find(hashed)
        return None if found is None else self._instances[found.key]

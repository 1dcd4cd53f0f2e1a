"""Counts requests that lacked a permission, for `raftreg acl denials`."""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Annotated, Final, NamedTuple

import msgspec

from raftreg.core.access.principals import Accepted, Principal
from raftreg.core.access.rights import Level, Resource
from raftreg.problems import SETTLE_S
from raftreg.problems.thresholds import Failures

GROUPS_MAX: Final = 1000
#: Denials of which the last one is older are no longer listed.
KEPT_S: Final = 24 * 3600.0
#: Time between the reports of an agent that has lasting denials.
LASTING_EVERY_S: Final = 10.0
#: Source of the token in requests of an agent itself.
AGENT_SOURCE: Final = "agent"
#: Limit for a report in JSON.
REPORT_BYTES_MAX: Final = 4 * 1024 * 1024
#: Longer texts are cut.
TEXT_CHARS_MAX: Final = 512
_WORD_CHARS_MAX: Final = 64
#: Servers replace a time in the future by the present one.
_END_OF_TIME_MS: Final = 2**53


class Missing(NamedTuple):
    """A permission that a caller lacks.

    Attributes:
        name: Name of the object; "" for resources without names.
        below: The permission is for all objects whose names begin with `name`.
    """

    resource: Resource
    name: str
    level: Level
    below: bool = False


class Denial(msgspec.Struct, frozen=True, kw_only=True):
    """Denials that one rule would end, as they are reported to the leader and to users.

    Attributes:
        accessor, description: The token.
        source: Where the token came from, see `raftreg.http.access.authorizer.Token`.
        resource, name, level, below: See `Missing`.
        times: Number of denials since the start of the process.
        last_ms: Time of the last one, in milliseconds since the Unix epoch.
        lasting: No request was counted: the next registration of a host would lack the permission.
    """

    accessor: str
    description: str
    source: str
    resource: Resource
    name: str
    level: Level
    below: bool = False
    times: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    last_ms: int
    lasting: bool = False


class _Group(NamedTuple):
    principal: tuple[str, str]
    source: str
    missing: Missing


class Denials:
    """Bounded table of denials. The group with the oldest last denial is dropped first.

    Args:
        now_ms: Returns milliseconds since the Unix epoch.

    Attributes:
        after_changes: Refusals of tokens whose rights have changed, by accessor and that index;
            the index is 0 for a token that has ended.
        expired_logins: Uses of expired tokens of logins, by auth method and accessor.
    """

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self.after_changes = Failures[tuple[str, int]](lambda: now_ms() / 1000, SETTLE_S)
        self.expired_logins = Failures[tuple[str, str]](lambda: now_ms() / 1000)
        #: Number of denials and time of the last one, in the order of that time.
        self._groups: OrderedDict[_Group, tuple[int, int]] = OrderedDict()

    def count(self, principal: Principal, source: str, missing: Missing) -> None:
        """Count a denial."""
        if len(missing.name) > TEXT_CHARS_MAX:
            missing = missing._replace(name=missing.name[:TEXT_CHARS_MAX], below=True)
        group = _Group((principal.accessor, principal.description), source, missing)
        times, _ = self._groups.pop(group, (0, 0))
        self._groups[group] = (times + 1, self._now_ms())
        if len(self._groups) > GROUPS_MAX:
            self._groups.popitem(last=False)

    def refused(self, principal: Principal, resource: Resource, level: Level) -> None:
        """Note a refused request. A token that never had the right is its client's own mistake."""
        if principal.changed_index > principal.create_index and not principal.is_anonymous:
            permission = f"{resource.value}:{level.name.lower()}"
            key = principal.accessor, principal.changed_index
            self.after_changes.note(key, f"its rights have changed, and lack {permission}")

    def ended(self, token: Accepted | None) -> None:
        """Note a request with an invalid token. `token` is None unless it was valid before."""
        if token and token.is_expired_login(self._now_ms()):
            self.expired_logins.note((token.origin.method, token.accessor), "requests")
        elif token:
            self.after_changes.note((token.accessor, 0), "it has expired, or was deleted")

    def forget(self, source: str) -> None:
        """Drop the denials of a source that has another token now."""
        for group in [group for group in self._groups if group.source == source]:
            del self._groups[group]

    def all(self) -> list[Denial]:
        """Return the denials of the last day, the newest last, and drop the older ones."""
        since_ms = self._now_ms() - KEPT_S * 1000
        self._groups = OrderedDict(each for each in self._groups.items() if each[1][1] > since_ms)
        return [
            Denial(
                accessor=group.principal[0],
                description=group.principal[1],
                source=group.source,
                **group.missing._asdict(),
                times=times,
                last_ms=last_ms,
            )
            for group, (times, last_ms) in self._groups.items()
        ]


def lasting_denial(principal: Principal, source: str, missing: Missing) -> Denial:
    """Return a lasting denial. The server that gets the report sets its time."""
    return Denial(
        accessor=principal.accessor,
        description=principal.description,
        source=source,
        **missing._asdict(),
        times=1,
        last_ms=_END_OF_TIME_MS,
        lasting=True,
    )


def encode_report(denials: Iterable[Denial]) -> bytes:
    """Encode denials as the JSON that `read_report` reads."""
    return msgspec.json.encode(list(denials))


def read_report(data: bytes) -> list[Denial]:
    """Decode a report, and cut it to `GROUPS_MAX` denials with short texts.

    Raises:
        msgspec.DecodeError: It is invalid.
    """
    return [
        msgspec.structs.replace(
            each,
            accessor=each.accessor[:_WORD_CHARS_MAX],
            description=each.description[:TEXT_CHARS_MAX],
            source=each.source[:_WORD_CHARS_MAX],
            name=each.name[:TEXT_CHARS_MAX],
        )
        for each in msgspec.json.decode(data, type=list[Denial])[:GROUPS_MAX]
    ]

"""Access control: decides by the intentions of a service whether a call is allowed. Pure.

Of the intentions that cover the caller's name and datacenter, the first by `intentions.rank`
decides. If it has permissions, the first one that the request meets decides; if none is met, the
next intention decides, and after the last one the default policy. So `* => *` can decide over all
calls that no other intention covers. (In Consul the default policy follows at once, and has a
setting of its own.)
https://developer.hashicorp.com/consul/docs/reference/config-entry/service-intentions

Services read paths in different ways (`//admin`, `/x/../admin`). So a request is only allowed if it
is allowed both by its path as it arrived and by the path that a lenient server would read (compare
CVE-2024-10005, which bypassed Consul's permissions). Calls that can't be checked here are denied:
those that need a token, and those with permissions that are not HTTP.
"""

import re
from collections.abc import Container, Sequence
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries.access import Permission
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.core.config.intentions import WILDCARD, Intention, rank
from raftreg.core.mesh.spiffe import parse_service
from raftreg.mesh.match import Condition, always, http_condition
from raftreg.mesh.types import Call

INTENTIONS_MAX: Final = 8192
#: Verified identity of the calling service. Only the sidecar that verified it sets this header.
SOURCE_HEADER: Final = "x-raftreg-source"
#: Datacenter of that service, or `local`, in the same way.
SOURCE_DATACENTER_HEADER: Final = "x-raftreg-source-datacenter"
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")


class Verdict(msgspec.Struct, frozen=True):
    """Decision over a call.

    Attributes:
        allowed: Whether the call is allowed.
        why: Rule that decided, for logs and metrics. It has few different values.
    """

    allowed: bool
    why: str


class _Ruling(msgspec.Struct, frozen=True):
    """Compiled form of one intention.

    Attributes:
        rank: The lowest one decides.
        peer: Datacenter of the callers that it covers; "" for all.
        verdict: Decision over all calls; None if there are permissions.
        permissions: Conditions and decisions in order.
    """

    rank: tuple[int, ...]
    peer: str
    verdict: Verdict | None
    permissions: tuple[tuple[Condition, Verdict], ...] = ()


class Intentions:
    """Intentions of one service.

    Args:
        intentions: Intentions that cover calls to it, as in `InboundBody`.
        default_allow: Whether calls are allowed if no intention decides.
        needs_token: Whether the service requires tokens. They can't be checked here, so all calls
            are denied.

    Raises:
        MeshConfigError: There are too many intentions, or one is invalid.
    """

    def __init__(
        self,
        intentions: Sequence[Intention],
        *,
        default_allow: bool = True,
        needs_token: bool = False,
    ) -> None:
        if len(intentions) > INTENTIONS_MAX:
            raise MeshConfigError(f"Sources: at most {INTENTIONS_MAX}, not {len(intentions)}")
        self._needs_token = needs_token
        self._default = Verdict(default_allow, "default policy")
        by_source: dict[str, list[_Ruling]] = {}
        for intention in intentions:
            by_source.setdefault(fold(intention.source), []).append(_ruling(intention))
        shared = by_source.pop(WILDCARD, [])
        self._shared = _ordered(shared)
        self._by_source = {name: _ordered(own + shared) for name, own in by_source.items()}

    def decide(self, source: str, call: Call | None = None, datacenter: str = "") -> Verdict:
        """Decide over one call.

        Args:
            source: Calling service by its verified identity, in any letter case; "": no identity.
            call: The request; None if it is not HTTP.
            datacenter: Datacenter of the source, from `directory.callers_by_domain`.
        """
        if self._needs_token:
            return _NO_TOKEN
        if source:
            rulings = self._by_source.get(fold(source), self._shared)
        else:
            rulings = self._for_strangers()
        verdict = self._decided(rulings, call, datacenter)
        if call is None or not verdict.allowed or (read := lenient_path(call.path)) == call.path:
            return verdict
        return self._decided(rulings, msgspec.structs.replace(call, path=read), datacenter)

    def shut_out(self, source: str) -> bool:
        """Return whether all calls of a source are denied, whatever they request.

        False if the deciding intention has permissions, as they may allow some HTTP requests.
        """
        verdict = self.decide(source, None)
        return not verdict.allowed and verdict is not _NOT_HTTP

    def _for_strangers(self) -> tuple[_Ruling, ...]:
        """Return the rulings for callers without a verified identity.

        Without an intention for all sources (`*`), the result is empty, so the default policy
        decides. With one, these callers are denied even if it allows calls, since `*` means all
        services of the mesh. That holds for any peer, as their datacenter is unknown.
        """
        if not self._shared:
            return ()
        first = self._shared[0].verdict
        return (_Ruling((), "", _UNKNOWN if first is None or first.allowed else first),)

    def _decided(self, rulings: tuple[_Ruling, ...], call: Call | None, datacenter: str) -> Verdict:
        """Return the decision of the first ruling that applies, otherwise the default policy.

        A connection that is not HTTP (`call` is None) is denied by the first ruling with
        permissions, as these can't be checked.
        """
        for ruling in rulings:
            if ruling.peer and ruling.peer != datacenter:
                continue
            if ruling.verdict is not None:
                return ruling.verdict
            if call is None:
                return _NOT_HTTP
            for condition, verdict in ruling.permissions:
                if condition(call):
                    return verdict
        return self._default


class CallerRules(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """The intentions for one caller and one service, for the caller's own proxy to apply.

    Attributes:
        intentions: Those that cover the caller, the deciding one first.
        needs_token: As in `Intentions`.
    """

    intentions: tuple[Intention, ...] = ()
    needs_token: bool = False

    @property
    def restricts(self) -> bool:
        """True unless all calls are allowed."""
        return self.needs_token or any(each.action != "allow" for each in self.intentions[:1])

    def access(self) -> Intentions:
        """Compile the intentions. Raises `MeshConfigError` for an invalid one."""
        return Intentions(self.intentions, needs_token=self.needs_token)


_NO_TOKEN: Final = Verdict(False, "tokens are required, and not supported")
_NOT_HTTP: Final = Verdict(False, "permissions need HTTP")
_UNKNOWN: Final = Verdict(False, "the source has no identity")


def _ordered(rulings: list[_Ruling]) -> tuple[_Ruling, ...]:
    return tuple(sorted(rulings, key=lambda each: each.rank))


def source_of(uri: str, *, trust_domains: Container[str]) -> str:
    """Return the service that a certificate identifies; "" if it is not one of this mesh.

    Args:
        uri: SPIFFE id from a verified certificate.
        trust_domains: The accepted trust domains.
    """
    try:
        identity = parse_service(uri)
    except ValueError:
        return ""
    if "@" in uri:  # a TLS library may check its name constraint on the text behind that sign
        return ""
    ours = identity.trust_domain in trust_domains and identity.namespace == "default"
    # Another datacenter can sign any name, and the name is written into a header.
    return identity.service if ours and not _CONTROL.search(identity.service) else ""


def lenient_path(path: str) -> str:
    """Return a path as a lenient server reads it: without repeated slashes and dot segments.

    Dot segments are those of RFC 3986 section 5.2.4. A backslash counts as a slash, and text after
    a semicolon in a segment is dropped, as servlet containers do.
    """
    if "//" not in path and "/." not in path and "\\" not in path and ";" not in path:
        return path
    kept: list[str] = []
    segments = [part.partition(";")[0] for part in path.replace("\\", "/").split("/")]
    for part in segments:
        if part == "..":
            kept = kept[:-1]
        elif part not in ("", "."):
            kept.append(part)
    slash = "/" if kept and segments[-1] in ("", ".", "..") else ""
    return "/" + "/".join(kept) + slash


def _ruling(intention: Intention) -> _Ruling:
    name = f"{intention.caller} to {intention.destination}"
    if not intention.permissions:
        if intention.action not in ("allow", "deny"):
            raise MeshConfigError(f"intention {name}: Action must be 'allow' or 'deny'")
        verdict = Verdict(intention.action == "allow", f"intention {name}")
        return _Ruling(rank(intention), intention.peer, verdict)
    rows = [
        _permission(each, f"intention {name}: Permissions[{at}]")
        for at, each in enumerate(intention.permissions)
    ]
    return _Ruling(rank(intention), intention.peer, None, tuple(rows))


def _permission(permission: Permission, where: str) -> tuple[Condition, Verdict]:
    """Return the condition and the decision of a permission.

    One that needs a token denies the call.
    """
    action = permission.get("Action", "")
    if action not in ("allow", "deny"):
        raise MeshConfigError(f"{where}.Action: must be 'allow' or 'deny'")
    http = permission.get("HTTP")
    condition = http_condition(http, f"{where}.HTTP") if http else always
    if permission.get("JWT") and action == "allow":
        return condition, _NO_TOKEN
    return condition, Verdict(action == "allow", where)

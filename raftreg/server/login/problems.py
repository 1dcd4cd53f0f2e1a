"""Problems of auth methods: JWTs and CAs that expire, and selectors that mislead. Pure."""

from __future__ import annotations

import base64
import shlex

import msgspec

from raftreg.config.certificate_ends import last_end_s
from raftreg.core.login.records import AuthMethod
from raftreg.decoding import JsonDecoder
from raftreg.errors import InvalidRequest
from raftreg.problems import Found, Problem
from raftreg.problems.thresholds import expiry
from raftreg.server.login.binding import misread
from raftreg.server.login.configs import REVIEWER, KubernetesConfig, config_of
from raftreg.server.problems.rule import Moment


class _Claims(msgspec.Struct):
    exp: float | None = None


_claims_decoder = JsonDecoder[_Claims](_Claims)


def expiring_methods(now: Moment) -> Found:
    """Find the auth methods with a part that expires soon, or has expired."""
    for method in list(now.state.logins.methods.values()):
        ends_s, part = min(_ends(method), default=(None, ""))
        end = expiry(ends_s, now.wall_s)
        yield end and Problem(
            "auth_method_expiry",
            f"The {part} of the auth method {method.name} {end.text}. Logins need it.",
            "Update the method with a new one in --config. "
            f"`sudo raftreg acl auth-method read {shlex.quote(method.name)}` shows the rest.",
            warning=end.is_ahead,
            subject=f"auth-method {method.name}",
            reads=(("acl", ""),),
        )


def misread_selectors(now: Moment) -> Found:
    """Find the binding rules that try to compare two claims. Version 0.4 has accepted them."""
    for rule in list(now.state.logins.rules.values()):
        if not (fault := misread(rule.selector)):
            yield None
            continue
        yield Problem(
            "selector_misread",
            f"A binding rule of the auth method {rule.method} may give its right to the wrong "
            f"logins: its selector {fault}.",
            f"Compare each claim with a fixed text: `sudo raftreg acl binding-rule update "
            f"{rule.id} --selector …`. Then check `sudo raftreg acl token list --method "
            f"{shlex.quote(rule.method)}`.",
            subject=f"auth-method {rule.method}",
            part=rule.id,
            reads=(("acl", ""),),
        )


def _ends(method: AuthMethod) -> list[tuple[float, str]]:
    """Return end and name of the parts of a method that have an end."""
    try:
        config = config_of(method)
    except InvalidRequest:
        return []
    ends = {"CA certificate": last_end_s(config.ca)}
    if isinstance(config, KubernetesConfig):
        ends[REVIEWER] = _jwt_end_s(config.reviewer)
    return [(ends_s, part) for part, ends_s in ends.items() if ends_s]


def _jwt_end_s(jwt: str) -> float | None:
    try:
        return _claims_decoder.decode(base64.urlsafe_b64decode(jwt.split(".")[1] + "==")).exp
    except (IndexError, ValueError, msgspec.DecodeError):
        return None

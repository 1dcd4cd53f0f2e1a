"""Problems of auth methods: JWTs and CAs that expire, and ignored restrictions. Pure."""

import base64
import shlex
from contextlib import suppress

import msgspec

from raftreg.config.certificate_ends import last_end_s
from raftreg.core.login.records import REVIEWER, AuthMethod
from raftreg.decoding import JsonDecoder
from raftreg.errors import InvalidRequest
from raftreg.problems import Found, Problem
from raftreg.problems.thresholds import expiry
from raftreg.server.login.binding import ignored_variable
from raftreg.server.login.configs import KubernetesConfig, config_of, ignored_ca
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


def ignored_restrictions(now: Moment) -> Found:
    """Find the stored auth methods and binding rules that allow more than they name."""

    def problem(method: str, fault: str, update: str) -> Problem:
        return Problem(
            "restriction_ignored",
            f"The auth method {method} allows more than it names: {fault}.",
            f"Correct it with `sudo {update}`. Then check `sudo raftreg acl token list "
            f"--method {method}`.",
            subject=f"auth-method {method}",
            part=update,
            reads=(("acl", ""),),
        )

    for row in list(now.state.logins.methods.values()):
        with suppress(InvalidRequest):
            fault = ignored_ca(config_of(row))
            yield (
                problem(row.name, fault, f"raftreg acl auth-method update {row.name}")
                if fault
                else None
            )
    for rule in list(now.state.logins.rules.values()):
        fault = ignored_variable(rule)
        yield (
            problem(rule.method, fault, f"raftreg acl binding-rule update {rule.id}")
            if fault
            else None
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
    except IndexError, ValueError, msgspec.DecodeError:
        return None

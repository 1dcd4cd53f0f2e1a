"""Reads the `Config` of each type of auth method. Pure."""

from collections.abc import Mapping
from typing import Any, Final, TypedDict

import msgspec
from yarl import URL

from raftreg.core.login.records import REVIEWER, AuthMethod
from raftreg.core.results import quoted
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.schema import json
from raftreg.schema.bodies import convert

#: Items in each list or map of a configuration, and keys that one login tries.
ITEMS_MAX: Final = 64
#: Only asymmetric ones: with HS256, anybody who has the public key could sign.
_ALGORITHMS: Final = (
    *(f"{kind}{bits}" for kind in ("RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
)
_SOURCES: Final = ("JWKSURL", "OIDCDiscoveryURL", "JWTValidationPubKeys")


class _JwtBody(TypedDict, total=False):
    """The `Config` of the type `jwt`. A leeway is a duration, also as a negative number."""

    JWKSURL: str
    JWKSCACert: str
    OIDCDiscoveryURL: str
    OIDCDiscoveryCACert: str
    JWTValidationPubKeys: list[str]
    JWTSupportedAlgs: list[str]
    BoundAudiences: list[str]
    BoundIssuer: str
    ClaimMappings: dict[str, str]
    ListClaimMappings: dict[str, str]
    ExpirationLeeway: str | float
    NotBeforeLeeway: str | float
    ClockSkewLeeway: str | float


class _KubernetesBody(TypedDict, total=False):
    """The `Config` of the type `kubernetes`."""

    Host: str
    CACert: str
    ServiceAccountJWT: str


class JwtConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the type `jwt`.

    Attributes:
        source: The field that gives the keys, by a `url` or as `public_keys`.
        ca: CAs for the URL, in PEM format; "": those of the system.
        issuers: Accepted values of `iss`; empty: any.
        has_bound_issuer: They were given, and don't follow from the `url`.
        values, lists: Names for binding rules, by claim or JSON pointer.
        after_start_s, before_end_s: Lifetime of a JWT without an end, and without a start.
    """

    source: str
    url: str
    ca: str
    public_keys: tuple[str, ...]
    algorithms: tuple[str, ...]
    audiences: tuple[str, ...]
    issuers: tuple[str, ...]
    has_bound_issuer: bool
    values: dict[str, str]
    lists: dict[str, str]
    after_start_s: float
    before_end_s: float
    skew_s: float


class KubernetesConfig(msgspec.Struct, frozen=True):
    """Settings of the type `kubernetes`: the API server, and the JWT that may review others."""

    url: str
    ca: str
    reviewer: str


Config = JwtConfig | KubernetesConfig


def config_of(method: AuthMethod) -> Config:
    """Return the settings of an auth method. Raises `InvalidRequest` for invalid ones."""
    if method.type not in ("jwt", "kubernetes"):
        raise _invalid(f"Type must be jwt or kubernetes, not {quoted(method.type)}")
    # Clients in Go also send the empty fields of other types.
    given: dict[str, Any] = {key: item for key, item in json.loads(method.config).items() if item}
    for name, value in given.items():
        if isinstance(value, list | dict) and len(value) > ITEMS_MAX:
            raise _invalid(f"{quoted(name)} has more than {ITEMS_MAX} items")
    if method.type == "jwt":
        return _jwt(convert(_JwtBody, given, where="Config"))
    return _kubernetes(convert(_KubernetesBody, given, where="Config"))


def ignored_ca(config: Config) -> str:
    """Describe a CA that verifies nothing, as the issuer is called in plaintext; else return ""."""
    is_ignored = config.ca and URL(config.url).scheme == "http"
    return "its CA has no effect with plain HTTP: use a URL with https://" if is_ignored else ""


def _jwt(body: _JwtBody) -> JwtConfig:
    sources = [name for name in _SOURCES if name in body]
    if len(sources) != 1:
        raise _invalid(f"exactly one of {', '.join(_SOURCES)} must be set")
    url = _url(body, sources[0]) if sources[0].endswith("URL") else ""
    algorithms = tuple(body.get("JWTSupportedAlgs", ())) or ("RS256",)
    if not set(algorithms) <= set(_ALGORITHMS):
        raise _invalid(f"JWTSupportedAlgs may only have {', '.join(_ALGORITHMS)}")
    issuers = (url.rstrip("/"), f"{url.rstrip('/')}/") if "OIDCDiscoveryURL" in body else ()
    return JwtConfig(
        source=sources[0],
        url=url,
        ca=body.get("JWKSCACert") or body.get("OIDCDiscoveryCACert", ""),
        public_keys=tuple(body.get("JWTValidationPubKeys", ())),
        algorithms=algorithms,
        audiences=tuple(body.get("BoundAudiences", ())),
        issuers=(body["BoundIssuer"],) if "BoundIssuer" in body else issuers,
        has_bound_issuer="BoundIssuer" in body,
        values=_mappings(body, "ClaimMappings"),
        lists=_mappings(body, "ListClaimMappings"),
        after_start_s=_leeway_s(body, "ExpirationLeeway", 150.0),
        before_end_s=_leeway_s(body, "NotBeforeLeeway", 150.0),
        skew_s=_leeway_s(body, "ClockSkewLeeway", 60.0),
    )


def _kubernetes(body: _KubernetesBody) -> KubernetesConfig:
    reviewer = body.get(REVIEWER, "").strip()
    if not (reviewer and reviewer.isascii() and reviewer.isprintable()):
        raise _invalid(f"{REVIEWER} must be the JWT of a service account")
    url = _url(body, "Host", "" if "://" in body.get("Host", "") else "https://")
    return KubernetesConfig(url.rstrip("/"), body.get("CACert", ""), reviewer)


def _url(body: Mapping[str, Any], name: str, scheme: str = "") -> str:
    text: str = scheme + body.get(name, "").strip()
    try:
        url = URL(text)
        is_valid = url.scheme in ("http", "https") and url.host and "@" not in url.authority
    except ValueError:
        is_valid = False
    if not is_valid:
        raise _invalid(f"{name} must be a URL such as https://host/path, without a password")
    return text


def _mappings(body: Mapping[str, Any], name: str) -> dict[str, str]:
    found: dict[str, str] = body.get(name, {})
    if len(set(found.values())) < len(found):
        raise _invalid(f"{name} gives two claims the same name")
    return found


def _leeway_s(body: Mapping[str, Any], name: str, default_s: float) -> float:
    """Return a leeway. As in Consul, 0 means the default, and a negative one means 0."""
    try:
        return max(parse_duration(body.get(name, 0)) or default_s, 0.0)
    except InvalidRequest as error:
        raise _invalid(f"{name}: {error.message}") from error


def _invalid(text: str) -> InvalidRequest:
    return InvalidRequest(f"Invalid Auth Method: {text}")

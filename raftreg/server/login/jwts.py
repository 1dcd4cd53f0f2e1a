"""Verifies a JWT by known keys, and maps its claims. Pure; PyJWT does the cryptography."""

import json  # noqa: TID253 - msgspec refuses lone surrogates, which claims may have
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache
from types import ModuleType
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from raftreg.config.text_files import plain_pem
from raftreg.core.results import quoted
from raftreg.errors import Forbidden, TooLarge
from raftreg.runtime.late_imports import late_import
from raftreg.server.login.binding import Identity
from raftreg.server.login.configs import ITEMS_MAX, JwtConfig

JWT_BYTES_MAX: Final = 16 * 1024
_SHOWN_CHARS_MAX: Final = 180
_RSA_BITS: Final = range(2048, 8193)
#: A SPIFFE bundle has its own word. Its keys for "x509-svid" sign no JWT.
_SIGNING: Final = ("sig", "jwt-svid")
_FORM: Final = re.compile(r"[\w-]+\.[\w-]+\.[\w-]*", re.ASCII)
#: The times are compared with the server's clock here. The other two may be of any type.
_UNCHECKED: Final = {f"verify_{name}": False for name in ("exp", "nbf", "iat", "sub", "jti")}

Claims = dict[str, Any]


class BadJwt(Forbidden):
    """A JWT is refused. The cause completes a sentence that begins with "the JWT".

    Everybody may read `cause`, but not `details`.
    """

    def __init__(self, cause: str, details: str = "") -> None:
        super().__init__(f"Permission denied: the JWT {cause}")
        self._in_full = f"{cause}: {details}" if details else cause

    def in_full(self) -> BadJwt:
        """Return the error with its details, for the log and for operators."""
        return BadJwt(self._in_full)


class WrongClaim(BadJwt):
    """The issuer has signed a JWT, but its audience or its issuer is not that of the method."""


class Key(NamedTuple):
    """A public key of an issuer. `id` is its `kid`; "" if it has none."""

    id: str
    public: object


class Header(NamedTuple):
    """How a JWT says that it is signed. `kid` is "" if it names no key."""

    algorithm: str
    kid: str


@cache
def _pyjwt() -> ModuleType:
    with late_import("PyJWT"):
        import jwt  # noqa: PLC0415  # most clusters have no auth method

    return jwt


def key_of_pem(text: str) -> Key:
    """Load a public key, or that of a certificate. Raises `ValueError` for anything else."""
    with suppress(ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        data = plain_pem(text.encode())
        is_certificate = b"BEGIN CERTIFICATE" in data
        load = x509.load_pem_x509_certificate
        public = load(data).public_key() if is_certificate else load_pem_public_key(data)
        if _is_usable(public):
            return Key("", public)
    raise ValueError("each must be a public key in PEM: ECDSA, Ed25519, or RSA from 2048 bits")


def keys_of_set(rows: Iterable[Claims]) -> list[Key]:
    """Load the public signing keys of a JWKS, and ignore its others (RFC 7517, section 5)."""
    jwt, keys = _pyjwt(), []
    for row in rows:
        with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError, NotImplementedError):
            if row.get("use", "sig") in _SIGNING and "d" not in row:
                keys.append(Key(str(row.get("kid") or ""), jwt.PyJWK(row).key))
    return [key for key in keys if _is_usable(key.public)]


def _is_usable(public: object) -> bool:
    if isinstance(public, rsa.RSAPublicKey):
        return public.key_size in _RSA_BITS
    return isinstance(public, ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey)


def check_form(text: str) -> None:
    """Raise `TooLarge` or `BadJwt` for a text that can't be a JWT."""
    if len(text) > JWT_BYTES_MAX:
        raise TooLarge(f"the JWT has {len(text)} bytes; at most {JWT_BYTES_MAX} are allowed")
    if not _FORM.fullmatch(text):
        raise BadJwt("is malformed: it must be three parts in base64url, with dots between them")


def header_of(text: str, config: JwtConfig) -> Header:
    """Return the header of a JWT. Raises `BadJwt` unless its algorithm is allowed."""
    jwt = _pyjwt()
    try:
        header = jwt.get_unverified_header(f"{text.partition('.')[0]}..")  # decodes no other part
    except jwt.PyJWTError, RecursionError:
        raise BadJwt("is malformed: its header is invalid") from None
    if "crit" in header:  # RFC 7515, 4.1.11: no extension is supported.
        raise BadJwt("is malformed: its header is invalid")
    if (algorithm := header.get("alg")) not in config.algorithms:
        name = quoted((_text(algorithm) or "")[:16])
        cause = f"has the algorithm {name}, which is not in JWTSupportedAlgs"
        raise BadJwt(cause, f"expected {shown(config.algorithms)}")
    return Header(algorithm, str(header.get("kid") or ""))


def signed_claims(
    text: str, header: Header, keys: Sequence[Key], config: JwtConfig
) -> Claims | None:
    """Return the claims of a JWT; None if none of the keys has signed it.

    Raises:
        BadJwt: The signature is right, but the audience or the issuer is not.
    """
    jwt, (algorithm, kid) = _pyjwt(), header
    for key in [key for key in keys if not kid or key.id in (kid, "")][:ITEMS_MAX]:
        try:
            claims: Claims = jwt.decode(
                text,
                jwt.Key.load(key.public, algorithm),
                config.algorithms,
                dict(_UNCHECKED),
                audience=config.audiences or None,
                issuer=config.issuers or None,
            )
        except jwt.InvalidSignatureError, jwt.InvalidKeyError:
            continue  # another key, or one of another type
        except (jwt.PyJWTError, RecursionError) as error:
            raise _refusal(error, text, config) from None
        return claims
    return None


def _refusal(error: Exception, text: str, config: JwtConfig) -> BadJwt:
    """Return the error for a JWT with a right signature and wrong claims."""
    jwt, missing = _pyjwt(), getattr(error, "claim", "")

    def differs(cause: str, claim: str, expected: Sequence[str]) -> BadJwt:
        found = jwt.decode(text, options={"verify_signature": False}).get(claim)
        return WrongClaim(cause, f"expected {shown(expected)}, found {shown(found)}")

    if isinstance(error, jwt.InvalidAudienceError) or missing == "aud":
        return differs("has no audience (aud) that is in BoundAudiences", "aud", config.audiences)
    if isinstance(error, jwt.InvalidIssuerError) or missing == "iss":
        return differs("is not from the issuer (iss) of this auth method", "iss", config.issuers)
    return BadJwt("is malformed: its claims are invalid")


def shown(value: object) -> str:
    """Return a short form of a JSON value, for messages."""
    text = json.dumps(value)
    return text if len(text) <= _SHOWN_CHARS_MAX else f"{text[:_SHOWN_CHARS_MAX]}…"


def identity_of(claims: Claims, config: JwtConfig, now_s: float) -> Identity:
    """Map verified claims. Raises `BadJwt` if they are not valid at this Unix time."""
    _check_times(claims, config, now_s)
    values = {name: _text(_claim(claims, path)) for path, name in config.values.items()}
    lists = {name: _texts(_claim(claims, path)) for path, name in config.lists.items()}
    mapped = {"value": _present(values), "list": _present(lists)}
    return Identity(_text(claims.get("sub")) or "", mapped, claims)


def missing_claims(identity: Identity, config: JwtConfig) -> dict[str, str]:
    """Return why each mapped claim without a value has none, by its name in binding rules."""
    return {
        f"{group}.{name}": _why_missing(identity.payload, path, group)
        for group, paths in (("value", config.values), ("list", config.lists))
        for path, name in paths.items()
        if name not in identity.claims[group]
    }


def _why_missing(claims: Claims, path: str, group: str) -> str:
    if (found := _claim(claims, path)) is None:
        meant = _pointer(claims, path.removeprefix("/"))
        advice = f"; map {quoted(meant)}" if meant and meant != path else ""
        return f"the JWT has no claim {quoted(path)}{advice}"
    if group == "value" and isinstance(found, list):
        return f"the claim {quoted(path)} is a list; use ListClaimMappings"
    return f"the claim {quoted(path)} has an object; map a JSON pointer to a text in it"


def _pointer(claims: object, path: str) -> str:
    """Return the JSON pointer for names with dots or slashes between them; "" if there is none."""
    for name, inner in claims.items() if isinstance(claims, dict) else ():
        step: str = "/" + name.replace("~", "~0").replace("/", "~1")
        if name == path:
            return step
        is_inside = path.startswith((f"{name}.", f"{name}/"))
        if is_inside and (rest := _pointer(inner, path[len(name) + 1 :])):
            return step + rest
    return ""


def _check_times(claims: Claims, config: JwtConfig, now_s: float) -> None:
    *starts, end_s = times = [claims.get(name) or 0 for name in ("iat", "nbf", "exp")]
    if not (any(times) and all(isinstance(t, int | float) and 0 <= t < 1e18 for t in times)):
        raise BadJwt("is malformed: it needs exp, nbf or iat, in seconds since 1970")
    start_s = max(starts) or end_s - config.before_end_s
    end_s = end_s or start_s + config.after_start_s
    if now_s - config.skew_s > end_s:
        raise BadJwt(f"expired {now_s - end_s:.0f} s ago")
    if now_s + config.skew_s < start_s:
        raise BadJwt(f"is not valid for another {start_s - now_s:.0f} s: compare the clocks")


def _claim(claims: Claims, path: str) -> Any:
    """Return a claim by its name or by a JSON pointer (RFC 6901); None if it is missing."""
    if not path.startswith("/"):
        return claims.get(path)
    found: Any = claims
    for part in path.split("/")[1:]:
        if isinstance(found, list):
            found = {str(at): item for at, item in enumerate(found)}
        if not isinstance(found, dict):
            return None
        found = found.get(part.replace("~1", "/").replace("~0", "~"))
    return found


def _text(value: object) -> str | None:
    """Return a string, number or boolean as valid Unicode text; None for other values."""
    if isinstance(value, str):
        return value.encode(errors="replace").decode()
    return str(value).lower().removesuffix(".0") if isinstance(value, int | float) else None


def _texts(value: object) -> list[str | None] | None:
    """Return a list of texts. A single value is a list of one; None if an item is no text."""
    texts = [_text(item) for item in (value if isinstance(value, list) else [value])]
    return None if None in texts else texts


def _present(claims: Claims) -> Claims:
    return {name: value for name, value in claims.items() if value is not None}

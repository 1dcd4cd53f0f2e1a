"""An issuer of JWTs with a new key, for benchmarks and tests."""

from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.algorithms import RSAAlgorithm

from raftreg.runtime.clock import SystemClock, new_id

#: A binding rule for `Issuer.method`.
RULE = {"AuthMethod": "ci", "BindType": "service", "BindName": "${value.job}"}


class Issuer:
    """Signs with RS256. `pem` and `jwk` are its public key."""

    def __init__(self) -> None:
        self.private = rsa.generate_private_key(65537, 2048)
        self.key = jwt.Key.load(self.private, "RS256")
        public = self.private.public_key()
        self.pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        self.jwk = RSAAlgorithm.to_jwk(public, as_dict=True) | {"kid": new_id()}

    def method(self, **config: Any) -> dict[str, Any]:
        """Return the auth method `ci` for this issuer, with some other fields of `Config`."""
        usual: dict[str, Any] = {"BoundAudiences": ["raftreg"], "ClaimMappings": {"job": "job"}}
        if not any(name.endswith("URL") for name in config):
            usual["JWTValidationPubKeys"] = [self.pem]
        return {"Name": "ci", "Type": "jwt", "Config": usual | config}

    def sign(self, **claims: Any) -> str:
        """Return a new JWT of the job `web` that lasts a day. None leaves a claim out."""
        usual = {"aud": "raftreg", "sub": "web", "job": "web", "jti": new_id(), "iat": 1}
        claims = usual | {"exp": SystemClock().wall() + 86_400} | claims
        present = {name: value for name, value in claims.items() if value is not None}
        return jwt.encode(present, self.key, "RS256", {"kid": self.jwk["kid"]})

    def login(self, **claims: Any) -> dict[str, str]:
        """Return the body of a login with a new JWT."""
        return {"AuthMethod": "ci", "BearerToken": self.sign(**claims)}

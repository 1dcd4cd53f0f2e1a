"""JSON objects of certificates and authorization, for servers and agents."""

from datetime import datetime
from typing import NotRequired, TypedDict


class RootJson(TypedDict):
    """A root certificate. `IntermediateCerts` contains it signed by the previous root."""

    ID: str
    Name: str
    SerialNumber: int
    SigningKeyID: str
    ExternalTrustDomain: str
    NotBefore: str
    NotAfter: str
    RootCert: str
    IntermediateCerts: list[str] | None
    Active: bool
    RotatedOutAt: NotRequired[str]
    PrivateKeyType: str
    PrivateKeyBits: int
    CreateIndex: int
    ModifyIndex: int


class RootsJson(TypedDict):
    """All trusted root certificates. The active one signs."""

    ActiveRootID: str
    TrustDomain: str
    Roots: list[RootJson]


class LeafJson(TypedDict):
    """The certificate of a service.

    Agents add the private key, which they create, and the number of seconds by which their clock is
    ahead of the server's.
    """

    SerialNumber: str
    CertPEM: str
    PrivateKeyPEM: NotRequired[str]
    Service: str
    ServiceURI: str
    ValidAfter: str
    ValidBefore: str
    ClockAheadS: NotRequired[float]
    CreateIndex: int
    ModifyIndex: int


def validity_s(leaf: LeafJson) -> tuple[float, float]:
    """Return start and end of a leaf, in seconds since the Unix epoch. Raises `ValueError`."""
    start, end = map(datetime.fromisoformat, (leaf["ValidAfter"], leaf["ValidBefore"]))
    return start.timestamp(), end.timestamp()


class AuthorizeJson(TypedDict):
    """Decision on a connection, with its reason."""

    Authorized: bool
    Reason: str

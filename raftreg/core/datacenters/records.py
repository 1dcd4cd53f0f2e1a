"""Rows of other datacenters, and the commands that change them."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from raftreg.core.mesh.connect_ca import ROOTS_MAX, SecretText

#: With the own one.
DATACENTERS_MAX: Final = 16
ADDRESSES_MAX: Final = 16
#: A label of DNS, other than those that say what a name is.
NAME_PATTERN: Final = (
    r"^(?!(addr|connect|ingress|node|query|service|virtual)\Z)"
    r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?\Z"
)

Index = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_Host = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_.:\[\]-]{1,261}\Z")]
Addresses = Annotated[tuple[_Host, ...], Meta(max_length=ADDRESSES_MAX)]
_Root = Annotated[str, Meta(max_length=8 * 1024)]


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """The statements of a datacenter about itself. The types are the limits for that input.

    Attributes:
        name: Its public name.
        setting: Its setting `datacenter`.
        addresses: "host:port" of its servers, or of a load balancer.
        cas: The CAs of their certificates in PEM format; "" if they have no HTTPS.
        server_name: Name in these certificates.
        lineage: Id of its cluster, which a recovery changes.
        trust_domain, roots: Those of its mesh. A name constraint with a leading dot would cover
            other domains, so the pattern has none.
    """

    name: Annotated[str, Meta(pattern=NAME_PATTERN)]
    setting: Annotated[str, Meta(pattern=r"^[A-Za-z0-9_.-]{1,128}\Z")]
    addresses: Addresses
    cas: Annotated[str, Meta(max_length=32 * 1024)]
    server_name: _Host
    lineage: Annotated[str, Meta(max_length=64)]
    trust_domain: Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,63}\.consul\Z")]
    roots: Annotated[tuple[_Root, ...], Meta(max_length=ROOTS_MAX)]


class Terms(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The choices of this datacenter for a join.

    Attributes:
        name: The own public name.
        services: See `Peer`.
        policies: Ids of the policies that limit the forwarded requests of the other side.
        addresses: Told to the other side, in place of those of the servers.
        replaces: The other side may take the name of a joined datacenter.
        replaced: The only name that it may take in this way; "" for any.
        keeps_services, keeps_policies: These grants stay those of `replaced`.
        insecure: Neither side needs HTTPS or access control.
    """

    name: str
    services: tuple[str, ...] = ()
    policies: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    replaces: bool = False
    insecure: bool = False
    replaced: str = ""
    keeps_services: bool = False
    keeps_policies: bool = False


class Datacenter(msgspec.Struct, frozen=True, kw_only=True):
    """Another datacenter.

    Attributes:
        id: Id of the invitation.
        index: Its own index at the time of `profile`. A recovery raises the index above all earlier
            ones, so a server below it lags or was replaced.
        trusted: See `Peer`.
        secret: Sent to it.
        secret_hash: Hash of the secret that it sends.
    """

    id: str
    profile: Profile
    index: int
    trusted: str
    terms: Terms
    secret: SecretText
    secret_hash: bytes

    @property
    def name(self) -> str:
        """Public name of the datacenter."""
        return self.profile.name


class DatacenterAdd(msgspec.Struct, frozen=True, kw_only=True, tag="datacenter-add"):
    """Adds a datacenter, unless it has joined with this secret already. The result is True.

    Attributes:
        setting: The setting `datacenter` of this cluster.
        invitation: Hash of the secret of the invitation to use; None at the side that joins.
        now_ms: Milliseconds since the Unix epoch.
    """

    row: Datacenter
    setting: str
    invitation: bytes | None = None
    now_ms: int = 0


class DatacenterRefresh(msgspec.Struct, frozen=True, kw_only=True, tag="datacenter-refresh"):
    """Replaces these fields of a `Datacenter`. The result is False if they are not newer."""

    id: str
    profile: Profile
    index: int
    trusted: str


class DatacenterGrant(msgspec.Struct, frozen=True, kw_only=True, tag="datacenter-grant"):
    """Replaces the fields of `Terms` that are not None. The result is True."""

    name: str
    services: tuple[str, ...] | None = None
    policies: tuple[str, ...] | None = None


class DatacenterRemove(msgspec.Struct, frozen=True, kw_only=True, tag="datacenter-remove"):
    """Removes a datacenter. The result is True."""

    name: str

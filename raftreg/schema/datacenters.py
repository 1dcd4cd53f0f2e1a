"""Bodies of /v1/datacenters."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from raftreg.schema.access.joining import ADDRESSES_MAX, SERVICES_MAX, Address, ServicePattern

DATACENTERS_PATH: Final = "/v1/datacenters"
INVITE_PATH: Final = "/v1/datacenters/invite"
JOIN_PATH: Final = "/v1/datacenters/join"
RESUME_PATH: Final = "/v1/datacenters/resume"
#: Followed by a slash and the name of a joined datacenter.
DATACENTER_PATH: Final = "/v1/datacenter"

Services = Annotated[tuple[ServicePattern, ...], Meta(max_length=SERVICES_MAX)]
_Policies = Annotated[tuple[str, ...], Meta(max_length=64)]


class DatacenterGrantsBody(
    msgspec.Struct, frozen=True, kw_only=True, rename="pascal", forbid_unknown_fields=True
):
    """The grants of this datacenter to another one. A missing field keeps its value.

    Attributes:
        services: Local services that its sidecars may call: names, and prefixes with `*`.
        policies: Names of the policies that say what its callers may do here beyond lookups.
    """

    services: Services | None = None
    policies: _Policies | None = None


class DatacenterInviteBody(DatacenterGrantsBody, frozen=True, kw_only=True, omit_defaults=True):
    """The terms of one side of a join.

    Attributes:
        name: Public name of this datacenter. Default: its present one, or the setting `datacenter`.
        addresses: Addresses at which the other side reaches servers. Default: those of the servers.
        replace: The other side may take the name of a joined datacenter. It then keeps the grants
            that are missing here. In an invitation that needs `Replaces`, or a single datacenter.
        replaces: The only datacenter that the holder of an invitation may replace.
        insecure: Neither side needs HTTPS or access control.
    """

    name: str = ""
    addresses: Annotated[tuple[Address, ...], Meta(max_length=ADDRESSES_MAX)] = ()
    replace: bool = False
    replaces: str = ""
    insecure: bool = False


class DatacenterJoinBody(DatacenterInviteBody, frozen=True, kw_only=True):
    """The same terms, with the invitation of the other side."""

    invitation: str

    def __repr__(self) -> str:
        return f"DatacenterJoinBody({self.name!r})"


class DatacenterJoinedJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The result of a join.

    Attributes:
        name, other: Public names of this datacenter, and of the other one.
        services_here, services_there: Services that the sidecars of the opposite side may call.
    """

    name: str
    other: str
    services_here: tuple[str, ...]
    services_there: tuple[str, ...]


class DatacenterJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Another datacenter, as the server that answers sees it.

    Attributes:
        state: "down" without a copy of its catalog, or if that is 10 s old.
        reason: The last error, while it is down.
        rtt_s: Round-trip time; null while it does not answer.
        age_s: Age of the copy; null before the first one.
        instances: Number of instances in the copy.
        services, policies: The grants to it.
        addresses: Those of its servers.
        insecure: It was joined with `--insecure`.
        paused: This cluster was recovered, and waits for `raftreg datacenter resume`.
        ignored: It follows another cluster as this datacenter.
    """

    name: str
    state: Literal["up", "down"]
    reason: str
    rtt_s: float | None = msgspec.field(name="RTTSeconds")
    age_s: float | None = msgspec.field(name="AgeSeconds")
    instances: int
    services: tuple[str, ...]
    policies: tuple[str, ...]
    addresses: tuple[str, ...]
    insecure: bool
    paused: bool = False
    ignored: bool = False


class DatacentersJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The public name of this datacenter, and the others, the nearest first."""

    name: str
    datacenters: tuple[DatacenterJson, ...]

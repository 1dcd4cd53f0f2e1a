"""Requests between the servers of two datacenters.

After the join, each request has the secret of its datacenter as its token, and `FROM` and `SINCE`
in its query. The fast path knows neither parameter, so it leaves these requests to `Guests`.
"""

import hashlib
from typing import Annotated, Final

import msgspec

from raftreg.client.tls import ClientTls
from raftreg.config.certificates import client_context, in_memory
from raftreg.core.datacenters.records import Index, Profile
from raftreg.errors import NoLeader, RaftregError
from raftreg.schema.datacenters import Services

ADMIT_PATH: Final = "/v1/internal/datacenter/admit"
FEED_PATH: Final = "/v1/internal/datacenter/feed"
POLL_PATH: Final = "/v1/internal/datacenter/poll"
#: Name of the sender, and its `Datacenter.index` for the receiver.
FROM: Final = "from-dc"
SINCE: Final = "dc-index"
#: Id of the sender's cluster, unless a restore could still change it.
CLUSTER: Final = "from-cluster"
#: The caller of a forwarded request: its `packed` rules, and the accessor of its token.
RULES_HEADER: Final = "X-Raftreg-Rules"
ACCESSOR_HEADER: Final = "X-Raftreg-Accessor"
MESSAGE_BYTES_MAX: Final = 256 * 1024
CONNECT_S: Final = 2.0
_REASON_CHARS_MAX: Final = 300

#: The only routes that a datacenter's secret opens besides those above, whatever its policies are.
_FORWARDED: Final = tuple(
    f"/v1/{name}"
    for name in (
        *("kv/", "txn", "session/", "event/", "query", "catalog/", "health/", "coordinate/"),
        *("status/", "internal/ui/"),
    )
)
_FORWARDED_READS: Final = ("/v1/config/", "/v1/history/why/")
_TIMELINE: Final = "/v1/history"

_Secret = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")]


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """One side of a join; see `Datacenter` and `Terms`."""

    profile: Profile
    index: Index
    services: Services
    insecure: bool


class Admit(msgspec.Struct, frozen=True, kw_only=True):
    """The request to use an invitation. Its response is an `Offer`.

    Attributes:
        sends, accepts: The secrets that the joining side will send, and accept.
        dry_run: Only check whether it would be admitted.
    """

    offer: Offer
    invitation: _Secret
    sends: _Secret
    accepts: _Secret
    dry_run: bool

    def __repr__(self) -> str:
        return "Admit(…)"


class Polled(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The response to a poll. It is empty if no leader has confirmed the state of the server.

    Attributes:
        epoch, newest: A copy at this position has all changes from before the request.
        index: The present index.
        profile: None if the sender has named its `digest`.
        services: The services that the sidecars of the sender may call; None in an empty response.
        ignored: Another cluster than the sender's counts as its datacenter here.
        serving: `CallTerms.serving` of these services, by their names in lower case.
    """

    epoch: Annotated[str, msgspec.Meta(max_length=64)] = ""
    newest: Index = 0
    index: Index = 0
    profile: Profile | None = None
    services: Services | None = None
    ignored: bool = False
    serving: dict[str, str] = {}


def is_forwarded(method: str, route: str) -> bool:
    """Return whether a route, given by its path pattern, may be called across datacenters."""
    if method in {"GET", "HEAD"} and (route == _TIMELINE or route.startswith(_FORWARDED_READS)):
        return True
    return route.startswith(_FORWARDED)


def paused_text(name: str) -> str:
    """Return why a recovered datacenter with this name neither sends nor answers requests."""
    return f"{name} was recovered, and waits for `raftreg datacenter resume`"


def ignored_text(name: str) -> str:
    """Return why the requests of a cluster that calls itself by this name are refused."""
    return f"the other side follows another cluster as {name}"


def digest(profile: Profile) -> str:
    """Return a short text that identifies a profile."""
    return hashlib.sha256(msgspec.json.encode(profile)).hexdigest()[:16]


def tls_for(cas: str, server_name: str) -> ClientTls:
    """Return TLS that trusts only these CAs; plaintext without any. Raises `ConfigurationError`."""
    if not cas:
        return ClientTls(enabled=False, context=client_context)
    with in_memory(cas.encode()) as file:
        context = client_context(ca_file=file, further_names=[server_name])
    return ClientTls(enabled=True, context=lambda: context)


def reason_of(error: RaftregError) -> str:
    """Return an error of the other side as one short line that is not taken for a local one."""
    text = error.message[:_REASON_CHARS_MAX].replace(NoLeader.TEXT, "it has no leader")
    return "".join(char if char.isprintable() else " " for char in text.partition("; set ")[0])

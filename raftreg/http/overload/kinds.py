"""Sorts waiting requests into groups that take turns (ADR 29). Pure.

The programs of a host have one address and often one token, so their requests must tell them apart.
A wrong group changes only the order of requests. So heads are searched here, not parsed.
"""

import re
from typing import NamedTuple

#: A fixed list, so that no client can make further kinds.
_SUBJECT = re.compile(
    r"/v1/(health|catalog|query|kv|txn|session/renew|session|status"
    r"|agent/(?:check/(?=pass|warn|fail|update)|connect|mesh|metrics|problems)|agent)"
)
_WAITS = re.compile(r"[?&](?:index=[1-9]|hash=\w)|^/v3/|^/v1/agent/(?:monitor|.*[?&]wait=)")
_FROM_COPY = re.compile(r"[?&](?:cached|stale)\b")
#: A body of 100,000 bytes or more.
_LARGE = re.compile(r"\ncontent-length: *\d{6}")
_SENDER = re.compile(r"\n(?:user-agent|x-consul-token|authorization|connection):[^\r]*")


class Kind(NamedTuple):
    """Requests that need the same resources.

    Attributes:
        subject: Start of the path; "" for all rare ones.
        reads: The method is GET.
        waits: It is a blocking query or a stream.
        from_copy: It needs no leader.
        names_datacenter: It may wait for another datacenter.
        is_large: It has a large body.
    """

    subject: str = ""
    reads: bool = False
    waits: bool = False
    from_copy: bool = False
    names_datacenter: bool = False
    is_large: bool = False


class Flow(NamedTuple):
    """Requests of one kind that seem to come from one program.

    Attributes:
        kind: Their kind.
        sender: See `sender_of`.
        is_known: The fast path has served the same request before, unlike most of a new flood.
        is_pressing: The connection has waited long, and has sent its next request at once.
    """

    kind: Kind = Kind()
    sender: tuple[str, ...] = ()
    is_known: bool = False
    is_pressing: bool = False


def kind_of(method: str, target: str, fields: str) -> Kind:
    """Return the kind of a request. `fields` has its headers in lower case, or only `Accept`."""
    subject = _SUBJECT.match(target)
    return Kind(
        subject[1] if subject else "",
        method == "GET",
        "event-stream" in fields or bool(_WAITS.search(target)),
        bool(_FROM_COPY.search(target)),
        "dc=" in target,
        method != "GET" and bool(_LARGE.search(fields)),
    )


def split_head(head: bytes) -> tuple[str, str, str]:
    """Return the arguments of `kind_of`."""
    method, _, rest = head.decode("latin-1").partition(" ")
    target, _, fields = rest.partition(" ")
    return method, target, fields.lower()


def sender_of(client: str, fields: str) -> tuple[str, ...]:
    """Return what the requests of one program have in common."""
    return (client, *_SENDER.findall(fields))

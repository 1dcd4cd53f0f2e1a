"""Formats by which `raftreg tls ca` and agents learn and change the CAs of the servers."""

from typing import Final

import msgspec

#: Below /v1/acl, where permissions are enforced in audit mode too.
AUTHORITY_PATH: Final = "/v1/acl/authority"
HISTORY_PATH: Final = "/v1/acl/authority/history"


class Authority(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The CAs of a server, and what it knows about the other hosts.

    Attributes:
        files: Its CAs with their keys, by the names in `authority_dir`.
        servers: URL of HTTPS of each member, by name; "" if it has registered none.
        obstacle: Why the CAs must not be changed now, with the remedy; "" if they may.
        hosts: Whether it is alive, for each agent that has joined by an invitation.
        following: The agents that have reported to this server that they trust the present CA.
    """

    node: str
    files: dict[str, bytes]
    servers: dict[str, str]
    obstacle: str
    hosts: dict[str, bool]
    following: frozenset[str]

    def __repr__(self) -> str:
        return f"Authority({self.node!r})"

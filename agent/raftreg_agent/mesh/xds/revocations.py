"""Notices when a caller of an Envoy may have lost its access. Pure.

Envoy checks a certificate once per connection, and an intention once per request. It ends open
connections and streams only by draining a filter chain, which it does when the chain changes.
"""

from collections.abc import Mapping

from raftreg.mesh.proxy_config import PeerBody, ProxyConfig
from raftreg_agent.mesh.xds.resources.messages import digest


class Revocations:
    """Compares each configuration of an Envoy with the one before.

    Attributes:
        last: Identifies the last change that may have shut a caller out; "" before the first.
    """

    def __init__(self) -> None:
        self.last = ""
        self._admitting: set[str] | None = None
        self._denying: set[str] = set()
        self._roots: set[str] = set()
        self._peers: Mapping[str, PeerBody] = {}

    def observe(self, config: ProxyConfig, roots: str) -> None:
        """Take a configuration, and the trusted roots in PEM format ("" while they are unknown)."""
        found = set(roots.split("-----BEGIN")) if roots else self._roots
        is_narrowed = bool(self._roots - found) or any(
            peer.lacks_root_of(self._peers.get(name, peer)) for name, peer in config.peers.items()
        )
        self._roots, self._peers = found, config.peers
        if (inbound := config.inbound) is not None:
            rules = {
                digest((it.caller, it.destination, it.action, it.permissions)): it.action
                for it in inbound.intentions
            }
            admitting = {key for key, action in rules.items() if action != "deny"}
            denying = {key for key, action in rules.items() if action != "allow"}
            denying |= {"token"} if inbound.needs_token else set()
            if self._admitting is not None and denying:
                is_narrowed |= bool(denying - self._denying or self._admitting - admitting)
            self._admitting, self._denying = admitting, denying
        if is_narrowed:
            self.last = digest((self.last, config.revision, roots))

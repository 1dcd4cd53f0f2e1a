"""The profile that this datacenter tells the others."""

import asyncio
from collections.abc import Iterator

from raftreg.config.addresses import bracketed
from raftreg.core.datacenters.records import ADDRESSES_MAX, Profile, Terms
from raftreg.core.identity import IDENTITY
from raftreg.core.snapshots.lineage import LINEAGE, lineage_of
from raftreg.model import ConfigEntry, Lineage
from raftreg.server.access.invitations import ca_of
from raftreg.server.cluster.server_list import listed_servers
from raftreg.server.context import Context
from raftreg.tls.authority import certificates_only


class OwnProfile:
    """Makes the profile. All servers of a cluster come to the same one.

    Attributes:
        has_https: Other datacenters can verify this server, and need no certificate.
        is_known: `read_cas` has succeeded, or is not needed.
    """

    def __init__(self, context: Context) -> None:
        settings, tls = context.settings, context.settings.tls
        self.has_https = bool(settings.public_https and tls.ca_file and not tls.verify_client)
        self.is_known = not self.has_https
        self._context = context
        self._cas = ""
        self._entry: ConfigEntry | None = None
        self._lineage = Lineage()

    async def read_cas(self) -> None:
        """Read the CAs from their file. If that is missing, the former ones stay."""
        if self.has_https:
            cas = certificates_only(await asyncio.to_thread(ca_of, self._context.settings))
            if cas:
                self._cas, self.is_known = cas.decode(), True

    def lineage(self) -> Lineage:
        """Return the lineage of this cluster."""
        state = self._context.machine.state
        entry = state.config.get(LINEAGE) or state.config.get(IDENTITY)
        if entry is not self._entry:
            self._entry, self._lineage = entry, lineage_of(state)
        return self._lineage

    def get(self, terms: Terms) -> Profile:
        """Return the profile for the datacenter with these terms."""
        settings, state = self._context.settings, self._context.machine.state
        return Profile(
            name=terms.name,
            setting=settings.datacenter,
            addresses=self.addresses(terms),
            cas=self._cas,
            server_name=settings.server_name,
            lineage=self.lineage().id,
            trust_domain=state.connect.trust_domain,
            roots=tuple(root.certificate for root in state.connect.roots),
        )

    def addresses(self, terms: Terms) -> tuple[str, ...]:
        """Return the addresses in that profile."""
        return terms.addresses or tuple(sorted(set(self._of_servers())))[:ADDRESSES_MAX]

    def _of_servers(self) -> Iterator[str]:
        """Yield "host:port" of each server, with its tagged address `wan` if it has its own."""
        settings, status = self._context.settings, self._context.replica.status()
        catalog = self._context.machine.state.catalog
        own = settings.public_https if self.has_https else settings.public_http
        for server, listed in zip(status.servers, listed_servers(status, catalog), strict=True):
            url = listed.https if self.has_https else listed.http
            url = url or (own if server.id == status.id else "")
            host, _, port = url.rpartition("/")[2].rpartition(":")
            node = catalog.node_named(server.name)
            if node and node.tagged_addresses.get("wan", "") not in ("", node.address):
                host = bracketed(node.tagged_addresses["wan"])
            if port:
                yield f"{host}:{port}"

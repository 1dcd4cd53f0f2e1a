"""The feeds of this catalog for other datacenters: one for each grant that hides other rows."""

from typing import NamedTuple

from raftreg.core.access.rights import EVERYTHING, Rights
from raftreg.core.datacenters.records import Datacenter
from raftreg.core.datacenters.rights import granted_lookups
from raftreg.server.context import Context
from raftreg.server.view import ViewFeed
from raftreg.server.view.writer import ViewWriter


class GrantFeed(NamedTuple):
    """A feed, and the writer of its streams."""

    feed: ViewFeed
    writer: ViewWriter


class Feeds:
    """Keeps the feeds that the present grants need.

    The epoch of a feed names its rights. So a copy is replaced when they change, and no stream
    resumes in a feed with other rows.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._by_suffix: dict[str, GrantFeed] = {}
        self._suffixes: dict[str, str] = {}  # by datacenter

    def of(self, row: Datacenter) -> GrantFeed:
        """Return the feed for a present row."""
        suffix, _ = self._grant(row)
        if self._suffixes.get(row.name) != suffix:
            self.update()
        return self._by_suffix[suffix]

    def update(self) -> None:
        """Start the feeds of all datacenters, and close the others."""
        context = self._context
        grants = {name: self._grant(row) for name, row in context.machine.state.datacenters.items()}
        self._suffixes = {name: suffix for name, (suffix, _) in grants.items()}
        for suffix in self._by_suffix.keys() - self._suffixes.values():
            self._by_suffix.pop(suffix).feed.close()
        for suffix, rights in grants.values():
            if suffix not in self._by_suffix:
                self._by_suffix[suffix] = self._start(suffix, rights)

    def _start(self, suffix: str, rights: Rights) -> GrantFeed:
        context, own = self._context, self._context.feed.epoch
        feed = ViewFeed(context.machine, lambda: own() and own() + suffix, grant=rights)
        return GrantFeed(feed, ViewWriter(feed, context.replica.status, context.authorizer))

    def _grant(self, row: Datacenter) -> tuple[str, Rights]:
        """Return the end of the epoch for a datacenter, and its rights."""
        state, principals = self._context.machine.state, self._context.authorizer.principals
        policies = filter(None, map(state.acl.policies.get, row.terms.policies))
        rights = granted_lookups(tuple(map(principals.rules_of, policies)))
        if rights.reads_catalog or not state.acl.is_on:
            return "-all", EVERYTHING
        return f"-{rights.digest}", rights

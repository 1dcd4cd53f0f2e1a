"""Connects the limits of tables and the quota to a server."""

from functools import partial

from raftreg.server.context import Context
from raftreg.server.limits.metrics import LimitCollector, QuotaCollector
from raftreg.server.limits.tables import full_tables
from raftreg.server.parts import Parts
from raftreg.server.problems.rule import Rule


def setup(context: Context, parts: Parts) -> None:
    """Report how full the store and its tables are."""
    limits = LimitCollector(context.leadership)

    def servers() -> int:
        return len(context.replica.status().servers)

    parts.problems(Rule("limits", partial(full_tables, servers, limits.shares)))
    parts.metrics(limits, QuotaCollector(context.quota))

"""Description of an operation, and the goals for its cost."""

import enum
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from bench.operations.site import Site

#: Part of one call of an operation. The steps of a call share the dictionary; see `Site.new_call`.
Step = Callable[[Site, dict[str, Any]], Awaitable[object]]


class Scope(enum.Enum):
    """What an operation concerns. A value is its largest growth of cost at ten times the size."""

    ONE = 1.5
    ALL = 12.0


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """An ordinary use of a route, a command or a method of a client.

    Attributes:
        name: Name for the table of results, and for `--route`.
        scope: Whether it concerns one thing or everything.
        run: The step that is measured.
        before, after: Steps that prepare a call and clean up. They are not measured.
        at_once: Number of concurrent calls.
        in_consul: Consul has the operation, and its steps work on a site of Consul.
        consul_times: Most that it may cost as a multiple of Consul's cost; None: no such goal.
        needs_tokens: It only works with access control.
        is_command: It starts a process. It gets two turns, and is compared with `lookup`.
        in_quick: A quick run measures it even if `--route` does not name it.
    """

    name: str
    scope: Scope
    run: Step
    before: Step | None = None
    after: Step | None = None
    at_once: int = 1
    in_consul: bool = False
    consul_times: float | None = 1.0
    needs_tokens: bool = False
    is_command: bool = False
    in_quick: bool = True

    def runs_on(self, site: Site) -> bool:
        """Return whether a site has the operation."""
        has_tokens = bool(site.token) or not self.needs_tokens
        return has_tokens and (self.in_consul or not site.is_consul)

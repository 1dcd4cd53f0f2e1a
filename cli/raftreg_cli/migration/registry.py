"""One of the two registries: its newest list of hosts, and transactions.

The host of a server of Consul moves, too. Then raftreg's agent answers at the address that the
bridge knows as Consul's. Lists tell which registry they come from, and every transaction for Consul
requires that a key is missing that raftreg has.
"""

import asyncio
import math
from collections.abc import Iterable, Set
from typing import Any, Final

import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.http import FILTERED_HEADER, Response
from raftreg.client.records import duration_text
from raftreg.errors import ConfigurationError, Forbidden, NoLeader, RaftregError, Unreachable
from raftreg.model import BRIDGE_TIMES
from raftreg.problems.work import note
from raftreg.schema.servers import HTTP_META
from raftreg_cli.migration.hosts import SERVER_SERVICE, Hosts, Row, hosts_of
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.transactions import Transaction, for_consul
from raftreg_cli.permissions import Named, denied, listed

PATH: Final = "/v1/internal/ui/nodes"
#: Waits between two reads, by the number of hosts: 0.5 s for 1,000, whose list has 2 MB.
_PAUSE_PER_HOST_S: Final = 0.0005
_PAUSE_S_MAX: Final = 5.0
_LIST_BYTES_MAX: Final = 1 << 30
#: A registry that was restarted without data has a lower index, and holds a query with the former
#: index back for this whole time.
_BLOCKED_S: Final = 10.0
#: For this long after its index went back, a registry may lack rows that agents will send again.
_WENT_BACK_S: Final = 30.0
_ROUND: Final = 3  #: of the backoff after failures
_ELECTION_ROUNDS_MAX: Final = 20  #: of the backoff
_RESOURCES: Final = ("node", "service")

_log = structlog.get_logger(__name__)


class ConsulUnreachable(RaftregError):
    """No server of Consul can be reached. Advice for `Unreachable` is about servers of raftreg."""

    code = "consul_unreachable"
    exit_code = Unreachable.exit_code


class Registry:
    """A registry that the bridge reads and writes.

    Args:
        side: Which of both.
        client: Its client.
        changed: Is set after each read.
        bridge: Name of the bridge.

    Attributes:
        hosts: The newest complete list; None before the first one, and while reads fail.
        reads: Number of lists so far.
        index: Index of the newest list.
        is_filtered: The registry says that the token may not read all of that list. Consul does so
            since 1.11.
    """

    def __init__(
        self, side: Side, client: RegistryClient, changed: asyncio.Event, bridge: str
    ) -> None:
        self.side = side
        self._only_in_raftreg = BRIDGE_TIMES + bridge
        self.client = client
        self.hosts: Hosts | None = None
        self.reads = 0
        self.index = 0
        self.is_filtered = False
        self._went_back_until = -math.inf
        self._hidden: frozenset[Named] = frozenset()
        self._changed = changed

    @property
    def went_back(self) -> bool:
        """True if the index has just gone back: the registry was restored or replaced."""
        return self.client.clock.monotonic() < self._went_back_until

    async def check(self, access: str) -> None:
        """Check that the address belongs to this registry, and the permissions of the token.

        Args:
            access: "read" or "write", for all nodes and services.

        Raises:
            Forbidden: The token lacks a permission. The registry would return a shorter list.
            ConfigurationError: The address is that of the other registry.
            RaftregError: The registry can't be read.
        """
        await self._nodes()
        asked = [(kind, "") for kind in _RESOURCES]
        if self.side is Side.CONSUL and access == "write":
            asked.append(("key", self._only_in_raftreg))  # Consul wants it for `check-not-exists`
        if lacking := await denied(self.client, access, asked):
            needed = " and ".join(f'{kind}:{access} on "{name}"' for kind, name in lacking)
            raise Forbidden(f"the token for {self.side.title} lacks {needed}")

    async def hidden(self, missing: Set[Named]) -> frozenset[Named]:
        """Return the nodes and services that `hosts` may lack only because of the token.

        Args:
            missing: Nodes and services that it lacks.

        Raises:
            RaftregError: The registry does not answer.
        """
        before = self._hidden & missing
        found = frozenset(await denied(self.client, "read", sorted(missing)))
        if before - found:  # `hosts` may be older than the permission
            await self.read()
        if found - before:
            _log.warning("copies_kept", registry=self.side.value, may_not_read=listed(found))
        self._hidden = found
        return found | before

    async def _nodes(self, after: int = 0) -> tuple[Response, list[Row]]:
        """Return the list of nodes of this registry, and its rows. See `_answer`.

        Raises:
            ConfigurationError: All servers belong to the other registry.
            ConsulUnreachable: No server of Consul answers.
            NoLeader: No leader was elected for several seconds.
        """
        wrong: set[str] = set()
        while True:
            response = await self._answer(0 if wrong else after)
            rows = response.json(list[dict[str, Any]] | None) or []
            if _server_side(rows) is not self.side.other:
                return response, rows
            if response.address in wrong:
                option = "--http-addr" if self.side is Side.RAFTREG else "--consul"
                raise ConfigurationError(
                    f"{response.address} belongs to {self.side.other.title}: "
                    f"set {option} to a server of {self.side.title}"
                )
            wrong.add(response.address)
            self.client.distrust(response.address)

    async def _answer(self, after: int) -> Response:
        """Return the list of nodes of any server that knows a leader.

        Args:
            after: Wait a while for a list with a higher index than this; 0: don't wait.

        Raises:
            ConsulUnreachable: No server of Consul can be reached.
            NoLeader: No leader was elected for several seconds.
        """
        try:
            for round_number in range(_ELECTION_ROUNDS_MAX):
                response = await self.client.request(
                    "GET",
                    PATH,
                    params={"index": after, "wait": duration_text(_BLOCKED_S)} if after else {},
                    wait_s=_BLOCKED_S if after else 0.0,
                    body_bytes_max=_LIST_BYTES_MAX,
                )
                if _has_leader(response):
                    return response
                self.client.distrust(response.address)
                await self.client.pause(round_number)
            raise NoLeader(f"{self.side.title} has none")
        except Unreachable as error:
            if self.side is Side.CONSUL and type(error) is Unreachable:
                text = f"{error.message}: set --consul to servers of Consul"
                raise ConsulUnreachable(text) from error
            raise

    async def read(self, after: int = 0) -> Hosts:
        """Read the list once. See `_answer`.

        A server registers itself, so a list without one is not complete: the registry has just
        started without data, or the token may not read them.

        Raises:
            RaftregError: The registry can't be read, or the list has no server.
        """
        known = self.index  # another read may return a newer list meanwhile
        response, rows = await self._nodes(after)
        if response.index < known:
            self._went_back_until = self.client.clock.monotonic() + _WENT_BACK_S
            _log.warning("registry_went_back", registry=self.side.value)
        if _server_side(rows) is None:
            raise RaftregError(f"{self.side.title} lists none of its own servers")
        self.hosts, self.index = hosts_of(rows), response.index
        self.is_filtered = FILTERED_HEADER in response.headers
        self.reads += 1
        self._changed.set()
        return self.hosts

    async def follow(self) -> None:
        """Keep `hosts` up to date. Failures are logged, and never end it."""
        while True:
            after = 0 if self.hosts is None else self.index
            try:
                hosts = await self.read(after)
            except RaftregError as error:
                self.hosts = None
                _log.warning("registry_not_read", registry=self.side.value, reason=error.message)
                note(f"Reading the catalog of {self.side.value}", error.message)
                await self.client.pause(_ROUND)
                continue
            note(f"Reading the catalog of {self.side.value}", "")
            await asyncio.sleep(min(len(hosts) * _PAUSE_PER_HOST_S, _PAUSE_S_MAX))
            if self.index == after:  # a server may not have waited
                await self.client.pause(0)

    async def write(self, transaction: Transaction) -> str:
        """Run a transaction; return "", or the reason why it had no effect."""
        operations = list(transaction.operations)
        if self.side is Side.CONSUL:
            operations = [
                *map(for_consul, operations),
                kv_op("check-not-exists", self._only_in_raftreg),
            ]
        try:
            outcome = await self.client.txn.run(operations)
        except RaftregError as error:
            return error.message
        return "; ".join(text for _, text in outcome.errors[:1])


def _has_leader(response: Response) -> bool:
    """Return False for an old list, which a server of Consul sends while it knows no leader."""
    return response.headers.get("X-Consul-KnownLeader") != "false"


def _server_side(rows: Iterable[Row]) -> Side | None:
    """Return the registry that a list comes from; None if it has no server."""
    services = [row for node in rows for row in node["Services"] or ()]
    metas = [row["Meta"] or {} for row in services if row["Service"] == SERVER_SERVICE]
    if not metas:
        return None
    return Side.RAFTREG if any(HTTP_META in meta for meta in metas) else Side.CONSUL

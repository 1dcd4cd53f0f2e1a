"""One of the two registries: its newest list of hosts, and transactions.

The host of a server of Consul moves, too. Then raftreg's agent answers at the address that the
bridge knows as Consul's. Lists tell which registry they come from, and every transaction for Consul
requires that a key is missing that raftreg has.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import aclosing
from typing import Any, Final

import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.http import Response
from raftreg.errors import ConfigurationError, Forbidden, NoLeader, RaftregError, Unreachable
from raftreg.model import BRIDGE_TIMES
from raftreg_agent.coordinates import HTTP_META
from raftreg_cli.bridge.hosts import SERVER_SERVICE, Hosts, Row, hosts_of
from raftreg_cli.bridge.plan import Side
from raftreg_cli.bridge.transactions import Transaction

PATH: Final = "/v1/internal/ui/nodes"
#: Waits between two reads, by the number of hosts: 0.5 s for 1,000, whose list has 2 MB.
_PAUSE_PER_HOST_S: Final = 0.0005
_PAUSE_S_MAX: Final = 5.0
_FAILURES_S: Final = 10.0
#: A registry that was restarted without data has a lower index, and holds a query with the former
#: index back for this whole time.
_BLOCKED_S: Final = 10.0
_ROUND: Final = 3  #: of the backoff after failures for `_FAILURES_S`
_ELECTION_ROUNDS_MAX: Final = 20  #: of the backoff
_ACL_OFF: Final = 401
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
    """

    def __init__(
        self, side: Side, client: RegistryClient, changed: asyncio.Event, bridge: str
    ) -> None:
        self.side = side
        self._only_in_raftreg = BRIDGE_TIMES + bridge
        self.client = client
        self.hosts: Hosts | None = None
        self.reads = 0
        self._changed = changed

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
        asked = [{"Resource": kind, "Access": access, "Segment": ""} for kind in _RESOURCES]
        if self.side is Side.CONSUL and access == "write":
            # Consul wants this permission for `check-not-exists`.
            key = {"Resource": "key", "Access": "write", "Segment": self._only_in_raftreg}
            asked.append(key)
        response = await self.client.request(
            "POST", "/v1/internal/acl/authorize", json=asked, accept=(200, _ACL_OFF)
        )
        if response.status == _ACL_OFF:
            return
        pairs = zip(asked, response.json(), strict=True)
        lacking = [question for question, answer in pairs if not answer["Allow"]]
        if lacking:
            needed = " and ".join(
                f'{row["Resource"]}:{row["Access"]} on "{row["Segment"]}"' for row in lacking
            )
            raise Forbidden(f"the token for {self.side.title} lacks {needed}")

    async def _nodes(self) -> Response:
        """Return the list of nodes of this registry.

        Raises:
            ConfigurationError: All servers belong to the other registry.
            ConsulUnreachable: No server of Consul answers.
            NoLeader: No leader was elected for several seconds.
        """
        wrong: set[str] = set()
        while True:
            response = await self._answer()
            if _server_side(response.json() or ()) is not self.side.other:
                return response
            if response.address in wrong:
                option = "--http-addr" if self.side is Side.RAFTREG else "--consul"
                raise ConfigurationError(
                    f"{response.address} belongs to {self.side.other.title}: "
                    f"set {option} to a server of {self.side.title}"
                )
            wrong.add(response.address)
            self.client.distrust(response.address)

    async def _answer(self) -> Response:
        """Return the list of nodes of any server that knows a leader.

        Raises:
            ConsulUnreachable: No server of Consul can be reached.
            NoLeader: No leader was elected for several seconds.
        """
        try:
            for round_number in range(_ELECTION_ROUNDS_MAX):
                response = await self.client.request("GET", PATH)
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

    async def read(self) -> Hosts:
        """Read the list once.

        Raises:
            RaftregError: The registry can't be read, or the list is not complete.
        """
        hosts = self._decode(await self._nodes())
        if hosts is None:
            raise RaftregError(f"{self.side.title} lists none of its own servers")
        self.hosts = hosts
        return hosts

    async def follow(self) -> None:
        """Keep `hosts` up to date. Failures are logged, and never end it."""
        while True:
            try:
                await self._follow()
            except RaftregError as error:
                self.hosts = None
                _log.warning("registry_not_read", registry=self.side.value, reason=error.message)
                await self.client.pause(_ROUND)

    async def _follow(self) -> None:
        async with aclosing(
            self.client.watch(PATH, self._decode, wait_s=_BLOCKED_S, patience_s=_FAILURES_S)
        ) as changes:
            async for change in changes:
                if change.value is None:
                    _log.warning("registry_without_servers", registry=self.side.value)
                    continue
                self.hosts = change.value
                self.reads += 1
                self._changed.set()
                pause_s = len(change.value) * _PAUSE_PER_HOST_S
                await asyncio.sleep(min(pause_s, _PAUSE_S_MAX))

    async def write(self, transaction: Transaction) -> str:
        """Run a transaction; return "", or the reason why it had no effect."""
        operations = list(transaction.operations)
        if self.side is Side.CONSUL:
            operations.append(kv_op("check-not-exists", self._only_in_raftreg))
        try:
            outcome = await self.client.txn.run(operations)
        except RaftregError as error:
            return error.message
        return "; ".join(text for _, text in outcome.errors[:1])

    def _decode(self, response: Response) -> Hosts | None:
        """Return the hosts of a response; None if no server is among them.

        A server registers itself, so the list is not complete then: the registry has just started
        without data, or the token may not read them.

        Raises:
            NoLeader: The server knows no leader. Others are asked next.
            Unreachable: The address belongs to the other registry now. Others are asked next.
        """
        if not _has_leader(response):
            self.client.distrust(response.address)
            raise NoLeader(response.address)
        rows: list[dict[str, Any]] = response.json(list[dict[str, Any]])
        found = _server_side(rows)
        if found is self.side.other:
            self.client.distrust(response.address)
            raise Unreachable(f"{response.address} belongs to {found.title} now")
        return None if found is None else hosts_of(rows)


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

"""The running bridge: compares both registries after each change and writes the difference.

It keeps no state, and writes only what is missing. So several bridges of one name may run at once:
when one dies, the others go on without a pause.
"""

import asyncio
import os
import platform
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.model import BRIDGE_TIMES
from raftreg.problems.work import note
from raftreg_cli.migration.held import Gaps, missing
from raftreg_cli.migration.hosts import Hosts
from raftreg_cli.migration.plan import Plan, Side, compare
from raftreg_cli.migration.ports import Ports
from raftreg_cli.migration.registry import Registry
from raftreg_cli.migration.transactions import Transaction

#: Each running bridge has a key below this one and its name.
KEYS: Final = "raftreg/bridge/"
#: Keys with what a bridge has imported. Names of bridges have no full stop.
IMPORTED: Final = f"{KEYS}.imported/"
_KEY_TTL_S: Final = 15.0
_KEY_RENEWED_S: Final = 5.0
_WRITES_MAX: Final = 8  # at once, to one registry
#: After a write the next comparison waits for the changed list, but no longer than this. A
#: transaction without an effect changes no list.
_NEW_LIST_S_MAX: Final = 1.0
_EQUAL_WRITES_MAX: Final = 5
_COMPARED_AFTER_S: Final = 10.0  # without a change, for instances that are held

_log = structlog.get_logger(__name__)


async def forget(client: RegistryClient, name: str) -> None:
    """Delete the keys that stay when a bridge ends."""
    await client.kv.delete(BRIDGE_TIMES + name)
    await client.kv.delete_tree(f"{IMPORTED}{name}/")


class Refusals:
    """Decides which refused transactions are worth a warning.

    A single refusal is usual: another bridge or an agent was faster. The next comparison sees that.
    """

    def __init__(self) -> None:
        self._seen: dict[tuple[Side, str], tuple[str, int]] = {}

    def is_news(self, node: tuple[Side, str], refusal: str) -> bool:
        """Return True for the second equal refusal in a row; "" is a success."""
        if not refusal:
            self._seen.pop(node, None)
            return False
        last, number = self._seen.get(node, ("", 0))
        number = number + 1 if last == refusal else 1
        self._seen[node] = (refusal, number)
        return number == 2


class WithoutEffect:
    """Finds transactions that succeed, but after which the registry still lists another copy.

    A version of Consul may drop a field, or change it. Otherwise the bridge would write for ever.
    """

    def __init__(self) -> None:
        self._succeeded: dict[tuple[Side, str], tuple[Transaction, int]] = {}

    def note(self, side: Side, transaction: Transaction) -> None:
        """Count a success."""
        last, number = self._succeeded.get((side, transaction.node), (None, 0))
        number = number + 1 if last == transaction else 1
        self._succeeded[side, transaction.node] = (transaction, number)
        if number == _EQUAL_WRITES_MAX:
            _log.warning("copy_differs", registry=side.value, node=transaction.node)

    def without(self, plan: Plan) -> Plan:
        """Return a plan without transactions that have succeeded several times in a row."""
        planned = {(side, each.node) for side in Side for each in plan.writes[side]}
        self._succeeded = {key: row for key, row in self._succeeded.items() if key in planned}
        done = [row[0] for row in self._succeeded.values() if row[1] >= _EQUAL_WRITES_MAX]
        writes = {
            side: tuple(each for each in plan.writes[side] if each not in done) for side in Side
        }
        return msgspec.structs.replace(plan, writes=writes)


class Bridge:
    """Keeps the copies in both registries up to date.

    Args:
        name: Name of the bridge.
        clients: Clients of both registries.
    """

    def __init__(self, name: str, clients: Callable[[Side], RegistryClient]) -> None:
        self.name = name
        self._changed = asyncio.Event()
        self.sides = {side: Registry(side, clients(side), self._changed, name) for side in Side}
        self._ports = Ports(self._changed)
        self._clock = clients(Side.RAFTREG).clock
        self._refusals = Refusals()
        self._without_effect = WithoutEffect()
        #: Time at which both registries were last equal, in seconds since 1970; 0: not yet.
        self._equal_at = 0

    async def run(self) -> None:
        """Copy until the task is cancelled.

        Raises:
            RaftregError: A registry can't be used at the start.
        """
        for registry in self.sides.values():
            await registry.check("write")
        key = f"{KEYS}{self.name}/{platform.node()}-{os.getpid()}"
        kv = self.sides[Side.RAFTREG].client.kv
        await kv.put(key, b"", ttl_s=_KEY_TTL_S)
        _log.info("bridge_runs", name=self.name)
        try:
            async with asyncio.TaskGroup() as group:
                for registry in self.sides.values():
                    group.create_task(registry.follow())
                group.create_task(self._ports.run())
                group.create_task(self._announce(key))
                group.create_task(self._copy())
        finally:
            with suppress(RaftregError):
                await kv.delete(key)

    async def _announce(self, key: str) -> None:
        """Renew the key that shows that this bridge runs, and store when it has last been done.

        Servers show the latter as `raftreg_bridge_age_seconds`, also when no bridge runs.
        """
        kv, stored = self.sides[Side.RAFTREG].client.kv, 0
        while True:
            await asyncio.sleep(_KEY_RENEWED_S)
            with suppress(RaftregError):  # reads and writes of hosts report it
                await kv.put(key, b"", ttl_s=_KEY_TTL_S)
                if self._equal_at > stored:
                    stored = self._equal_at
                    await kv.put(BRIDGE_TIMES + self.name, str(stored).encode())

    async def _copy(self) -> None:
        """Compare and write, after each change and every 10 s."""
        while True:
            reads = {side: registry.reads for side, registry in self.sides.items()}
            self._changed.clear()
            plan, is_complete = await self._plan()
            if plan is None or not plan:
                if is_complete:
                    self._equal_at = int(self._clock.wall())
                await self._wait(self._changed.is_set, _COMPARED_AFTER_S)
                continue
            await asyncio.gather(*(self._write(side, plan.writes[side]) for side in Side))
            written = [side for side in Side if plan.writes[side]]
            await self._wait(partial(self._is_newer, reads, written), _NEW_LIST_S_MAX)

    def _is_newer(self, reads: Mapping[Side, int], sides: Sequence[Side]) -> bool:
        """Return whether these registries were read since there were this many lists."""
        return all(self.sides[side].reads > reads[side] for side in sides)

    async def _plan(self) -> tuple[Plan | None, bool]:
        """Compare the newest lists.

        Returns:
            The plan, None while a list is missing; and whether the tokens may read all of both.
        """
        hosts = {side: registry.hosts for side, registry in self.sides.items()}
        known = {side: found for side, found in hosts.items() if found is not None}
        if len(known) < len(Side):
            return None, False
        gaps = {side: await self._gaps(side, known) for side in Side}
        now, closed = self._clock.wall(), self._ports.closed
        plan = compare(known, bridge=self.name, now=now, closed=closed, gaps=gaps)
        self._ports.watch(plan.doubtful)
        is_short = any(gaps[side].hidden or self.sides[side].is_filtered for side in Side)
        return self._without_effect.without(plan), not is_short

    async def _gaps(self, side: Side, hosts: Mapping[Side, Hosts]) -> Gaps:
        """Find out why a registry lacks what has a copy. While it does not tell, all is hidden."""
        registry, names = self.sides[side], missing(hosts[side], hosts[side.other], self.name)
        try:
            return Gaps(await registry.hidden(names), registry.went_back)
        except RaftregError:  # `follow` reports it
            return Gaps(frozenset(names))

    async def _wait(self, condition: Callable[[], bool], limit_s: float) -> None:
        """Wait until a condition holds that a new list may fulfil, or for a time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()

    async def _write(self, side: Side, transactions: Sequence[Transaction]) -> None:
        """Run transactions, deletions after all others. A refused one does not stop the others."""
        limit = asyncio.Semaphore(_WRITES_MAX)

        async def run(transaction: Transaction) -> None:
            async with limit:
                self._note(side, transaction, await self.sides[side].write(transaction))

        for deletes in (False, True):
            chosen = [t for t in transactions if t.deletes is deletes]
            await asyncio.gather(*map(run, chosen))

    def _note(self, side: Side, transaction: Transaction, refusal: str) -> None:
        """Log the outcome of a transaction."""
        fields = {"registry": side.value, "node": transaction.node}
        note(f"Copying {transaction.node} to {side.value}", refusal)
        if self._refusals.is_news((side, transaction.node), refusal):
            _log.warning("copy_refused", reason=refusal, **fields)
        elif not refusal:
            self._without_effect.note(side, transaction)
            _log.info("copy_deleted" if transaction.deletes else "copy_written", **fields)

"""Concurrent writes under which tests cause failures; no acknowledged write may be lost."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from tests.e2e.api import Api
from tests.e2e.cluster import Member
from tests.support.waiting import until

_WRITERS = 12
_NODES_EVERY = 5
#: Pause between two writes of a writer, except while a test waits for more writes.
_PAUSE_S = 0.1


class Load:
    """Concurrent writers of keys and registrations, each name written once.

    Args:
        api: Sends the requests.
        targets: Members that receive the writes in turn.
        name: Prefix of all keys and node names.

    Attributes:
        keys: Acknowledged keys with their values.
        nodes: Acknowledged nodes.
        failed: Number of writes without an acknowledgement, whose outcome is unknown.
    """

    def __init__(self, api: Api, targets: Sequence[Member], name: str) -> None:
        self._api = api
        self._targets = targets
        self._name = name
        self.keys: dict[str, bytes] = {}
        self.nodes: set[str] = set()
        self.failed = 0
        self._wanted = 0

    @property
    def acknowledged(self) -> int:
        """Number of acknowledged writes."""
        return len(self.keys) + len(self.nodes)

    async def write(self, writer: int) -> None:
        """Write until cancelled."""
        number = 0
        while True:
            number += 1
            target = self._targets[(writer + number) % len(self._targets)]
            try:
                if number % _NODES_EVERY:
                    await self._write_key(target, f"{writer}/{number}")
                else:
                    await self._write_node(target, f"{writer}-{number}")
            except OSError, AssertionError:
                self.failed += 1
                await asyncio.sleep(0.01)  # a dead server refuses at once: avoid a tight loop
            if not self._wanted:
                await asyncio.sleep(_PAUSE_S)

    async def _write_key(self, target: Member, name: str) -> None:
        key, value = f"{self._name}/{name}", f"{name} at {target.name}".encode()
        if await self._api.kv_put(target, key, value):
            self.keys[key] = value

    async def _write_node(self, target: Member, name: str) -> None:
        node = f"{self._name}-{name}"
        service = {"ID": "one", "Service": f"{self._name}-service", "Port": 1}
        body = {"Node": node, "Address": "10.0.0.1", "Service": service}
        if (await self._api.put(target, "/v1/catalog/register", body)).json():
            self.nodes.add(node)

    async def more(self, count: int) -> None:
        """Wait for this number of further acknowledged writes. Others are then in flight."""
        self._wanted = self.acknowledged + count

        async def reached() -> bool:
            return self.acknowledged >= self._wanted

        await until(f"{count} more acknowledged writes", reached, poll_s=0.01)
        self._wanted = 0

    async def lost(self, member: Member, query: str = "") -> list[str]:
        """Return the acknowledged writes that are missing at a member."""
        tree = await self._api.kv_tree(member, f"{self._name}/", query)
        rows = (
            await self._api.get(member, f"/v1/catalog/service/{self._name}-service?{query[1:]}")
        ).json()
        found = {row["Node"] for row in rows}
        keys = [key for key, value in self.keys.items() if tree.get(key) != value]
        return [*keys, *sorted(self.nodes - found)]


@asynccontextmanager
async def loading(api: Api, targets: Sequence[Member], name: str) -> AsyncIterator[Load]:
    """Run the writers while a block runs."""
    load = Load(api, targets, name)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(load.write(writer)) for writer in range(_WRITERS)]
        try:
            yield load
        finally:
            for task in tasks:
                task.cancel()

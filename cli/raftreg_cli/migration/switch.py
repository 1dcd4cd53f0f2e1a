"""Changes of the owner of keys: `raftreg bridge share-keys` and `raftreg bridge switch`.

The present owner keeps all writes until the other registry has every key. Writes wait for the last
step only. Each step can fail or be interrupted: then the present owner stays, and the same command
starts again.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.options import key_path
from raftreg.client.records import kv_entries
from raftreg.core.migration.shared_keys import RESERVED, SharedKeys
from raftreg.errors import Conflict, RaftregError
from raftreg_cli.migration.key_copies import KeyCopier
from raftreg_cli.migration.key_owners import CONSISTENT, KeyOwners, Owners
from raftreg_cli.migration.key_plan import Entries, check_movable, copies, selected

#: In Consul: all keys of bridges.
BRIDGE_KEYS: Final = f"{RESERVED}bridge/"
_NOT_SHARED: Final = "keys are not shared with Consul: run `raftreg bridge share-keys` first"


class Switch:
    """Changes the owner of keys.

    Args:
        bridge: Name of the bridge.
        raftreg: Client of raftreg.
        consul: Client of Consul.
    """

    def __init__(self, bridge: str, raftreg: RegistryClient, consul: RegistryClient) -> None:
        self._bridge = bridge
        self._consul = consul
        self._owners = KeyOwners(raftreg, consul)
        self._copier = KeyCopier(bridge, raftreg, consul)

    async def share(self) -> None:
        """Give all keys, locks and sessions to Consul.

        Raises:
            Conflict: raftreg has keys already.
        """
        await self._owners.check_access("")
        owners = await self._owners.read()
        if owners.shared is None:
            await self._owners.change(owners, SharedKeys(bridge=self._bridge, fence=""))
        elif owners.shared.bridge != self._bridge:
            raise Conflict(f"keys are shared by the bridge {owners.shared.bridge!r}")

    async def hidden_key(self) -> str:
        """Return a key of Consul that programs would not find in raftreg; "" if there is none."""
        if (await self._owners.read()).shared is not None:
            return ""
        names = await self._consul.kv.keys(separator="/")
        return next((name for name in names if name != RESERVED), "")

    async def _begin(self) -> tuple[Owners, SharedKeys]:
        """Return the owners of keys. If another change of them has begun, undo it.

        Raises:
            Conflict: Keys are not shared by this bridge.
        """
        owners = await self._owners.read()
        if owners.shared is None or owners.shared.bridge != self._bridge:
            raise Conflict(_NOT_SHARED)
        fence = await self._consul.kv.get(owners.shared.fence, read=CONSISTENT)
        if fence is None or owners.shared.moving is not None:
            owners = await self._owners.change(owners, replace(owners.shared, moving=None))
        assert owners.shared is not None
        return owners, owners.shared

    async def to_raftreg(self, prefix: str, *, with_locks: bool) -> int:
        """Make raftreg the owner of all keys with a prefix; return their number.

        Args:
            prefix: The prefix; "" for all that is left, with sessions and locks.
            with_locks: Keys that were locked before may be among them.

        Raises:
            Conflict: A lock is in the way, or another change of the owners, or a key is over
                raftreg's limits.
        """
        owners, shared = await self._begin()
        if shared.is_own(prefix):
            return len(selected(await self._owners.copies(owners, prefix), shared, own=True))
        await self._copy(owners, shared, prefix, with_locks=with_locks)
        async with self._moving(owners, shared, prefix) as (owners, held):
            keys, index = await self._copy(owners, held, prefix, with_locks=with_locks)
            await self._copier.mark(prefix, index)
            own = tuple(each for each in shared.own if not each.startswith(prefix))
            moved = replace(shared, own=(*own, prefix), moving=None)
            await self._owners.change(owners, moved, index_min=await self._newest_index())
        return len(keys)

    async def to_consul(self, prefix: str) -> int:
        """Make Consul the owner of all keys with a prefix; return their number.

        Raises:
            Conflict: raftreg does not own exactly this prefix, or a key can't move.
        """
        owners, shared = await self._begin()
        if not any(own.startswith(prefix) or prefix.startswith(own) for own in shared.own):
            return len(await self._consul.kv.keys(prefix))
        if prefix not in shared.own:
            given = ", ".join(map(repr, shared.own)) or "none"
            raise Conflict(f"raftreg does not own the prefix {prefix!r}; its prefixes are: {given}")
        await self._copier.copy_changes(owners, prefix)
        async with self._moving(owners, shared, prefix) as (owners, _):
            number = await self._copier.copy(owners, prefix)
            own = tuple(each for each in shared.own if each != prefix)
            await self._owners.change(owners, replace(shared, own=own, moving=None))
        return number

    async def end(self, *, hosts_moved: int, hosts_left: int = 0) -> None:
        """End the sharing of keys; do nothing if none are shared by this bridge.

        Args:
            hosts_moved: Number of hosts whose programs ask raftreg for keys.
            hosts_left: Number of hosts whose programs ask Consul.

        Raises:
            Conflict: Programs would lose keys.
        """
        owners = await self._owners.read()
        shared = owners.shared
        if shared is None or shared.bridge != self._bridge:
            return
        if shared.has_sessions and hosts_left:
            raise Conflict(
                "keys belong to raftreg, and programs of other hosts would go on with old copies: "
                "run `raftreg bridge switch --locks --to consul` first"
            )
        if not shared.has_sessions:
            if shared.own or hosts_moved:
                raise Conflict(
                    "keys still belong to Consul: run `raftreg bridge switch --locks` first, or "
                    "let all keys and hosts go back to Consul"
                )
            for part in copies(
                {}, selected(await self._owners.copies(owners, ""), shared, own=False)
            ):
                await self._owners.copy(owners, part, index_min=0)
        await self._owners.change(owners, None)
        await self._consul.kv.delete_tree(BRIDGE_KEYS)

    async def _newest_index(self) -> int:
        """Return an index of Consul that is not below any that a client has got for a key.

        Consul returns it for a missing key.
        """
        path = key_path(f"{BRIDGE_KEYS}.none")
        return (await self._consul.request("GET", path, accept=(200, 404))).index

    @asynccontextmanager
    async def _moving(
        self, owners: Owners, shared: SharedKeys, prefix: str
    ) -> AsyncIterator[tuple[Owners, SharedKeys]]:
        """Let writes to a prefix wait while a block changes its owner.

        They go on with the present owner if the block fails.
        """
        held = await self._owners.change(owners, replace(shared, moving=prefix))
        assert held.shared is not None
        try:
            yield held, held.shared
        except BaseException:
            with suppress(RaftregError):  # `KeyCopier` repeats it
                await self._owners.change(held, replace(shared, moving=None))
            raise

    async def _copy(
        self, owners: Owners, shared: SharedKeys, prefix: str, *, with_locks: bool
    ) -> tuple[Entries, int]:
        """Copy Consul's keys to raftreg; return them with Consul's index."""
        response = await self._owners.consuls_keys(prefix)
        entries = kv_entries(response)
        keys = selected(entries, shared, own=False)
        check_movable(keys, prefix, with_locks=with_locks)
        if with_locks:  # programs may also hold a lock on a copy
            check_movable(selected(entries, shared, own=True), prefix, with_locks=True)
        old = selected(await self._owners.copies(owners, prefix), shared, own=False)
        for part in copies(keys, old):
            await self._owners.copy(owners, part, index_min=response.index)
        return keys, response.index

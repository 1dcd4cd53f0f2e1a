"""Reads and changes the owners of shared keys (`raftreg.core.migration.shared_keys`)."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Final

import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.http import Response
from raftreg.client.options import Consistency, Read, key_path
from raftreg.client.records import kv_entries
from raftreg.client.watch import Change
from raftreg.core.migration.shared_keys import KeyCopies, SharedKeys
from raftreg.errors import Conflict, Forbidden
from raftreg.model import KVEntry
from raftreg.runtime.clock import new_id
from raftreg_cli.permissions import denied

PATH: Final = "/v1/internal/shared-keys"
#: In Consul: the only key below it is the present fence.
FENCES: Final = "raftreg/bridge/.fence/"
#: Another change of the owners takes this long at most between its two steps.
_CHANGE_S_MAX: Final = 3.0
_KEYS_BYTES_MAX: Final = 1 << 30  #: of one response
CONSISTENT: Final = Read(consistency=Consistency.CONSISTENT)


class OwnersChanged(Conflict):
    """The owners of keys have changed since they were read."""

    def __init__(self) -> None:
        super().__init__("the owners of keys have changed meanwhile: run the command again")


class Owners(msgspec.Struct, frozen=True, rename="pascal"):
    """The owners of keys, and the ModifyIndex of their entry; None and 0 if none are shared."""

    index: int
    shared: SharedKeys | None


class KeyOwners:
    """The owners of keys, as raftreg's servers know them.

    Args:
        raftreg: Client of raftreg.
        consul: Client of Consul.
    """

    def __init__(self, raftreg: RegistryClient, consul: RegistryClient) -> None:
        self._raftreg = raftreg
        self._consul = consul

    async def read(self) -> Owners:
        """Return the owners."""
        return _decode(await self._raftreg.request("GET", PATH))

    async def check_access(self, prefix: str) -> None:
        """Check that the token for Consul may read and write all keys with a prefix.

        Raises:
            Forbidden: It may not. Consul would leave keys out without an error.
        """
        if await denied(self._consul, "write-prefix", [("key", prefix)]):
            raise Forbidden(
                f"the token for Consul may not write all keys below {prefix!r}: "
                f'it needs key_prefix "{prefix}" {{ policy = "write" }}, and no exception'
            )

    def follow(self) -> AsyncGenerator[Change[Owners]]:
        """Yield the owners now and after each change."""
        return self._raftreg.watch(PATH, _decode)

    async def change(
        self, before: Owners, shared: SharedKeys | None, *, index_min: int = 0
    ) -> Owners:
        """Change the owners, and return the new ones.

        The fence in Consul is replaced first: writes to Consul that began before fail from then on.
        If the second step does not follow, no key of Consul can be written through raftreg until
        the next change; a running bridge makes it after 10 s.

        Args:
            before: The present owners.
            shared: The new ones, with any fence; None to end the sharing.
            index_min: Highest index of Consul.

        Raises:
            OwnersChanged: They have changed meanwhile.
            Conflict: Consul refuses the fence.
        """
        fence = f"{FENCES}{new_id(self._consul.rng)}"
        if not await self._replace_fence(before.shared, fence):
            await asyncio.sleep(_CHANGE_S_MAX)  # another change has just begun, or was interrupted
            await self._replace_fence(None, fence)
        body = None if shared is None else msgspec.structs.replace(shared, fence=fence)
        response = await self._raftreg.request(
            "PUT",
            PATH,
            data=msgspec.json.encode(body),
            params={"cas": before.index, "index-min": index_min},
        )
        if not response.json(bool):
            raise OwnersChanged
        after = await self.read()
        if after.shared is not None and after.shared.fence != fence:
            raise OwnersChanged
        return after

    async def _replace_fence(self, shared: SharedKeys | None, fence: str) -> bool:
        """Replace the fence in Consul; return False if the present one is missing there.

        Args:
            shared: The present owners; None to create only the new fence.
            fence: The new fence.

        Raises:
            Conflict: Consul refuses it.
        """
        operations = [kv_op("set", fence, b"")]
        if shared is not None:
            operations = [kv_op("get", shared.fence), kv_op("delete-tree", FENCES), *operations]
        outcome = await self._consul.txn.run(operations)
        if outcome.ok:
            return True
        number, text = outcome.errors[0]
        if shared is not None and number == 0:
            return False
        raise Conflict(f"Consul refused the key {fence}: {text}")

    async def consuls_keys(self, prefix: str) -> Response:
        """Return Consul's response with all keys with a prefix.

        Raises:
            Forbidden: The token may not read and write all of them.
        """
        await self.check_access(prefix)
        return await self._consul.request(
            "GET",
            key_path(prefix),
            params=CONSISTENT.params(recurse=""),
            accept=(200, 404),
            body_bytes_max=_KEYS_BYTES_MAX,
        )

    async def copies(self, owners: Owners, prefix: str) -> list[KVEntry]:
        """Return the keys with a prefix in raftreg, also copies.

        Raises:
            OwnersChanged: The owners have changed since they were read.
        """
        response = await self._raftreg.request(
            "GET",
            f"{PATH}/copies",
            params={"prefix": prefix, "cas": owners.index},
            accept=(200, 409),
            body_bytes_max=_KEYS_BYTES_MAX,
        )
        if response.status != 200:
            raise OwnersChanged
        return kv_entries(response)

    async def copy(self, owners: Owners, copies: KeyCopies, *, index_min: int) -> None:
        """Write copies of Consul's keys in raftreg.

        Raises:
            OwnersChanged: They have changed since they were read.
        """
        response = await self._raftreg.request(
            "PUT",
            f"{PATH}/copies",
            data=msgspec.json.encode(copies),
            params={"cas": owners.index, "index-min": index_min},
        )
        if not response.json(bool):
            raise OwnersChanged


def _decode(response: Response) -> Owners:
    found: Owners = response.json(Owners)
    return found

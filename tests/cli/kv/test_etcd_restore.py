"""`raftreg kv import --follow` while the real etcd is restored or replaced."""

import shutil
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg.errors import RaftregError
from raftreg.runtime.clock import SystemClock
from raftreg_cli.kv.etcd import Etcd
from raftreg_cli.kv.etcd_import import Copier, Imported
from tests.cli.kv.test_etcd_import import change, text
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Programs
from tests.server.conftest import running
from tests.support.tools import find
from tests.support.waiting import until

pytestmark = pytest.mark.system


class Members(RegistryClient):
    """A client of etcd that takes small responses only."""

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """Send a request."""
        return await super().request(method, path, **options, body_bytes_max=64 * 1024)


class Move:
    """An etcd at a fixed address, a registry, and a copier between them."""

    def __init__(self, directory: Path, host: str, registry: RegistryClient) -> None:
        self.data = directory / "data"
        self.programs = Programs(directory)
        self.members = Members([f"http://{host}:2379"], token="")
        self.registry = registry
        self.copier = Copier(Etcd(self.members, "/app/"), registry, "")
        self._host = host

    async def start(self, *options: str) -> None:
        """Start etcd with the data that are there."""
        client, peer = f"http://{self._host}:2379", f"http://{self._host}:2380"
        command = [
            *(find("etcd"), "--data-dir", str(self.data), "--name", "one", *options),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
            *("--initial-cluster", f"one={peer}"),
            *("--heartbeat-interval", "20", "--election-timeout", "100"),
        ]
        self._program = self.programs.start("etcd", command)

        async def answers() -> bool:
            try:
                return bool(await Etcd(self.members, "").header())
            except RaftregError:
                return False

        await until("etcd answers", answers)

    def stop(self) -> None:
        """Stop etcd."""
        self._program.stop()

    async def put(self, **values: str) -> None:
        """Write keys below /app/ in etcd."""
        for name, value in values.items():
            await change(self.members, "put", f"/app/{name}", value=text(value.encode()))

    async def imported(self) -> dict[str, bytes]:
        """Return the keys below app/ in the registry."""
        return {row.key[4:]: row.value for row in await self.registry.kv.list("app/")}


@pytest.fixture
async def move(tmp_path: Path) -> AsyncIterator[Move]:
    async with running(SystemClock()) as api, RegistryClient([api.url], token="") as registry:
        with closing(AddressBlock()) as block:
            found = Move(tmp_path, f"{block.network()}.1", registry)
            try:
                async with found.members:
                    await found.start()
                    yield found
            finally:
                found.programs.stop_all()


@pytest.mark.parametrize("later_writes", [0, 2, 5])
async def test_after_a_restore_values_follow_and_lost_keys_stay(
    move: Move, later_writes: int
) -> None:
    """The next copy finds a lower revision, the same one, or a higher one."""
    await move.put(a="saved", b="saved")
    move.stop()
    backup = shutil.copytree(move.data, move.data.with_name("backup"))
    await move.start()
    await move.put(a="later", c="later")
    assert await move.copier.copy() == Imported(3, 0, {})
    move.stop()
    shutil.rmtree(move.data)
    backup.rename(move.data)
    await move.start()
    for _ in range(later_writes):
        await change(move.members, "put", "/other", value=text(b"x"))
    found = await move.copier.copy(thorough=later_writes == 2)
    assert found == Imported(1, 0, {}, ("app/c",))
    assert await move.imported() == {"a": b"saved", "b": b"saved", "c": b"later"}

    await change(move.members, "deleterange", "/app/b")
    assert await move.copier.copy() == Imported(0, 1, {})
    assert list(await move.imported()) == ["a", "c"]


@pytest.mark.parametrize(("token", "writes"), [("etcd-cluster", 0), ("etcd-cluster", 4), ("b", 4)])
async def test_a_new_etcd_deletes_nothing(move: Move, token: str, writes: int) -> None:
    """With the same token it has the same cluster id."""
    await move.put(a="1", b="2")
    await move.copier.copy()
    move.stop()
    shutil.rmtree(move.data)
    await move.start("--initial-cluster-token", token)
    for _ in range(writes):
        await change(move.members, "put", "/other", value=text(b"x"))
    assert await move.copier.copy() == Imported(0, 0, {}, ("app/a", "app/b"))
    assert await move.imported() == {"a": b"1", "b": b"2"}


async def test_a_deletion_that_is_compacted_is_named(move: Move) -> None:
    """It looks like a new cluster."""
    await move.put(a="1", b="2")
    await move.copier.copy()
    await change(move.members, "deleterange", "/app/b")
    now = (await Etcd(move.members, "").header()).revision
    await move.members.request("POST", "/v3/kv/compaction", json={"revision": now})
    assert await move.copier.copy() == Imported(0, 0, {}, ("app/b",))


async def test_a_comparison_of_all_values_repeats_nothing(move: Move) -> None:
    await move.put(a="1")
    await change(move.members, "put", "/app/" + "k" * 9000)
    first = await move.copier.copy()
    assert (first.imported, len(first.left_out)) == (1, 1)
    assert await move.copier.copy(thorough=True) == Imported(0, 0, {})


async def test_pages_become_smaller_for_large_values(move: Move) -> None:
    await move.put(**{f"k{number}": "x" * 10_000 for number in range(12)})
    assert await move.copier.copy() == Imported(12, 0, {})

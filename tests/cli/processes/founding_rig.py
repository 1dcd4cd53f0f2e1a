"""Replicas of the registry in one process, with the settings of `raftreg server`."""

import asyncio
import contextlib
import random
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from unittest import mock

import msgspec

from raftreg.config import ServerSettings
from raftreg.core.commands import KVOp, KVVerb, encode
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.model import Lineage
from raftreg.raft.replica import Replica, open_replica
from raftreg.raft.storage import real_disk
from raftreg.runtime.clock import SystemClock
from raftreg.server.machine import RegistryMachine
from raftreg.server.snapshots.archive import Meta, write_archive
from raftreg_cli.processes.replica_settings import replica_settings
from tests.e2e.addresses import AddressBlock
from tests.raft.network.transport_rig import FAST
from tests.raft.replica_rig import STEP_S
from tests.support.waiting import eventually


class Servers:
    """Replicas by name, each with its own directory and address.

    No other test may get the address of a stopped server, since a recovery dials it.
    """

    def __init__(self, folder: Path, network: str) -> None:
        self._hosts = (f"{network}.{number}" for number in range(1, 255))
        self.folder = folder
        self.settings: dict[str, ServerSettings] = {}
        self.replicas: dict[str, Replica] = {}
        self.machines: dict[str, RegistryMachine] = {}

    def place(self, *names: str, encrypt_key_file: str = "") -> None:
        """Give servers their settings. Their `join` names only these servers."""
        hosts = {name: next(self._hosts) for name in names}
        for name, host in hosts.items():
            self.settings[name] = ServerSettings(
                node=name,
                data_dir=str(self.folder / name),
                bind=host,
                join=tuple(hosts.values()),
                encrypt_key_file=encrypt_key_file,
            )

    async def start(self, *names: str, expect: int | None = None) -> None:
        """Start servers on the data in their directories."""
        for name in names:
            settings = msgspec.structs.replace(
                replica_settings(self.settings[name]), transport=FAST, bootstrap_expect=expect
            )
            machine = self.machines[name] = RegistryMachine()
            lineage = partial(_lineage, machine)
            replica = open_replica(settings, machine, SystemClock(), random.Random(name), lineage)
            await replica.start()
            self.replicas[name] = replica

    async def kill(self, *names: str) -> None:
        """Stop servers at once, without a leadership transfer and without further syncs."""
        replicas = [self.replicas.pop(name) for name in names]
        for replica in replicas:
            replica.runner.fail(RuntimeError("killed by the test"))
        await asyncio.gather(*(replica.stop() for replica in replicas))

    def wipe(self, *names: str) -> None:
        """Delete the directories of stopped servers."""
        for name in names:
            shutil.rmtree(self.folder / name)

    async def have_voters(self, *names: str) -> None:
        """Wait until each of these servers has a leader, and knows them as the only voters."""

        def is_complete(name: str) -> bool:
            status = self.replicas[name].status()
            voters = {server.name for server in status.servers if server.voter}
            return status.leader_id is not None and voters == set(names)

        await eventually(lambda: all(map(is_complete, names)), STEP_S)

    async def put(self, name: str, key: str) -> None:
        """Write a key through a server, once that has a leader."""
        replica = self.replicas[name]
        await eventually(lambda: replica.status().leader_id is not None, STEP_S)
        await replica.propose(encode(KVOp(verb=KVVerb.SET, key=key)), timeout_s=STEP_S)

    def keys(self, name: str) -> set[str]:
        """Return the keys in the state of a server."""
        return set(self.machines[name].state.kv.rows)

    def back_up(self, name: str) -> Path:
        """Write a backup of a server's state, and return its path."""
        meta = Meta.of(self.replicas[name].status(), 1.0)
        path = self.folder / f"{meta.id}.snap"
        with tempfile.TemporaryFile() as state, path.open("wb") as file:
            write_archive(self.machines[name].snapshot(), meta, state, file)
        return path


def _lineage(machine: RegistryMachine) -> Lineage:
    return lineage_of(machine.state)


@contextlib.asynccontextmanager
async def servers_in(folder: Path, *names: str) -> AsyncIterator[Servers]:
    """Provide servers that have not started, and stop them at the end."""
    with contextlib.closing(AddressBlock()) as block:
        servers = Servers(folder, block.network())
        servers.place(*names)
        try:
            yield servers
        finally:
            await servers.kill(*servers.replicas)


def files_of(folder: Path) -> dict[Path, bytes]:
    """Return the content of all files below a directory."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@contextlib.contextmanager
def copies_at_syncs(directory: Path) -> Iterator[list[Path]]:
    """Copy a directory in place of each sync in a block: a kill there would leave the same."""
    copies: list[Path] = []

    def copy(_: int) -> None:
        copies.append(shutil.copytree(directory, directory.with_name(f"copy-{len(copies)}")))

    with mock.patch.multiple(real_disk, sync_data=copy, sync_file=copy):
        yield copies

"""Keys and locks move between the real Consul and `raftreg dev` while programs use them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any

import pytest
from click.testing import CliRunner

from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg.core.migration.shared_keys import RESERVED, SharedKeys
from raftreg.errors import Conflict
from raftreg_cli.main import cli
from raftreg_cli.migration import key_copies, key_owners
from raftreg_cli.migration.key_copies import LOST, KeyCopier
from raftreg_cli.migration.key_owners import FENCES, KeyOwners
from raftreg_cli.migration.switch import Switch
from tests.cli.conftest import Ran, command_line
from tests.compat.sides import HTTP_PORT, RAFTREG, Side
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Program, Programs
from tests.support.tools import find
from tests.support.waiting import until

pytestmark = pytest.mark.system

_ANSWER_S_MAX = 60.0


class Registries:
    """Addresses of Consul and raftreg, and the programs of the test."""

    def __init__(self, consul: str, raftreg: str, programs: Programs) -> None:
        self.consul = consul
        self.raftreg = raftreg
        self.programs = programs

    def bridge(self) -> Program:
        """Start a bridge."""
        options = ["--consul", self.consul, "--http-addr", self.raftreg]
        return self.programs.start("bridge", command_line("bridge", "run", *options))

    async def run(self, *words: str) -> Ran:
        """Run a command of `raftreg bridge`."""
        where = ("--consul", self.consul, "--http-addr", self.raftreg)
        words = ("bridge", words[0], *where, *words[1:])
        found = await asyncio.to_thread(CliRunner().invoke, cli, words)
        return Ran(found.exit_code, found.stdout, found.stderr)


@pytest.fixture
def registries(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registries]:
    """Both registries; raftreg knows Consul's address."""
    directory = tmp_path_factory.mktemp("keys")
    programs = Programs(directory)
    with closing(AddressBlock()) as block:
        hosts = [f"{block.network()}.1" for _ in range(2)]
        consul, raftreg = (f"{host}:{HTTP_PORT}" for host in hosts)
        quiet = "-hcl=disable_update_check = true"
        own = [f"-bind={hosts[0]}", f"-client={hosts[0]}", quiet]
        own_raftreg = ["--node", "one", "--bind", hosts[1], "--client", hosts[1]]
        try:
            started = [
                programs.start("consul", [find("consul"), "agent", "-dev", "-node=one", *own]),
                programs.start(
                    "raftreg",
                    [RAFTREG, "dev", *own_raftreg],
                    env={"RAFTREG_CONSUL_ADDRESSES": consul},
                ),
            ]
            for name, host, program in zip(("consul", "raftreg"), hosts, started, strict=True):
                with closing(Side(name, host, directory, program)) as side:
                    side.wait_until(Side.is_ready)
            yield Registries(consul, raftreg, programs)
        finally:
            programs.stop_all()


@asynccontextmanager
async def clients(registries: Registries) -> AsyncIterator[tuple[RegistryClient, RegistryClient]]:
    """Give clients of Consul and raftreg."""
    async with (
        RegistryClient([registries.consul], token="", timeout_s=_ANSWER_S_MAX) as consul,
        RegistryClient([registries.raftreg], token="", timeout_s=_ANSWER_S_MAX) as raftreg,
    ):
        yield consul, raftreg


@asynccontextmanager
async def program(client: RegistryClient, key: str) -> AsyncIterator[Callable[[], int]]:
    """Count up in a key while a block runs, and check each time that nothing was lost.

    Gives a function that returns the number of writes.
    """
    number = 0

    async def count() -> None:
        nonlocal number
        while True:
            assert await client.kv.put(key, b"%d" % (number + 1))
            number += 1
            entry = await client.kv.get(key)
            assert entry is not None
            assert int(entry.value) == number
            await asyncio.sleep(0.01)

    async with asyncio.TaskGroup() as group:
        task = group.create_task(count())
        yield lambda: number
        task.cancel()


class Died(Exception):
    """The process of the command has died."""


class Mortal(RegistryClient):
    """A client whose process dies before one of its changes.

    Args:
        address: Address of the registry.
        lives: Yields once for each earlier change, of all clients of the process.
    """

    def __init__(self, address: str, lives: Iterator[int]) -> None:
        super().__init__([address], token="", timeout_s=_ANSWER_S_MAX)
        self._lives = lives

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """Send a request, or die."""
        if method != "GET" and next(self._lives, None) is None:
            raise Died
        return await super().request(method, path, **options)


Change = Callable[[Switch], Awaitable[int]]


async def dies(registries: Registries, change: Change, steps: int) -> bool:
    """Change the owner in a process that dies after this many steps.

    Returns:
        False if it ended before.
    """
    lives = iter(range(steps))
    async with (
        Mortal(registries.raftreg, lives) as raftreg,
        Mortal(registries.consul, lives) as consul,
    ):
        try:
            await change(Switch("consul", raftreg, consul))
        except Died:
            return True
        return False


async def test_a_switch_can_die_at_each_step(
    registries: Registries, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Programs lose no write, and the next command completes the change, there and back."""
    monkeypatch.setattr(key_owners, "_CHANGE_S_MAX", 0.05)
    changes: tuple[Change, Change] = (
        lambda switch: switch.to_raftreg("config/", with_locks=False),
        lambda switch: switch.to_consul("config/"),
    )
    async with clients(registries) as (consul, raftreg):
        whole = Switch("consul", raftreg, consul)
        await consul.kv.put("config/fixed", b"value", flags=3)
        await whole.share()
        async with program(raftreg, "config/counter") as writes, program(raftreg, "apps/counter"):
            steps, died = 0, True
            while died:
                died = False
                for change in changes:
                    died |= await dies(registries, change, steps)
                    await change(whole)
                    await until("the program goes on", partial(_after, writes, writes()))
                steps += 1
            assert steps > 5
        fixed = await raftreg.kv.get("config/fixed")
        assert fixed is not None
        assert (fixed.value, fixed.flags) == (b"value", 3)
        assert not await raftreg.kv.keys(LOST)


async def _after(writes: Callable[[], int], before: int) -> bool:
    return writes() > before


class Busy(RegistryClient):
    """A client of raftreg. Before each of its lists of keys, a program writes one of them."""

    writes = 0
    may_write = True

    async def request(self, method: str, path: str, **options: Any) -> Response:
        """Write a key, unless such writes must wait, and send the request."""
        if (method, path) == ("PUT", key_owners.PATH):
            self.may_write = b'"Moving":null' in options["data"]
        if path.endswith("/copies") and self.may_write:
            self.writes += 1
            await self.kv.put("config/busy", b"%d" % self.writes)
        return await super().request(method, path, **options)


async def test_a_busy_prefix_goes_back_to_consul(registries: Registries) -> None:
    """Both sides are equal only while writes wait."""
    async with clients(registries) as (consul, _), Busy([registries.raftreg], token="") as busy:
        switch = Switch("consul", busy, consul)
        await switch.share()
        await switch.to_raftreg("config/", with_locks=False)
        assert await switch.to_consul("config/") == 1
        assert await consul.kv.value("config/busy") == b"%d" % busy.writes


async def test_a_prefix_moves_while_programs_use_it(registries: Registries) -> None:
    """Both registries show its keys; writes in Consul are undone afterwards, and kept."""
    async with clients(registries) as (consul, raftreg):
        for number in range(150):
            await consul.kv.put(f"config/{number}", b"%d" % number)
        await consul.kv.put("apps/a", b"x")
        bridge = registries.bridge()
        early = await registries.run("wait", "host")
        assert (early.code, "would not find Consul's keys (apps/)" in early.err) == (5, True)
        ran = await registries.run("share-keys")
        assert ran.out == "All hosts share Consul's keys, sessions and locks from now on.\n", ran

        async with program(raftreg, "config/counter"):
            await until("the bridge runs", lambda: _runs(registries))
            switched = await registries.run("switch", "config/")
        assert switched.out == "config/: 151 keys belong to raftreg now.\n", switched

        await consul.kv.put("config/1", b"from Consul")
        await until("the write is undone", lambda: _has(consul, "config/1", b"1"))
        assert await raftreg.kv.value(f"{LOST}config/1") == b"from Consul"
        await raftreg.kv.put("config/new", b"from raftreg")
        await until("the write is copied", lambda: _has(consul, "config/new", b"from raftreg"))
        assert await raftreg.kv.keys(LOST) == [f"{LOST}config/1"]

        status = await registries.run("status", "--fail")
        assert "keys      raftreg: 152 (config/). Consul: 1\n" in status.out
        assert "lost      1 write in Consul" in status.out
        assert status.code == 1

        refused = await registries.run("switch", "--to", "consul", "conf")
        assert (refused.code, "its prefixes are: 'config/'" in refused.err) == (5, True)
        returned = await registries.run("switch", "--to", "consul", "config/")
        assert returned.out == "config/: 152 keys belong to Consul now.\n", returned
        await consul.kv.put("config/1", b"kept")
        assert await raftreg.kv.value("config/1") == b"kept"
        bridge.stop()
        assert "Traceback" not in bridge.text()

        # All is Consul's again, so the move can be given up.
        assert (await registries.run("end")).code == 0
        assert [key for key in await raftreg.kv.keys() if not key.startswith(RESERVED)] == []
        assert await consul.kv.value("config/1") == b"kept"


async def _runs(registries: Registries) -> bool:
    return "runs: " in (await registries.run("status")).out


async def _has(client: RegistryClient, key: str, value: bytes) -> bool:
    entry = await client.kv.get(key)
    assert entry is not None
    assert entry.value == value
    return True


async def test_locks_move_last_and_are_never_held_twice(registries: Registries) -> None:
    """A program at each registry wants the same lock, before and after the switch."""
    async with clients(registries) as (consul, raftreg):
        bridge = registries.bridge()
        await until("the bridge runs", lambda: _runs(registries))
        await registries.run("share-keys")
        holders = 0

        async def work(client: RegistryClient) -> None:
            nonlocal holders
            async with client.lock("jobs/nightly") as lock:
                holders += 1
                assert holders == 1
                known = await raftreg.kv.get("jobs/nightly")
                assert known is not None
                assert known.session == lock.session
                holders -= 1

        await asyncio.gather(*(work(client) for client in (consul, raftreg, consul, raftreg)))

        refused = await registries.run("switch", "jobs/")
        assert refused.code == 5
        assert "jobs/ has locks (jobs/nightly): use --locks" in refused.err
        async with raftreg.lock("jobs/nightly"):
            refused = await registries.run("switch", "--locks")
            assert refused.code == 5
            assert "jobs/nightly is locked by session" in refused.err
        switched = await registries.run("switch", "--locks")
        assert "all keys, sessions and locks: " in switched.out, switched
        await asyncio.gather(*(work(raftreg) for _ in range(2)))
        entry = await raftreg.kv.get("jobs/nightly")
        assert entry is not None
        assert entry.lock_index >= 7  # fencing tokens never fall

        bridge.stop()
        agent = {"CheckID": "serfHealth", "Name": "agent", "Status": "passing"}
        await consul.catalog.register({"Node": "left", "Address": "10.0.0.9", "Check": agent})
        refused = await registries.run("end")
        assert (refused.code, "switch --locks --to consul` first" in refused.err) == (5, True)
        await consul.catalog.deregister("left")
        assert (await registries.run("end")).code == 0
        assert "keys " not in (await registries.run("status")).out
        assert await raftreg.kv.put("jobs/nightly", b"own")
        assert await consul.kv.value("jobs/nightly") == b""


async def test_an_interrupted_switch_is_undone_by_the_bridge(
    registries: Registries, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Writes that wait for a dead command go on, whichever of its two steps it has done."""
    monkeypatch.setattr(key_owners, "_CHANGE_S_MAX", 0.05)
    monkeypatch.setattr(key_copies, "_CHANGE_S_MAX", 0.1)
    async with clients(registries) as (consul, raftreg), asyncio.TaskGroup() as group:
        owners = KeyOwners(raftreg, consul)
        shared = SharedKeys(bridge="consul", fence="")
        await owners.change(await owners.read(), shared)
        await owners.change(await owners.read(), SharedKeys(bridge="consul", fence="", moving="a"))
        copying = group.create_task(KeyCopier("consul", raftreg, consul).run())
        assert await raftreg.kv.put("a", b"1")
        await consul.kv.delete_tree(FENCES)
        assert await raftreg.kv.put("a", b"2")
        assert await consul.kv.value("a") == b"2"
        with pytest.raises(Conflict):
            await owners.change(key_owners.Owners(1, None), shared)
        copying.cancel()


async def test_long_names_and_large_values_move_both_ways(registries: Registries) -> None:
    """With their names as JSON, these keys are over the limit of a request in both registries."""
    names = [f"config/{number:02}" + '"' * 8100 for number in range(62)]
    async with clients(registries) as (consul, raftreg):
        for name in names:
            await consul.kv.put(name, bytes(1000))
        switch = Switch("consul", raftreg, consul)
        await switch.share()
        assert await switch.to_raftreg("config/", with_locks=False) == len(names)
        values = dict.fromkeys(names, b"new") | {"config/large": bytes(500 * 1024)}
        for name, value in values.items():
            await raftreg.kv.put(name, value)
        await switch.to_consul("config/")
        assert {row.key: row.value for row in await consul.kv.list("config/")} == values


async def test_keys_that_a_restore_of_raftreg_takes_back_are_kept(registries: Registries) -> None:
    """Only their copies in Consul have the newer values. Later changes are no losses."""
    async with clients(registries) as (consul, raftreg):
        switch, copier = Switch("consul", raftreg, consul), KeyCopier("consul", raftreg, consul)

        async def copied() -> dict[str, bytes]:
            await copier.copy(await KeyOwners(raftreg, consul).read(), "config/")
            return {row.key: row.value for row in await consul.kv.list("config/")}

        await switch.share()
        await switch.to_raftreg("config/", with_locks=False)
        await raftreg.kv.put("config/a", b"saved")
        backup = (await raftreg.request("GET", "/v1/snapshot")).body
        for key in ("config/a", "config/b"):
            await raftreg.kv.put(key, b"later")
        await copied()
        await raftreg.request("PUT", "/v1/snapshot", data=backup)
        assert await copied() == {"config/a": b"saved"}
        await raftreg.kv.delete("config/a")
        assert await copied() == {}
        lost = {row.key.removeprefix(LOST): row.value for row in await raftreg.kv.list(LOST)}
        assert lost == {"config/a": b"later", "config/b": b"later"}

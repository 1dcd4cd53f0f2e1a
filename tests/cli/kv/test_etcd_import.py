"""`raftreg kv import` from etcd: the real one, and the output of its client."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

import pytest

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.model import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from raftreg_cli.kv import etcd
from raftreg_cli.kv.etcd import Etcd
from raftreg_cli.kv.etcd_import import Copier, Imported
from tests.cli.conftest import Dev, Ran
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Programs
from tests.support.tools import find
from tests.support.waiting import until


def text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def output(*pairs: tuple[bytes, bytes, int]) -> bytes:
    """Return what `etcdctl get --prefix KEY -w json` prints for key, value and lease."""
    rows = [{"key": text(k), "value": text(v), "lease": lease} for k, v, lease in pairs]
    return json.dumps({"header": {"revision": 5}, "kvs": rows, "count": len(rows)}).encode()


def test_keys_that_the_registry_can_not_hold_are_named() -> None:
    """All others are imported, without the slash in front."""
    found = etcd.from_output(
        output(
            (b"/config/a", b"1", 0),
            (b"b", b"", 0),
            (b"/b", b"2", 0),
            (b"/lock", b"x", 7587899761181240841),
            (b"/\xff", b"x", 0),
            (b"/", b"x", 0),
            (b"/large", b"x" * (KV_VALUE_BYTES_MAX + 1), 0),
        ),
        "stdin",
    )
    assert [(entry.key, entry.value) for entry in found.entries] == [("config/a", b"1"), ("b", b"")]
    assert found.left_out == {
        "/b": "'b' exists with and without a slash in front",
        "/lock": "it has a lease",
        "/\\xff": "it is not UTF-8",
        "/": "its name is empty",
        "/large": f"its value is larger than {KV_VALUE_BYTES_MAX} bytes",
    }


def test_a_prefix_counts_for_the_length_of_a_name() -> None:
    """Otherwise the registry would refuse all keys of its group."""
    found = etcd.from_output(output((b"k" * KV_KEY_BYTES_MAX, b"1", 0)), "stdin", "old/")
    assert list(found.left_out.values()) == [f"its name is longer than {KV_KEY_BYTES_MAX} bytes"]


def test_output_that_is_cut_or_has_no_values_is_refused(raftreg_here: Callable[..., Ran]) -> None:
    """`etcdctl get` with `--limit 1`, and with `--keys-only`."""
    whole = json.loads(output((b"/cut/a", b"1", 0)))
    cut = json.dumps({**whole, "more": True}).encode()
    assert raftreg_here("kv", "import", stdin=cut).code == 9
    assert raftreg_here("kv", "get", "cut/a").code == 4
    ran = raftreg_here("kv", "import", "--yes", stdin=cut)
    assert ran.err.startswith("Not imported: all further keys: the output is cut")
    del whole["kvs"][0]["value"]
    ran = raftreg_here("kv", "import", stdin=json.dumps(whole).encode())
    assert (ran.code != 0, "without --keys-only" in ran.err) == (True, True)
    assert raftreg_here("kv", "get", "cut/a").out == "1"


def test_long_names_count_for_the_size_of_a_group(raftreg_here: Callable[..., Ran]) -> None:
    """As JSON, the names of 30 keys are over the limit of a body."""
    pairs = [(b"%03d" % n + b"\x01" * (KV_KEY_BYTES_MAX - 8), b"1", 0) for n in range(30)]
    ran = raftreg_here("kv", "import", "--prefix", "long/", stdin=output(*pairs))
    assert raftreg_here("kv", "delete", "--recurse", "long/").code == 0
    assert ran.out == "Imported 30 keys.\n", ran


def test_the_output_of_etcdctl_is_imported(raftreg_here: Callable[..., Ran]) -> None:
    """`etcdctl get --prefix / -w json | raftreg kv import`."""
    data = output((b"/from-output/a", b"1", 0), (b"/from-output/lock", b"1", 5))
    ran = raftreg_here("kv", "import", "--prefix", "old/", stdin=data)
    assert (ran.code, ran.out) == (0, "Imported 1 keys.\n")
    assert ran.err.startswith("Not imported: /from-output/lock: it has a lease\nKeys: 1 created.")
    assert raftreg_here("kv", "get", "old/from-output/a").out == "1"


@pytest.fixture(scope="module")
def etcd_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Address of a running etcd."""
    directory = tmp_path_factory.mktemp("etcd")
    with closing(AddressBlock()) as block:
        host = f"{block.network()}.1"
        client, peer = f"http://{host}:2379", f"http://{host}:2380"
        programs = Programs(directory)
        programs.start(
            "etcd",
            [
                *(find("etcd"), "--data-dir", str(directory / "data"), "--name", "one"),
                *("--listen-client-urls", client, "--advertise-client-urls", client),
                *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                *("--initial-cluster", f"one={peer}"),
            ],
        )
        yield client
        programs.stop_all()


@pytest.fixture
async def members(etcd_url: str) -> AsyncIterator[RegistryClient]:
    """Client of etcd, once that answers."""
    async with RegistryClient([etcd_url], token="") as client:

        async def answers() -> bool:
            try:
                return bool(await Etcd(client, "").header())
            except RaftregError:
                return False

        await until("etcd answers", answers)
        yield client


async def change(members: RegistryClient, what: str, key: str, **fields: Any) -> None:
    """Send a change to etcd."""
    body = {"key": text(key.encode()), **fields}
    await members.request("POST", f"/v3/kv/{what}", json=body)


async def test_changes_in_etcd_are_followed(members: RegistryClient, dev: Dev) -> None:
    """Also deletions, but only of keys that came from etcd. More keys than a page has."""
    number = 450
    for start in range(0, number, 50):
        numbers = range(start, start + 50)
        await asyncio.gather(
            *(change(members, "put", f"/app/{n:03}", value=text(b"%d" % n)) for n in numbers)
        )
    await change(members, "put", "/other", value=text(b"x"))
    async with RegistryClient([dev.http], token="") as registry:
        await registry.kv.put("copy/app/own", b"kept")
        copier = Copier(Etcd(members, "/app/"), registry, "copy/")
        assert await copier.copy() == Imported(number, 0, {})
        assert len(await registry.kv.keys("copy/")) == number + 1
        assert await copier.copy() is None

        await change(members, "deleterange", "/app/000")
        await change(members, "put", "/app/001", value=text(b"new"))
        assert await copier.copy() == Imported(1, 1, {})
        assert await registry.kv.get("copy/app/000") is None
        assert await registry.kv.value("copy/app/001") == b"new"
        assert await registry.kv.value("copy/app/own") == b"kept"


def test_the_command_imports_from_etcd(etcd_url: str, raftreg_here: Callable[..., Ran]) -> None:
    """Once without --follow."""
    ran = raftreg_here("kv", "import", "--etcd", etcd_url, "--etcd-prefix", "/nothing/")
    assert (ran.code, ran.out) == (0, "Imported 0 keys.\n")
    assert raftreg_here("kv", "import", "--follow").code == 2


async def test_an_import_from_etcd_is_planned_and_undone(
    members: RegistryClient, etcd_url: str, raftreg_here: Callable[..., Ran]
) -> None:
    await change(members, "put", "/undone/a", value=text(b"new"))
    source = ("kv", "import", "--etcd", etcd_url, "--etcd-prefix", "/undone/")
    run = partial(asyncio.to_thread, raftreg_here)
    await run("kv", "put", "undone/a", "old")
    assert (await run(*source, "--dry-run")).out.startswith("Would replace undone/a\n")
    await run(*(await run(*source)).err.partition("To undo: raftreg ")[2].split())
    assert (await run("kv", "get", "undone/a")).out == "old"


async def test_an_import_from_etcd_that_would_lack_a_key_needs_yes(
    members: RegistryClient, etcd_url: str, raftreg_here: Callable[..., Ran]
) -> None:
    await change(members, "put", "/lacking/a", value=text(b"1"))
    await change(members, "put", "/lacking/b", value=text(b"x" * (KV_VALUE_BYTES_MAX + 1)))
    source = ("kv", "import", "--etcd", etcd_url, "--etcd-prefix", "/lacking/")
    run = partial(asyncio.to_thread, raftreg_here)
    for options, codes in (((), (9, 4)), (("--yes",), (0, 0))):
        ran = await run(*source, *options)
        assert (ran.code, (await run("kv", "get", "lacking/a")).code) == codes


def test_a_range_ends_after_the_last_key_with_the_prefix() -> None:
    """A prefix of 0xff bytes has no end."""
    ends = {prefix: etcd.end_of(prefix) for prefix in (b"", b"/a/", b"a\xff", b"\xff")}
    assert ends == {b"": b"\0", b"/a/": b"/a0", b"a\xff": b"b", b"\xff": b"\0"}

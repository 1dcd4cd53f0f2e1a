"""Import and export of keys: the file's form, and how it is cut into transactions."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.client.api import RegistryClient
from raftreg.client.records import TxnOutcome
from raftreg.core.txn import OPERATIONS_MAX
from raftreg.errors import Conflict, InvalidRequest, TooLarge
from raftreg.model import KV_VALUE_BYTES_MAX, KVEntry
from raftreg_cli.batches import BATCH_BYTES_MAX
from raftreg_cli.kv import bulk as kv_bulk
from raftreg_cli.kv.entry import Entry


class _FakeTxn:
    """Takes transactions as a server would, and keeps them."""

    def __init__(self, refuse: str = "") -> None:
        self.groups: list[list[dict[str, Any]]] = []
        self._refuse = refuse

    async def run(self, operations: list[dict[str, Any]]) -> TxnOutcome:
        """Refuses a group that holds the key `refuse`."""
        for index, operation in enumerate(operations):
            if operation["KV"]["Key"] == self._refuse:
                return TxnOutcome(errors=((index, "not this one"),))
        self.groups.append([operation["KV"] for operation in operations])
        return TxnOutcome()


def _client(txn: _FakeTxn) -> RegistryClient:
    client = RegistryClient(["127.0.0.1:1"])
    client.txn = txn  # type: ignore[assignment]  # the only call that an import makes
    return client


@given(st.lists(st.integers(0, KV_VALUE_BYTES_MAX), max_size=200))
async def test_every_entry_is_sent_once_and_in_order(sizes: list[int]) -> None:
    """No group is over a transaction's limits, except that a large value goes alone."""
    entries = [Entry(str(i), i, b"x" * size) for i, size in enumerate(sizes)]
    txn = _FakeTxn()
    done: list[int] = []

    def advance(steps: int) -> None:
        done.append(steps)

    await kv_bulk.import_entries(_client(txn), entries, advance)
    sent = [kv for group in txn.groups for kv in group]
    assert [kv["Key"] for kv in sent] == [entry.key for entry in entries]
    assert sum(done) == len(entries)
    for group in txn.groups:
        size = sum(len(base64.b64decode(kv["Value"])) for kv in group)
        assert len(group) <= OPERATIONS_MAX
        assert size <= BATCH_BYTES_MAX or len(group) == 1


async def test_a_refused_group_reports_the_progress() -> None:
    """The error has the key, the reason, and the number of imported keys."""
    entries = [Entry(f"k{i}") for i in range(OPERATIONS_MAX + 3)]
    with pytest.raises(Conflict, match=f"'k129'.*not this one; {OPERATIONS_MAX} other keys"):
        await kv_bulk.import_entries(_client(_FakeTxn(refuse="k129")), entries, lambda steps: None)


def test_reads_exports_of_consul(tmp_path: Path) -> None:
    """The format is that of `consul kv export`."""
    file = tmp_path / "keys.json"
    file.write_text(json.dumps([{"key": "a/b", "flags": 7, "value": "aGk="}]))
    assert kv_bulk.read_entries(str(file), "p/").entries == (Entry("p/a/b", 7, b"hi"),)


@pytest.mark.parametrize(
    "text", ["", "{}", "[1]", '[{"flags": 1}]', '[{"key": "a", "value": "%"}]', '[{"key": ""}]']
)
def test_malformed_exports_are_refused(tmp_path: Path, text: str) -> None:
    """The error names the file, and nothing is written."""
    file = tmp_path / "keys.json"
    file.write_text(text)
    with pytest.raises(InvalidRequest, match=r"keys\.json"):
        kv_bulk.read_entries(str(file), "")


def test_a_value_over_the_limit_is_refused_before_anything_is_sent(tmp_path: Path) -> None:
    """The key is named."""
    value = base64.b64encode(b"x" * (KV_VALUE_BYTES_MAX + 1)).decode()
    file = tmp_path / "keys.json"
    file.write_text(json.dumps([{"key": "big", "value": value}]))
    with pytest.raises(TooLarge, match="'big'"):
        kv_bulk.read_entries(str(file), "")


async def test_a_ttl_goes_with_its_key(tmp_path: Path) -> None:
    """The TTL of a key is exported and imported; other keys have none."""
    file = tmp_path / "keys.json"
    rows = [{"key": "a", "value": "eA==", "ttl_ms": 30_000}, {"key": "b", "value": "eA=="}]
    file.write_text(json.dumps(rows))
    txn = _FakeTxn()
    entries = kv_bulk.read_entries(str(file), "").entries
    await kv_bulk.import_entries(_client(txn), entries, lambda _: None)
    ((first, second),) = txn.groups
    assert first["TTL"] == "30s"
    assert "TTL" not in second


@pytest.mark.parametrize(
    "trouble", [TxnOutcome(errors=((1, "key doesn't exist"),)), TooLarge("64 MB")]
)
async def test_an_export_omits_only_deleted_keys(
    tmp_path: Path, trouble: TxnOutcome | TooLarge
) -> None:
    """A key that is deleted during the export affects no other key. Large values are read, too."""

    class _Store:
        async def keys(self, prefix: str) -> list[str]:
            del prefix
            return ["a", "gone", "b"]

        async def get(self, key: str) -> KVEntry | None:
            return None if key == "gone" else KVEntry(key=key, value=b"v")

        async def run(self, operations: Any) -> TxnOutcome:
            if isinstance(trouble, TooLarge):
                raise trouble
            return trouble if "gone" in str(operations) else TxnOutcome(results=tuple(operations))

    client = RegistryClient(["127.0.0.1:1"])
    client.kv = client.txn = _Store()  # type: ignore[assignment]
    file = tmp_path / "out.json"
    assert await kv_bulk.export(client, "", file) == 2
    assert [entry["key"] for entry in json.loads(file.read_text())] == ["a", "b"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_is_read_as_windows_saves_it_and_consul_names_it(
    tmp_path: Path, encoding: str
) -> None:
    file = tmp_path / "keys.json"
    file.write_text('[{"key": "é", "value": "eA=="}]\r\n', encoding=encoding)
    (entry,) = kv_bulk.read_entries(f"@{file}", "").entries
    assert (entry.key, entry.value) == ("é", b"x")

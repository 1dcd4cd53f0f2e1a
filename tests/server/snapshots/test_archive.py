"""Snapshot files, byte by byte where Consul's own programs count them."""

import gzip
import io
import tarfile

import pytest

from raftreg.core.snapshots.decoding import SnapshotError
from raftreg.server.snapshots.archive import Meta, check_format, extract_state, write_archive

META = Meta(id="1-2-3", index=2, term=1, time_s=1.0, servers=(("id", "10.0.0.1:8300"),))
CONSUL_STATE = b"\x81\xa9LastIndex\x17"


@pytest.mark.parametrize("size", [0, 1, 511, 512, 513, 100_000])
def test_the_tar_ends_after_two_zero_blocks(size: int) -> None:
    """`consul snapshot save` refuses a file with anything behind them, zeros included."""
    out, state, data = io.BytesIO(), io.BytesIO(), b"x" * size
    assert write_archive([data], META, io.BytesIO(), out) == len(out.getvalue())
    unpacked = gzip.decompress(out.getvalue())
    with tarfile.open(fileobj=io.BytesIO(unpacked)) as tar:
        last = tar.getmembers()[-1]
    end = last.offset_data + 512 * -(-last.size // 512)
    assert unpacked[end:] == bytes(1024)
    out.seek(0)
    extract_state(out, state, bytes_max=size)
    assert state.getvalue() == data


def test_a_snapshot_of_consul_is_named_as_such() -> None:
    """With the way to move its keys."""
    with pytest.raises(SnapshotError, match="consul kv export"):
        check_format(io.BytesIO(CONSUL_STATE))

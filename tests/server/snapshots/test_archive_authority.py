"""The CAs of a server in its archives."""

import asyncio
import base64
import gzip
import io
import json
import subprocess
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftreg.config.authority import (
    AUTHORITY_FILE_BYTES_MAX,
    AUTHORITY_FILES,
    read_authority,
    write_authority,
)
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.runtime.clock import SystemClock
from raftreg.server.snapshots.archive import Meta, read_backup, write_archive
from raftreg_cli.main import cli
from tests.server.conftest import Running, running
from tests.support.tools import find

FILES = {name: f"content of {name}".encode() for name in AUTHORITY_FILES}
META = Meta(id="1-2-3", index=2, term=1, time_s=1.0, servers=())


def written(directory: Path, authority: dict[str, bytes], state: bytes = b"") -> Path:
    path = directory / "backup.snap"
    with path.open("wb") as out:
        chunks = [state] if state else encoding.snapshot(State())
        write_archive(chunks, META, io.BytesIO(), out, authority)
    return path


async def saved(api: Running) -> bytes:
    async with api.http.get(f"{api.url}/v1/snapshot") as response:
        assert response.status == 200
        return await response.read()


async def test_a_snapshot_holds_the_cas_and_a_restore_leaves_others_alone(tmp_path):
    others = dict.fromkeys(AUTHORITY_FILES, b"another CA")
    write_authority(str(tmp_path / "old"), FILES)
    write_authority(str(tmp_path / "new"), others)
    async with running(SystemClock(), authority_dir=str(tmp_path / "old")) as api:
        await api.json("PUT", "/v1/kv/a", data=b"1")
        archive = await saved(api)
    (tmp_path / "backup.snap").write_bytes(archive)
    backup = read_backup(tmp_path / "backup.snap", decoding.restore)
    assert backup.authority == FILES
    assert backup.state.kv.rows["a"].value == b"1"
    assert "content of" not in repr(backup)
    async with running(SystemClock(), authority_dir=str(tmp_path / "new")) as api:
        await api.json("PUT", "/v1/snapshot", data=archive)
        assert api.machine.state.kv.rows["a"].value == b"1"
    assert read_authority(str(tmp_path / "new")) == others


@pytest.mark.parametrize("files", [{}, FILES])
def test_the_members_are_those_that_consul_and_earlier_versions_expect(tmp_path, files):
    with tarfile.open(written(tmp_path, files)) as tar:
        assert tar.getnames() == ["meta.json", "state.bin", "SHA256SUMS"]
        assert ("RaftregAuthority" in json.load(tar.extractfile("meta.json"))) == bool(files)


def test_the_checksums_cover_the_cas(tmp_path):
    path = written(tmp_path, {"ca.pem": b"one"})
    unpacked = gzip.decompress(path.read_bytes())
    changed = unpacked.replace(base64.b64encode(b"one"), base64.b64encode(b"two"))
    path.write_bytes(gzip.compress(changed))
    with pytest.raises(InvalidRequest, match=r"backup\.snap is damaged: meta\.json"):
        read_backup(path, list)


def test_only_known_files_of_limited_size_are_read(tmp_path):
    largest = dict.fromkeys(AUTHORITY_FILES, bytes(AUTHORITY_FILE_BYTES_MAX))
    assert read_backup(written(tmp_path, largest | {"../x": b"x"}), list).authority == largest
    with pytest.raises(InvalidRequest, match="a file of the CAs is larger"):
        read_backup(written(tmp_path, {"ca.pem": bytes(AUTHORITY_FILE_BYTES_MAX + 1)}), list)


def test_a_state_of_another_program_is_no_damage(tmp_path):
    with pytest.raises(InvalidRequest, match=r"is undamaged, but .* not a raftreg snapshot"):
        read_backup(written(tmp_path, {}, b"x" * 100), decoding.restore)


@pytest.mark.parametrize("output", [(), ("--json",)])
def test_inspect_names_the_cas_and_does_not_print_them(tmp_path, output):
    result = CliRunner().invoke(
        cli, ["snapshot", "inspect", str(written(tmp_path, FILES)), *output]
    )
    assert "raft-ca-key.pem" in result.output
    for data in FILES.values():
        assert data.decode() not in result.output
        assert base64.b64encode(data).decode() not in result.output


@pytest.mark.system
async def test_consul_saves_an_archive_with_cas(tmp_path):
    """Its command verifies the archive, and would refuse a further member."""
    write_authority(str(tmp_path), FILES)
    path = tmp_path / "backup.snap"
    async with running(SystemClock(), authority_dir=str(tmp_path)) as api:
        command = (find("consul"), "snapshot", "save", f"-http-addr={api.url}", str(path))
        await asyncio.to_thread(subprocess.run, command, check=True, env={}, timeout=60)
    assert read_backup(path, list).authority == FILES

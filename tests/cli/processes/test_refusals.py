"""A process that can't go on says why in one sentence."""

import asyncio
import errno
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from click.testing import CliRunner

from raftreg.errors import NotFound
from raftreg.raft.errors import DiskFailure
from raftreg.raft.storage import real_disk
from raftreg_cli.main import cli
from tests.e2e.cluster import clean_environment, raftreg
from tests.raft.replica_rig import SMALL, Words, cluster_in
from tests.support.ports import free_port
from tests.support.waiting import eventually

_FULL = OSError(errno.ENOSPC, "No space left on device")


class _Future(Words):
    newest_level = 99


@pytest.mark.system
@pytest.mark.parametrize("snapshot", [False, True], ids=["log", "snapshot"])
async def test_a_server_that_is_too_old_for_its_data(tmp_path: Path, snapshot: bool) -> None:
    async with cluster_in(tmp_path, limits=SMALL) as cluster:
        cluster.machine = _Future
        await cluster.begin("raft")
        replica = cluster.replicas["raft"]
        await eventually(lambda: cluster.words["raft"].level)
        while snapshot and replica.status().first_log_index < SMALL.entries_max:
            await replica.propose(b"word")
        await cluster.stop("raft")
    ports = [f"--{kind}-port={free_port()}" for kind in ("raft", "http")]
    process = await asyncio.create_subprocess_exec(
        *raftreg("server", "--data-dir", str(tmp_path), "--dns-port=-1", *ports),
        stderr=asyncio.subprocess.PIPE,
        env=clean_environment(),
    )
    _, said = await process.communicate()
    assert process.returncode == 1
    assert (
        said.decode()
        .splitlines()[-1]
        .startswith(
            "Error: the data of this server needs feature level 99, and this version of raftreg"
        )
    )


async def test_a_full_disk_is_a_disk_failure(tmp_path: Path) -> None:
    """While the server runs, and at its first start."""
    async with cluster_in(tmp_path) as cluster:
        await cluster.begin("a")
        cluster.place("b")
        with mock.patch.object(real_disk, "sync_data", side_effect=_FULL):
            cluster.replicas["a"].node.propose(b"word", lambda *_: None)
            failure = await cluster.replicas["a"].failed
            with pytest.raises(DiskFailure, match="No space left on device; make room"):
                await cluster.start("b")
    assert isinstance(failure, DiskFailure)
    assert "No space left on device; make room" in failure.message


def _run(*errors: Exception) -> Any:
    group = ExceptionGroup("tasks", [ExceptionGroup("tasks", list(errors))])
    with mock.patch("raftreg_cli.call.check_listener", side_effect=group):
        return CliRunner().invoke(cli, ["kv", "get", "key", "--http-addr", "127.0.0.1:1"])


def test_a_known_error_is_not_hidden_by_others_in_its_task_group() -> None:
    ran = _run(ConnectionResetError(), NotFound("no such key"))
    assert (ran.exit_code, ran.stderr) == (4, "Error: no such key\n")


def test_an_unknown_error_is_reported_without_its_task_group() -> None:
    assert isinstance(_run(KeyError("bug")).exception, KeyError)

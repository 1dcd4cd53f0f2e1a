"""The hosts of the rig are apart from each other and from this machine."""

import asyncio
from pathlib import Path

import psutil

from tests.hosts.rig import Host, rig

FOLDERS = ("/etc", "/opt", "/run", "/usr/lib", "/usr/local/bin", "/var/lib")


async def test_a_host_keeps_its_files_to_itself_and_leaves_nothing_behind(tmp_path):
    files = [f"{folder}/{tmp_path.name}" for folder in FOLDERS]
    others = set(psutil.Process().children(recursive=True))
    async with rig(tmp_path) as network:
        first, second = Host(network, "first"), Host(network, "second")
        await first.boot("10.0.0.1")
        await second.boot("10.0.0.2")
        await first.run(f"sudo touch {' '.join(files)}")
        assert not any(map(Path.exists, [*map(Path, files), *map(second.path, files)]))

        await first.power_off()
        await first.boot("10.0.0.3")
        assert [file for file in files if not first.path(file).exists()] == [files[2]]
        await first.start("exec python3 -m http.server --bind 10.0.0.3 8080 2>/dev/null")
        await second.until("curl --silent --fail 10.0.0.3:8080")
        processes = set(psutil.Process().children(recursive=True)) - others
        ours = [each for each in processes if each.name() in {"systemd", "python3"}]
        assert len(ours) >= 3
    assert [each for each in ours if each.is_running()] == []
    assert not await asyncio.to_thread(Path(network.group).exists)

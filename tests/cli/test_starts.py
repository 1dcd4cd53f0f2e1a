"""A command that only asks a server loads few more modules than `lookup`.

Imports take most of the CPU time of such a command, and their number follows that time.
"""

import asyncio
import json
import os
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.agent.registry import registry
from tests.cli.test_every_command import LEAVES, example_line
from tests.cli.test_imports import HEAVY
from tests.server.access_rig import turn_on

pytestmark = pytest.mark.system

RATIO_MAX: Final = 1.3
FREQUENT: Final = ("kv get", "kv put", "lookup", "services list", "status")
#: Commands with work of their own, which needs much code.
NOT_ONLY_ASKING: Final = {
    "They run until they are stopped": "agent, bridge run, containers, demo, dev, edge run, envoy, "
    "kubernetes run, mesh forward, proxy, run, server, template",
    "They examine or change this host": "doctor, init, join, leave, operator recover",
    "It asks Kubernetes": "kubernetes setup",
    "They decode a snapshot": "snapshot inspect, snapshot restore, snapshot save",
    "It tries its writes on a state machine": "bridge import",
}


async def test_each_command_loads_little_more_than_lookup(tmp_path):
    exempt = {name for names in NOT_ONLY_ASKING.values() for name in names.split(", ")}
    assert exempt <= LEAVES.keys()
    (tmp_path / "file.json").write_text("{}")
    (tmp_path / "token").write_text("unknown")  # so that no command changes or waits for anything
    async with registry() as server:
        await turn_on(server)
        lines = {
            name: example_line(name, tmp_path / "file.json") for name in LEAVES.keys() - exempt
        }
        for words in lines.values():
            if "--consul" in words:
                words[words.index("--consul") + 1] = server.address
        (tmp_path / "client.toml").write_text(
            f'http_addr = "{server.address}"\ntoken_file = "{tmp_path}/token"'
        )
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", Path(__file__).with_name("starts.py")),
            json.dumps(lines),
            cwd=tmp_path,
            env={**os.environ, "RAFTREG_DIR": str(tmp_path)},
            stdout=asyncio.subprocess.PIPE,
        )
        output, _ = await process.communicate()
    loaded = dict(map(json.loads, output.splitlines()))
    assert loaded.keys() == lines.keys()
    most = RATIO_MAX * len(loaded["lookup"])
    assert {name: len(modules) for name, modules in loaded.items() if len(modules) > most} == {}
    assert [(name, it) for name in FREQUENT for it in loaded[name] if it in HEAVY] == []

"""The real `consul` command does its work at raftreg as it does at its own server."""

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.compat.compare import plain_text
from tests.compat.sides import HTTP_PORT, Side
from tests.support.tools import find

_COMMAND_S_MAX = 20.0
_SHORT_ID = re.compile(r"\b[0-9a-f]{8}\b")
_VERSION = re.compile(r"\b1\.\d+\.\d+\b")
_CREATED = re.compile(r"(\d{4}-\d\d-\d\d|\w+, \d\d-\w+-\d\d) \d\d:\d\d:\d\d[.\d]*( \+0000)? UTC")
_NUMBER = re.compile(r"(?i)((?:index|ltime)\W+)\d+")
_SERVICE = """
service {
  name = "web"
  port = 80
  tags = ["a"]
  checks = [{ name = "answers", ttl = "1h" }]
  connect { sidecar_service {} }
}
"""
_ENTRY = 'Kind = "service-defaults"\nName = "web"\nProtocol = "http"\n'

#: Each line is a command, run with the files above as web.hcl and defaults.hcl.
COMMANDS = """
members
members -detailed
catalog datacenters
catalog nodes -detailed
services register web.hcl
catalog services -tags
catalog nodes -service=web
services deregister web.hcl
kv put a 1
kv put -flags=42 b/c @web.hcl
kv get -detailed b/c
kv get -recurse
kv get -keys -separator=/
kv export
kv import [{"key":"d","flags":0,"value":"MQ=="}]
kv delete -recurse
config write defaults.hcl
config read -kind service-defaults -name web
config delete -kind service-defaults -name web
config read -kind service-defaults -name web
intention create -allow a b
intention create -deny a b
intention create -replace -deny a b
intention check a b
intention match b
intention get a b
intention delete a b
intention delete a b
operator raft list-peers
operator raft remove-peer -id=none
operator autopilot set-config -cleanup-dead-servers=false
event -name deploy payload
maint -enable -reason why
maint -disable
reload
force-leave none
lock -n=2 locks/b echo held
watch -type=services
watch -type=service -service=none
watch -type=checks -state=passing
watch -type=event -name=deploy
acl policy list
connect ca get-config
snapshot save saved.snap
snapshot inspect saved.snap
snapshot restore saved.snap
""".strip().splitlines()

#: Commands of which the exit code alone is compared.
_OTHER_OUTPUT = {
    "members -detailed": "tags of gossip",
    "snapshot inspect saved.snap": "ids and sizes",
    "connect ca get-config": "fields of newer versions",
}


def test_commands_do_the_same(sides: tuple[Side, Side], tmp_path: Path) -> None:
    """Exit code and output of each command, one after the other."""
    found = []
    for side in sides:
        (tmp_path / side.name).mkdir()
        (tmp_path / side.name / "web.hcl").write_text(_SERVICE)
        (tmp_path / side.name / "defaults.hcl").write_text(_ENTRY)
    for command in COMMANDS:
        # Both at once: the command takes longer to start than to do its work.
        begun = [start(side, command.split(" "), tmp_path / side.name) for side in sides]
        real, ours = (end(*each) for each in zip(sides, begun, strict=True))
        # An error may be told in other words.
        compared = 1 if real[0] or command in _OTHER_OUTPUT else 2
        if real[:compared] != ours[:compared]:
            found.append(f"consul {command}\n    consul:  {real}\n    raftreg: {ours}")
    assert not found, "\n".join(found)


def start(
    side: Side, arguments: Sequence[str], directory: Path, **environment: str
) -> subprocess.Popen[str]:
    """Start a command of Consul for a side."""
    return subprocess.Popen(
        [find("consul"), *arguments],
        cwd=directory,
        env=os.environ
        | {"CONSUL_HTTP_ADDR": f"{side.host}:{HTTP_PORT}", "CHECKPOINT_DISABLE": "1"}
        | environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def end(side: Side, process: subprocess.Popen[str]) -> tuple[int, str]:
    """Exit code and output, without what belongs to one side alone."""
    with process:
        try:
            output, _ = process.communicate(timeout=_COMMAND_S_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
    return process.returncode, _plain(side, output)


def _plain(side: Side, output: str) -> str:
    """Without what differs between sides, and how wide columns get by that."""
    text = _CREATED.sub("<time>", plain_text(side, output))
    text = _VERSION.sub("<version>", _SHORT_ID.sub("<id>", text))
    text = _NUMBER.sub(r"\1N", text)
    return re.sub(r"[ \t]+", " ", text)

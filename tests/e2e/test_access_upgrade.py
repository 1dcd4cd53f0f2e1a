"""Access control is turned on while a cluster is upgraded."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.api import Api, Response
from tests.e2e.cluster import Cluster, Member, clean_environment
from tests.e2e.conftest import NewCluster
from tests.released.versions import LATEST
from tests.support.waiting import until

PROGRAM = Path(__file__).parent / "upgrade_client.py"
OPERATOR = "6f1b6a0e-0a1e-4d5a-8c1a-444444444444"
OF_PROGRAMS = "6f1b6a0e-0a1e-4d5a-8c1a-555555555555"
WITH_TOKENS = f"""
[acl]
enabled = true
enforce = false
[acl.tokens]
initial_management = "{OPERATOR}"
agent = "{OPERATOR}"
"""


async def _ask(
    api: Api, server: Member, method: str, path: str, token: str, body: Any = None
) -> Response:
    return await api.request(
        method, server, f"/v1/acl/{path}", body=body, headers={"X-Consul-Token": token}
    )


class Program:
    """A running program of a user, which has the client of the released version."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self._process = process
        self._output = output

    def requests(self) -> list[str]:
        """Return its requests: "ok", or an error."""
        return self._output.read_text().splitlines()

    async def works(self) -> None:
        """Wait for ten more requests."""
        wanted = len(self.requests()) + 10

        async def reached() -> bool:
            return len(self.requests()) >= wanted

        await until("more requests of a program", reached)

    def stop(self) -> None:
        """Let it end after its present request."""
        self._process.send_signal(signal.SIGTERM)
        assert self._process.wait(60) == 0, self.requests()[-5:]


@contextmanager
def running(cluster: Cluster, sources: Path, output: Path, token: str = "") -> Iterator[Program]:
    """Run a program with the released client, and with a token in its environment."""
    environment = {**clean_environment(), "PYTHONPATH": os.fspath(sources)}
    if token:
        environment["RAFTREG_HTTP_TOKEN"] = token
    addresses = [f"{member.address}:8500" for member in cluster.members]
    with output.open("wb") as file:
        command = [sys.executable, os.fspath(PROGRAM), output.name, *addresses]
        process = subprocess.Popen(command, stdout=file, stderr=file, env=environment)
    try:
        yield Program(process, output)
    finally:
        process.kill()
        process.wait()


async def _upgrade(api: Api, cluster: Cluster, settings: Path, programs: Sequence[Program]) -> None:
    """Upgrade one member after the other, and wait until access control is on in audit mode."""
    for member in cluster.members:
        await asyncio.gather(*(program.works() for program in programs))
        await member.stop()
        member.sources, member.flags = None, ["--config", str(settings)]
        cluster.start()
        await api.settled(cluster)

    async def is_on() -> bool:
        return (await _ask(api, cluster.servers[0], "GET", "tokens", OPERATOR)).status == 200

    await until("access control in audit mode", is_on)


async def _create_token(api: Api, server: Member) -> None:
    """Create the token of the programs."""
    rules = {"Name": "programs", "Rules": 'key_prefix "app/" { policy = "write" }'}
    token = {"SecretID": OF_PROGRAMS, "Policies": [{"Name": "programs"}]}
    for path, body in (("policy", rules), ("token", token)):
        answer = await _ask(api, server, "PUT", path, OPERATOR, body)
        assert answer.status == 200, answer.text


async def _enforce(api: Api, cluster: Cluster) -> None:
    """End audit mode, and wait until all members refuse requests without a token."""

    async def enforced() -> bool:
        body = {"Mode": "enforce"}
        return (await _ask(api, cluster.servers[1], "PUT", "mode", OPERATOR, body)).text == "true"

    async def refused() -> bool:
        answers = [await api.request("GET", each, "/v1/kv/old") for each in cluster.members]
        return all(answer.status == 403 for answer in answers)

    await until("enforcement", enforced)
    await until("refusals at all members", refused)


async def test_programs_notice_nothing_from_the_released_version_to_default_deny(
    api: Api, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """No request fails during the upgrade, the change to tokens, and the end of audit mode."""
    cluster = new_cluster(servers=3, agents=1)
    settings = tmp_path / "acl.toml"
    settings.write_text(WITH_TOKENS)
    for member in cluster.members:
        member.sources = LATEST.sources()
    cluster.start()
    await api.settled(cluster)
    assert await api.kv_put(cluster.servers[0], "old", b"data")

    with ExitStack() as stack:

        def programs(name: str, token: str = "") -> list[Program]:
            outputs = (tmp_path / f"{name}{number}" for number in (1, 2))
            return [
                stack.enter_context(running(cluster, LATEST.sources(), o, token)) for o in outputs
            ]

        old = programs("old")
        await _upgrade(api, cluster, settings, old)
        await _create_token(api, cluster.servers[0])
        new = programs("new", OF_PROGRAMS)
        await asyncio.gather(*(program.works() for program in (*old, *new)))
        for program in old:
            program.stop()
        await _enforce(api, cluster)
        await asyncio.gather(*(program.works() for program in new))
        for program in new:
            program.stop()
    assert {said for program in (*old, *new) for said in program.requests()} == {"ok"}
    by_operator = {"X-Consul-Token": OPERATOR}
    kept = await api.request("GET", cluster.servers[2], "/v1/kv/old?raw", headers=by_operator)
    assert kept.text == "data"

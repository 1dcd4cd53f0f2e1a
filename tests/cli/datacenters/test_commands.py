"""`raftreg datacenter`, `--datacenter`, `status` and `doctor` with two `raftreg dev`."""

import asyncio
import json
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftreg.client import RegistryClient
from raftreg_cli.main import cli
from raftreg_cli.supervise import die_with_parent
from tests.cli.conftest import Dev, Ran, command_line, free_address
from tests.support.waiting import until


class Side:
    """A datacenter whose setting is `dc1`."""

    def __init__(self, dev: Dev, process: subprocess.Popen[bytes]) -> None:
        self.dev, self.process = dev, process

    async def run(self, words: str, stdin: str = "") -> Ran:
        """Run a command."""
        env = self.dev.environment()
        ran = await asyncio.to_thread(CliRunner().invoke, cli, words, input=stdin, env=env)
        return Ran(ran.exit_code, ran.stdout, ran.stderr)

    async def __call__(self, words: str, code: int = 0, stdin: str = "") -> str:
        """Run a command that must exit with this code; return stdout and stderr."""
        ran = await self.run(words, stdin)
        assert ran.code == code, ran
        return ran.out + ran.err

    async def shows(self, words: str, text: str) -> None:
        """Wait until a command prints a text."""

        async def shown() -> bool:
            return text in (await self.run(words)).out

        await until(f"`{words}` to show {text!r}", shown)

    async def invitation(self, options: str = "") -> str:
        """Return a new invitation."""
        return (await self(f"datacenter invite --insecure {options}")).split()[0]


@contextmanager
def _side(node: str, directory: Path) -> Iterator[Side]:
    address = free_address()
    dev = Dev(address, f"{address}:8500")
    command = command_line("dev", "--node", node, "--bind", address, "--client", address)
    env = dev.environment() | {"TMPDIR": str(directory)}
    with (
        (directory / f"{node}.log").open("wb") as log,
        subprocess.Popen(die_with_parent.command(command), env=env, stderr=log) as process,
    ):
        try:
            yield Side(dev, process)
        finally:
            process.kill()


@pytest.fixture
async def apart(tmp_path: Path) -> AsyncIterator[tuple[Side, Side]]:
    with _side("west-1", tmp_path) as west, _side("east-1", tmp_path) as east:
        await west.shows("nodes", "west-1")
        await east.shows("nodes", "east-1")
        yield west, east


@pytest.fixture
async def joined(apart: tuple[Side, Side]) -> tuple[Side, Side]:
    west, east = apart
    word = await east.invitation("--as east --policy global-management")
    await west(f"datacenter join {word} --as west --insecure")
    await west.shows("datacenter list", " up ")
    return apart


async def test_join_update_and_remove(apart: tuple[Side, Side], tmp_path: Path) -> None:
    west, east = apart
    assert "No other datacenter" in await west("datacenter list")
    assert "datacenter" not in await west("status --json")
    assert "datacenters-" not in (await west.run("doctor --json")).out
    assert "--insecure" in await east("datacenter invite", 5)
    assert "--as NAME" in await east("datacenter invite --insecure")
    assert "unless an intention denies" in await east("datacenter invite --insecure --service api")
    assert "--as NAME" in await west(f"datacenter join --insecure {await east.invitation()}", 5)

    word = await east.invitation("--as east --service api")
    assert "datacenter join" in await west(f"join {word} --dir {tmp_path / 'host'}", 2)
    join = "datacenter join - --as west --insecure"
    assert "can't reach" in await west(f"{join} --address {west.dev.address}:1", 8, word)
    assert await west(join, stdin=word) == (
        "west and east are joined. Each can look up all services of the other.\n"
        "Sidecars of west may call in east: api. Sidecars of east may call here: nothing.\n"
    )

    update = "datacenter update west"
    assert "api. Its policies: global-" in await east(f"{update} --policy global-management")
    assert "POLICIES" in await east("datacenter list")
    assert "nothing. Its policies: global-" in await east(f"{update} --no-services")
    assert "a, b*. Its policies: none" in await east(
        f"{update} --service a --service b* --no-policies"
    )
    await east(update, 2)
    assert "'a,b' is no name of a service" in await east(f"{update} --service a,b", 2)
    await east(f"{update} --service a --no-services", 2)
    await east("datacenter remove west", 9)
    await east("datacenter remove west --yes")
    await east("datacenter remove west --yes", 4)


async def test_resume_waits_for_missing_hosts(
    joined: tuple[Side, Side],
) -> None:
    _, east = joined
    async with RegistryClient([east.dev.http]) as client:
        for node, service in (("lost-agent", "api"), ("lost-server", "consul")):
            check = {"CheckID": "serfHealth", "Name": "Serf", "Status": "critical"}
            body = {"Node": node, "Address": "10.0.0.9", "Service": {"Service": service}}
            await client.request("PUT", "/v1/catalog/register", json={**body, "Check": check})
    assert "Error: lost-agent did not return" in await east("datacenter resume", 9)
    await east("datacenter resume --yes")


async def test_commands_act_on_the_named_datacenter(
    joined: tuple[Side, Side], tmp_path: Path
) -> None:
    west, east = joined
    await east("services register --name api --port 81 --no-check")
    await west.shows("lookup api --datacenter east", "east-1")
    await west("lookup api", 4)
    for words in ("nodes", "health", "services show api"):
        text = await west(f"{words} --datacenter east")
        assert ("east-1" in text, "west-1" in text) == (True, False), words
    assert "east-1" in await west("members --wan")

    await west("kv put a/b 1 --datacenter east")
    assert await east("kv get a/b") == await west("kv get a/b --datacenter east") == "1"
    assert "--recurse a/ --datacenter east`" in await west("kv delete a --datacenter east")
    await west("kv import --prefix copy/ --datacenter east", stdin=await east("kv export"))
    assert await east("kv get copy/a/b") == "1"
    source, target = tmp_path / "template", tmp_path / "rendered"
    source.write_text('{{ kv("a/b") }} {{ service("api")[0].port }}')
    render = command_line(
        "template", "--once", "--datacenter=east", f"--template={source}:{target}"
    )
    await asyncio.to_thread(subprocess.run, render, env=west.dev.environment(), check=True)
    assert target.read_text() == "1 81"
    many = "{% for n in range(600) %}{{ service('s'~n)|join }}{{ kv('a/' ~ n, '') }}{% endfor %}"
    source.write_text(f"{many}{source.read_text()} from shared queries")
    await asyncio.to_thread(subprocess.run, render, env=west.dev.environment(), check=True)
    assert target.read_text() == "1 81 from shared queries"
    session = await west("session create --node east-1 --datacenter east")
    assert session.strip() in await east("session list")

    assert "No path" in await west("kv put a 1 --datacenter north", 8)
    await west("kv put a 1 --datacenter ''", 2)
    for words in ("services deregister api", "session create", "rtt east-1"):
        await west(f"{words} --datacenter east", 2)
    assert json.loads(await west("kv list --json")) == []


async def test_doctor_and_status_warn_of_faults(joined: tuple[Side, Side]) -> None:
    west, east = joined
    resolver = {
        "Kind": "service-resolver",
        "Name": "api",
        "Failover": {"*": {"Datacenters": ["east"]}},
    }
    await west("config write -", stdin=json.dumps(resolver))
    with socket.create_server((east.dev.address, 0)) as listener:
        sidecar = {
            "Service": "api-sidecar-proxy",
            "Kind": "connect-proxy",
            "Port": listener.getsockname()[1],
            "Proxy": {"DestinationServiceName": "api"},
        }
        async with RegistryClient(west.dev.http, datacenter="east") as client:
            await client.catalog.register(
                {"Node": "n", "Address": east.dev.address, "Service": sidecar}
            )
        await west.shows("doctor", "This host reaches a sample")
    report = (await west.run("doctor")).out
    assert "can't reach sidecars of api in east" in report
    assert "joined with --insecure" in report
    assert "datacenter east: up" in await west("status")

    east.process.kill()
    await west.shows("datacenter list", "down for")
    assert "The datacenter east is down for" in await west("status")
    assert "The datacenter east is down for" in (await west.run("doctor")).out
    for words, code in (("nodes", 0), ("lookup none", 4)):
        assert (await west(f"{words} --datacenter east", code)).count("s old: ") == 1
    await west("kv put a 1 --datacenter east", 8)

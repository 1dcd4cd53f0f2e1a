"""The fixture `registry` allows a test what a real cluster allows the program, and no more."""

import asyncio
import os
import re
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest

from raftreg.client.access.client_file import user_name
from raftreg.client.sync import RegistryClient
from raftreg.errors import RaftregError
from raftreg_cli.setup.grant import Grants
from raftreg_cli.setup.host import Host
from raftreg_cli.setup.layout import Layout, Role
from tests.cli.conftest import command_line
from tests.service import program
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = [pytest.mark.system, pytest.mark.full]
PAGE = Path(__file__).parents[2] / "docs/guides/python-client.md"
ENTRIES = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    *(
        {
            "Kind": "service-intentions",
            "Name": f"{name}-{kind}",
            "Sources": [{"Name": "web", "Action": action}],
        }
        for name, action in (("open", "allow"), ("denied", "deny"))
        for kind in ("plain", "meshed")
    ),
]
OUTCOMES = {
    "own key": "ok",
    "foreign key": "Forbidden",
    "own lock": "ok",
    "foreign lock": "Forbidden",
    "own service": "ok",
    "foreign service": "Forbidden",
    "look-up": "ok",
    "tokens": "Forbidden",
    "transport": "MeshRefused",
    "open-plain": 200,
    "open-meshed": 200,
    "denied-plain": "MeshRefused",
    "denied-meshed": 403,
    "unnamed-plain": 200,
    "unnamed-meshed": 200,
}


@pytest.fixture
def project(tmp_path):
    """A project with a folder of entries. Returns a function that runs tests in it.

    Its developer has joined a cluster, to which no test may connect.
    """
    (tmp_path / "deploy/mesh").mkdir(parents=True)
    (tmp_path / "deploy/mesh/all.json").write_bytes(msgspec.json.encode(ENTRIES))
    (tmp_path / "tests").mkdir()
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["raftreg.service.pytest"]')
    (tmp_path / "program.py").write_text(Path(program.__file__).read_text())
    with socket.create_server(("127.0.0.1", 0)) as production:
        address = f"127.0.0.1:{production.getsockname()[1]}"
        (tmp_path / "raftreg").mkdir()
        (tmp_path / "raftreg/client.toml").write_text(f'http_addr = "{address}"')
        environment = os.environ | {
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "XDG_CONFIG_HOME": str(tmp_path),
            "RAFTREG_CONTEXT": "production",
            "CONSUL_HTTP_ADDR": address,
            "RAFTREG_HTTP_TOKEN": "of-production",
        }

        def run(tests, ini="", **variables):
            env = environment | variables
            (tmp_path / "pytest.ini").write_text(f"[pytest]\nstrict = true\n{ini}")
            (tmp_path / "tests/test_it.py").write_text(f"import pytest\n{tests}")
            command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path / 'tmp'}"]
            done = subprocess.run(
                command, cwd=tmp_path / "tests", env=env, capture_output=True, check=False
            )
            return (done.stdout + done.stderr).decode()

        yield run
        production.setblocking(False)
        with pytest.raises(BlockingIOError):
            production.accept()


def test_a_program_has_these_outcomes_in_the_fixture(project):
    output = project(f"""
import program

@pytest.mark.raftreg(config="deploy/mesh", grant="web")
def test_it(registry, registry_admin):
    with program.other_services(registry_admin):
        assert program.outcomes() == program.outcomes_of_a_child() == {OUTCOMES}
""")
    assert "1 passed" in output, output


@pytest.mark.usefixtures("project")
async def test_it_has_the_same_outcomes_on_a_host_of_a_cluster(tmp_path, monkeypatch):
    def raftreg(host, *arguments):
        monkeypatch.setenv("RAFTREG_DIR", str(tmp_path / host))
        return subprocess.check_output(command_line(*arguments), text=True)

    async def start(role, ports, *arguments):
        options = [f"--set={name}_port={free_port()}" for name in ports]
        said = raftreg(
            role, *arguments, f"--node={role}", "--bind=127.0.0.1", "--set=dns_port=-1", *options
        )
        command = command_line(role, f"--config={tmp_path / role / role}.toml")
        held.callback(held.enter_context(subprocess.Popen(command)).kill)  # noqa: ASYNC220
        client = held.enter_context(RegistryClient(timeout_s=0.5))
        await eventually(lambda: has_lease(client, role))
        return said

    with ExitStack() as held:
        said = await start("server", ("http", "https", "raft"), "init")
        raftreg("server", "config", "write", str(tmp_path / "deploy/mesh"))
        await start("agent", ("http",), "join", re.search(r"rr1-\w+", said)[0])
        host = Host(Layout.of(tmp_path / "agent"), Role.AGENT, {})
        token = (tmp_path / "server/management-token").read_text()
        held.enter_context(program.other_services(held.enter_context(RegistryClient(token=token))))
        async with host.client([host.settings().local_http]) as client:
            await Grants(client, "agent", tmp_path / "agent/tokens").write(user_name(), ["web"])
        assert await asyncio.to_thread(program.outcomes_of_a_child) == OUTCOMES


def has_lease(client, node):
    try:
        return client.health.node(node)
    except RaftregError:
        return False


def test_ini_options_hold_unless_a_marker_replaces_them(project):
    tests = """
from raftreg.client.access.defaults import find_target
from raftreg.errors import Forbidden

AT_IMPORT = find_target()

def test_import():
    assert "use-the-fixture" in AT_IMPORT.addresses[0] and not AT_IMPORT.token()

def test_ini(registry, registry_admin):
    assert registry.kv.put("app/web/a", "1") and registry.kv.put("app/jobs/a", "1")
    assert registry_admin.kv.put("app/db/a", "1")
    with pytest.raises(Forbidden):
        registry.kv.get("app/db/a")

@pytest.mark.raftreg(grant=None)
def test_entries_alone(registry):
    assert registry.acl.tokens()

@pytest.mark.raftreg(config=None, grant=None)
def test_neither(registry, registry_admin):
    assert registry_admin.kv.put("a", "1") and type(registry)(token="").kv.get("a")
"""
    output = project(tests, "raftreg_config = deploy/mesh\nraftreg_grant = web jobs")
    assert "4 passed" in output, output


def test_a_client_of_an_import_reaches_only_an_address_that_is_named(project):
    tests = """
from raftreg.client.access.defaults import find_target

AT_IMPORT = find_target().addresses[0]

def test_it():
    assert {!r} in AT_IMPORT
"""
    output = project(
        tests.format("use-the-fixture"), CONSUL_HTTP_ADDR="", RAFTREG_CONTEXT="default"
    )
    assert "1 passed" in output, output
    output = project(tests.format("127.0.0.1:"), RAFTREG_CONTEXT="default")
    assert "1 passed" in output, output


def test_a_marker_implies_the_fixture_and_wider_fixtures_reach_nothing(project):
    output = project("""
from raftreg.client.sync import RegistryClient
from raftreg.errors import Unreachable

@pytest.fixture(scope="module")
def early():
    with RegistryClient(timeout_s=0.2) as client:
        yield client

@pytest.mark.raftreg(grant="web")
def test_it(early):
    assert RegistryClient().kv.put("app/web/a", "1")
    with pytest.raises(Unreachable, match="use-the-fixture-registry"):
        early.kv.get("app/web/a")
""")
    assert "1 passed" in output, output


def test_the_guide_reloads_settings_and_leads_again_under_a_grant(project):
    section = PAGE.read_text().partition("## Settings and a leader")[2]
    blocks = re.findall(r"```python\n(.*?)```", section.partition("\n## ")[0], re.DOTALL)
    output = project(f"""
from dataclasses import dataclass
from raftreg.client.sync import RegistryClient

@pytest.mark.raftreg(grant="jobs")
def test_it(registry):
    batches, terms = [], []

    def send_mails(batch):
        batches.append(batch)
        entry = registry.kv.get("app/jobs/leader")
        if entry and entry.session not in terms:
            terms.append(entry.session)
        if len(terms) == 2:
            raise InterruptedError
        if batch == 10:
            registry.kv.put("app/jobs/batch", "20")
        elif entry:
            registry.kv.delete(entry.key)

    with pytest.raises(InterruptedError):
        exec({"".join(blocks)!r}, globals() | dict(send_mails=send_mails))
    assert (batches[0], batches[-1]) == (10, 20)
""")
    assert "1 passed" in output, output


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ('config="deploy/mash"', "deploy/mash"),
        ('config="empty"', "empty holds no"),
        ('config="bad.json"', "bad.json.*Protocol"),
        ('grant="we b"', "can't grant.*we b"),
        ('grants="web"', "only config= and grant="),
        ('"web"', "only config= and grant="),
    ],
)
def test_wrong_options_fail_the_test_with_the_cause(project, tmp_path, options, cause):
    (tmp_path / "empty").mkdir()
    (tmp_path / "bad.json").write_text('{"Kind": "service-defaults", "Name": "a", "Protocol": 1}')
    output = project(f"@pytest.mark.raftreg({options})\ndef test_it(registry): pass")
    assert "1 error" in output, output
    assert re.search(cause, output), output

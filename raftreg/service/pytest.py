"""A plugin of pytest with the fixture `registry`. Name it in `pytest_plugins` of a conftest.py.

A test with entries or a grant gets a cluster from `raftreg init`, so that no rule of production is
restated here. Other tests get `raftreg dev`, which starts faster.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from raftreg.client.access import client_file
from raftreg.client.access.client_file import DIRECTORY_VARIABLE, NAME, SERVER_TOKEN
from raftreg.client.access.defaults import ADDRESS_VARIABLES
from raftreg.client.access.tokens import TOKEN_VARIABLES
from raftreg.client.sync import RegistryClient
from raftreg.errors import RaftregError
from raftreg.runtime.clock import new_id
from raftreg.schema.access.joining import HOSTS_PATH, GrantBody

__all__ = ["registry", "registry_admin"]
_STARTS_MAX: Final = 3
_ASK_S: Final = 0.5
_ASKS_MAX: Final = 120
_RAFTREG: Final = (sys.executable, "-m", "raftreg_cli.main")
_OPTIONS: Final = {
    "config": "folders or files with configuration entries, relative to the rootdir",
    "grant": "services as which a test acts, as after `raftreg grant`",
}
_DEFAULTS: Final = pytest.StashKey[dict[str, list[str]]]()
_ADMIN_TOKEN: Final = pytest.StashKey[str]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the ini options."""
    for name, text in _OPTIONS.items():
        parser.addini(f"raftreg_{name}", text, "args")


def pytest_configure(config: pytest.Config) -> None:
    """Declare the marker, and hide a joined cluster from the clients that an import creates.

    Only a run without ini options may name a registry for them, by its address.
    """
    config.addinivalue_line("markers", "raftreg(config, grant): options of the fixture `registry`")
    config.stash[_DEFAULTS] = {name: config.getini(f"raftreg_{name}") for name in _OPTIONS}
    places = client_file.user_directory(), client_file.host_directory()
    has_joined = any(os.path.lexists(each / NAME) for each in places)
    is_named = any(map(os.environ.get, ADDRESS_VARIABLES))
    if any(config.stash[_DEFAULTS].values()) or (has_joined and not is_named):
        _hide_clusters_from_all(config)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """With a marker, clients of wider fixtures and of other tests find no cluster."""
    if any(item.get_closest_marker("raftreg") for item in items):
        _hide_clusters_from_all(config)


@pytest.fixture(autouse=True)
def _registry_of_a_marker(request: pytest.FixtureRequest) -> None:
    if request.node.get_closest_marker("raftreg"):
        request.getfixturevalue("registry")


@pytest.fixture
def registry(
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[RegistryClient]:
    """Start a registry for one test, and give a blocking client of it.

    The environment names it instead of any other, so clients and programs that the test creates use
    it, too. With `config` or `grant` it has access control, and all of them have the token of the
    grant; without a grant, that of an administrator.
    """
    options, log = _options(request), tmp_path_factory.mktemp("raftreg") / "log"
    with ExitStack() as held:
        _hide_clusters(monkeypatch, held)
        node, token = _start(monkeypatch, held, log, is_cluster=any(options.values()))
        request.node.stash[_ADMIN_TOKEN] = token
        paths = [str(request.config.rootpath / each) for each in options.get("config", ())]
        if paths and (error := _run(["config", "write", *paths], token)):
            pytest.fail(f"`raftreg config write` failed:\n{error}", pytrace=False)
        if options.get("grant"):
            token = _grant(node, options["grant"], token)
        for name in TOKEN_VARIABLES if token else ():
            monkeypatch.setenv(name, token)
        _forget_mesh()
        held.callback(_forget_mesh)
        yield held.enter_context(RegistryClient())


@pytest.fixture
def registry_admin(
    request: pytest.FixtureRequest, registry: RegistryClient
) -> Iterator[RegistryClient]:
    """Give a client with all rights in the test's registry, to arrange what other services own."""
    with RegistryClient(token=request.node.stash[_ADMIN_TOKEN]) as client:
        yield client


def _options(request: pytest.FixtureRequest) -> dict[str, list[str]]:
    """Return the options of a test. The nearest marker wins, and the ini file comes last."""
    options = dict(request.config.stash.get(_DEFAULTS, {}))  # a plain import has no ini options
    for marker in reversed(list(request.node.iter_markers("raftreg"))):
        if marker.args or marker.kwargs.keys() - _OPTIONS.keys():
            pytest.fail("the marker raftreg takes only config= and grant=", pytrace=False)
        for name, value in marker.kwargs.items():
            values = value if isinstance(value, list | tuple) else [value]
            options[name] = [str(each) for each in values if each is not None]
    return options


def _hide_clusters_from_all(config: pytest.Config) -> None:
    """Until the end of the run, give clients outside the fixture an address without a listener."""
    held = ExitStack()
    config.add_cleanup(held.close)
    monkeypatch = held.enter_context(pytest.MonkeyPatch.context())
    _hide_clusters(monkeypatch, held)
    file = Path(os.environ[DIRECTORY_VARIABLE], NAME)
    file.write_text(f'http_addr = "unix://{os.devnull}/use-the-fixture-registry"')


def _hide_clusters(monkeypatch: pytest.MonkeyPatch, held: ExitStack) -> None:
    """Let clients find no variable, context or file of a real cluster."""
    for name in [each for each in os.environ if each.startswith(("RAFTREG_", "CONSUL_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv(DIRECTORY_VARIABLE, held.enter_context(TemporaryDirectory()))


def _start(
    monkeypatch: pytest.MonkeyPatch, held: ExitStack, log: Path, *, is_cluster: bool
) -> tuple[str, str]:
    """Start a server, and put its address into the environment; return its name and its token."""
    for _ in range(_STARTS_MAX):  # another process may take a port first
        port, folder = _free_port(), Path(held.enter_context(TemporaryDirectory(dir=log.parent)))
        node, token = f"test-{port}", ""
        for name in ADDRESS_VARIABLES:
            monkeypatch.setenv(name, f"127.0.0.1:{port}")
        command = ["dev", "--node", node, "--http-port", str(port), "--dns-port", "-1"]
        if is_cluster:
            ports = {"http": port, "https": _free_port(), "raft": _free_port(), "dns": -1}
            init = ["init", f"--dir={folder}", f"--node={node}", "--bind=127.0.0.1"]
            if error := _run([*init, *(f"--set={name}_port={at}" for name, at in ports.items())]):
                log.write_text(error)
                continue
            command = ["server", f"--config={folder / 'server.toml'}"]
            token = (folder / SERVER_TOKEN).read_text().strip()
        if _is_ready(held.enter_context(_running(command, folder, log)), node):
            return node, token
    pytest.fail(f"the registry did not start:\n{log.read_text(errors='replace')}", pytrace=False)


def _grant(node: str, services: list[str], host_token: str) -> str:
    """Make the request of `raftreg grant`, which itself needs root; return the new token."""
    body = GrantBody(user="pytest", services=tuple(services), token=new_id())
    with RegistryClient(token=host_token) as host:
        path = f"{HOSTS_PATH}/{node}/grants"
        try:
            host._loop.run(host._client.request("PUT", path, json=body))  # noqa: SLF001
        except RaftregError as error:
            pytest.fail(f"can't grant {services}: {error.message}", pytrace=False)
    return body.token


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def _run(command: list[str], token: str = "") -> str:
    """Run a command of raftreg; return its error, or "" after success."""
    command, environment = [*_RAFTREG, *command], os.environ | {TOKEN_VARIABLES[0]: token}
    done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    return f"{done.stderr}(exit code {done.returncode})" if done.returncode else ""


@contextmanager
def _running(command: list[str], folder: Path, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command of raftreg while a block runs, with its temporary files in a folder."""
    command, environment = [*_RAFTREG, *command], os.environ | {"TMPDIR": str(folder)}
    with (
        log.open("wb") as file,
        subprocess.Popen(command, stdout=file, stderr=file, env=environment) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def _is_ready(process: subprocess.Popen[bytes], node: str) -> bool:
    """Wait until the process has registered its node; return False if it ends first."""
    with RegistryClient(timeout_s=_ASK_S) as client:
        for _ in range(_ASKS_MAX):
            with suppress(RaftregError):
                if any(each.name == node for each in client.catalog.nodes()):
                    return True
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.05)
                return False
    return False


def _forget_mesh() -> None:
    """Let transports forget the configuration and breakers of another registry."""
    if (relay := sys.modules.get("raftreg.service.relay")) is not None:
        relay.close_shared_clients()

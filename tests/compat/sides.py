"""Consul and `raftreg dev` as processes, with default ports on separate loopback addresses."""

import contextlib
import http.client
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import msgspec

from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Program, Programs
from tests.support.tools import find

HTTP_PORT = 8500
NODE = "one"
RAFTREG = str(Path(sys.executable).with_name("raftreg"))
#: Settings that prevent Consul from sending requests to other hosts.
_QUIET = 'disable_update_check = true telemetry { prometheus_retention_time = "1m" }'
_TRY_AGAIN_S = 0.05
_TRIES_MAX = 600
_ANSWER_S_MAX = 20.0


class Answer(msgspec.Struct, frozen=True):
    """Response to a request, with names of headers in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class Side:
    """A running registry and one connection to it.

    Attributes:
        name: "consul" or "raftreg".
        host: Its address. All ports are the default ones.
        definitions: Folder with definition files, read at each reload.
        kept: Values of earlier responses by name, for use in later requests.
    """

    def __init__(self, name: str, host: str, definitions: Path, program: Program) -> None:
        self.name = name
        self.host = host
        self.definitions = definitions
        self.program = program
        self.kept = {"host": host}
        self._connection = http.client.HTTPConnection(host, HTTP_PORT, timeout=_ANSWER_S_MAX)

    def request(
        self, method: str, path: str, body: bytes | None = None, headers: Mapping[str, str] = {}
    ) -> Answer:
        """Send a request and return the response."""
        try:
            self._connection.request(method, path, body, dict(headers))
            response = self._connection.getresponse()
            found = {name.lower(): value for name, value in response.getheaders()}
            return Answer(response.status, found, response.read())
        except OSError, http.client.HTTPException:
            self._connection.close()
            raise

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def is_ready(self) -> bool:
        """Return whether the server has a leader, and its node is registered with a coordinate."""
        paths = ("/v1/health/service/consul?passing", "/v1/coordinate/datacenters")
        return self.is_healthy() and all(
            f'"{NODE}"'.encode() in self.request("GET", path).body for path in paths
        )

    def is_healthy(self) -> bool:
        """Return whether autopilot finds the server healthy."""
        return self.request("GET", "/v1/operator/autopilot/health").status == 200

    def wait_until(self, condition: Callable[[Side], bool]) -> None:
        """Wait until a condition holds. While the server does not answer, it does not.

        Raises:
            RuntimeError: The program ended, or was not ready in 30 s; the text has its log.
        """
        for _ in range(_TRIES_MAX):
            if self.program.ended_within(_TRY_AGAIN_S):
                break
            with contextlib.suppress(OSError):
                if condition(self):
                    return
        raise RuntimeError(f"{self.name} did not start:\n{self.program.tail()}")


@contextmanager
def both(
    directory: Path, settings: str = "", is_ready: Callable[[Side], bool] = Side.is_ready
) -> Iterator[tuple[Side, Side]]:
    """Run Consul and raftreg while a block runs; give them in this order.

    Args:
        directory: For their files.
        settings: Settings of Consul, which both read.
        is_ready: Condition for the begin of the block.
    """
    with contextlib.ExitStack() as stack:
        addresses, programs = (
            stack.enter_context(contextlib.closing(AddressBlock())),
            Programs(directory),
        )
        stack.callback(programs.stop_all)
        sides = _start(directory, addresses, programs, settings)
        for side in sides:
            stack.enter_context(contextlib.closing(side)).wait_until(is_ready)
        yield sides


def _start(
    directory: Path, addresses: AddressBlock, programs: Programs, settings: str
) -> tuple[Side, Side]:
    found = []
    for name, command in (("consul", _consul_command), ("raftreg", _raftreg_command)):
        host, definitions = f"{addresses.network()}.1", directory / f"{name}.d"
        definitions.mkdir()
        if settings:
            (definitions / "settings.hcl").write_text(settings)
        program = programs.start(name, command(host, definitions))
        found.append(Side(name, host, definitions, program))
    return found[0], found[1]


def _consul_command(host: str, definitions: Path) -> list[str]:
    addresses = [f"-bind={host}", f"-client={host}"]
    files = [f"-config-dir={definitions}", "-enable-local-script-checks", f"-hcl={_QUIET}"]
    return [find("consul"), "agent", "-dev", f"-node={NODE}", *addresses, *files]


def _raftreg_command(host: str, definitions: Path) -> list[str]:
    addresses = ["--bind", host, "--client", host]
    return [RAFTREG, "dev", "--node", NODE, *addresses, "--config-dir", str(definitions)]

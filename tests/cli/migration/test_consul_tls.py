"""The bridge reads a Consul that verifies the certificates of its clients."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner

from raftreg_cli.main import cli
from tests.cli.conftest import Dev, Ran
from tests.e2e.addresses import AddressBlock
from tests.examples.programs import Programs
from tests.support.tools import find
from tests.support.waiting import until

pytestmark = pytest.mark.system

SETTINGS = """
ports {{ http = -1 https = 8501 }}
verify_incoming = true
verify_outgoing = true
ca_file = "{0}/ca.pem"
cert_file = "{0}/consul.pem"
key_file = "{0}/consul.key"
disable_update_check = true
"""


@pytest.fixture
def status(dev: Dev, tmp_path: Path) -> Iterator[Callable[..., Ran]]:
    """Runs `raftreg bridge status` with a Consul that has no plain HTTP."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    programs = Programs(tmp_path)
    with closing(AddressBlock()) as block:
        host = f"{block.network()}.1"
        for name, subject in (("consul", "server.dc1.consul"), ("client", "bridge.example")):
            made = authority.issue_cert(subject)
            made.cert_chain_pems[0].write_to_path(tmp_path / f"{name}.pem")
            made.private_key_pem.write_to_path(tmp_path / f"{name}.key")
        (tmp_path / "consul.hcl").write_text(SETTINGS.format(tmp_path))
        where = [f"-bind={host}", f"-client={host}", f"-config-file={tmp_path / 'consul.hcl'}"]
        programs.start("consul", [find("consul"), "agent", "-dev", "-node=secured", *where])

        def run(*options: str) -> Ran:
            both = ["--consul", f"https://{host}:8501", "--http-addr", dev.http]
            found = CliRunner().invoke(cli, ["bridge", "status", *both, *options])
            return Ran(found.exit_code, found.stdout, found.stderr)

        yield run
        programs.stop_all()


async def test_the_bridge_shows_its_certificate(status: Callable[..., Ran], tmp_path: Path) -> None:
    """Without it, and without the authority, the error says what is missing."""
    authority = ("--consul-ca-file", str(tmp_path / "ca.pem"))
    name = ("--consul-tls-server-name", "server.dc1.consul")
    certificate = (
        *("--consul-client-cert", str(tmp_path / "client.pem")),
        *("--consul-client-key", str(tmp_path / "client.key")),
    )

    async def works() -> bool:
        found = await asyncio.to_thread(status, *authority, *certificate, *name)
        assert found.code == 0, found.err
        return "hosts" in found.out

    await until("Consul answers", works)
    for given, missing in (
        ((*authority, *name), "--consul-client-cert"),
        ((*certificate, *name), "--consul-ca-file"),
        ((*authority, *certificate), "--consul-tls-server-name"),
    ):
        found = await asyncio.to_thread(status, "--timeout", "5s", *given)
        assert found.code != 0
        assert f"set {missing}" in found.err

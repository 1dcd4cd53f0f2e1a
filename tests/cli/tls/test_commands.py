"""`raftreg tls`: its files serve HTTPS, and so do those of `consul tls`."""

import ssl
import stat
import subprocess
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from raftreg.client.tls import TlsOptions
from raftreg.config.tls import TlsSettings
from raftreg_cli.main import cli
from tests.http.fastpath.test_https import talk
from tests.http.tls_rig import listening
from tests.support.tools import find

HOT = b"GET /hot HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files are written to the working directory."""
    monkeypatch.chdir(tmp_path)


def run(*arguments: str, code: int = 0) -> Result:
    """Run `raftreg tls` and check its exit code."""
    result = CliRunner().invoke(cli, ["tls", *arguments])
    assert result.exit_code == code, result.output
    return result


def make(program: str, *arguments: str) -> None:
    """Run `raftreg tls` or `consul tls`, whose options have one dash."""
    if program == "raftreg":
        run(*arguments)
    else:
        words = [word.replace("--", "-", 1) for word in arguments]
        subprocess.run([find("consul"), "tls", *words], check=True, capture_output=True)


def served(name: str, ca: str, **more: Any) -> TlsSettings:
    """Return the settings of a server. All tests share what was read from a path."""
    files = {"cert_file": f"{name}.pem", "key_file": f"{name}-key.pem", "ca_file": ca}
    return TlsSettings(**{key: str(Path(file).absolute()) for key, file in files.items()}, **more)


@pytest.mark.parametrize("program", ["raftreg", "consul"])
async def test_the_files_serve_https(program: str) -> None:
    """A server that asks its clients for a certificate takes both kinds of them."""
    make(program, "ca", "create")
    make(program, "cert", "create", "--server", "--additional-dnsname", "registry.example")
    make(program, "cert", "create", "--client")
    make(program, "cert", "create", "--cli")
    ca = "consul-agent-ca.pem"
    tls = served("dc1-server-consul-0", ca, verify_client=True)
    async with listening(tls) as listener:
        for role in ("client", "cli"):
            own = f"dc1-{role}-consul-0"
            options = TlsOptions(ca_file=ca, client_cert=f"{own}.pem", client_key=f"{own}-key.pem")
            assert b"\r\n\r\nfast" in await talk(listener.https_port, options.context(), HOT)


def test_files_are_private_and_never_replaced() -> None:
    """Further certificates get the next number; the CA exists once."""
    assert run("ca", "create").stdout == (
        "Saved consul-agent-ca.pem\nSaved consul-agent-ca-key.pem\n"
    )
    before = Path("consul-agent-ca.pem").read_bytes()
    assert "exists already" in run("ca", "create", code=2).stderr
    assert Path("consul-agent-ca.pem").read_bytes() == before
    Path("dc1-cli-consul-0-key.pem").touch()
    assert "dc1-cli-consul-1.pem" in run("cert", "create", "--cli").stdout
    keys = [file for file in Path().glob("*-key.pem") if file.stat().st_size]
    assert [stat.S_IMODE(file.stat().st_mode) for file in keys] == [0o600, 0o600]


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (("cert", "create"), "write --server, --client or --cli"),
        (("cert", "create", "--server"), "`raftreg tls ca create` makes a CA"),
        (("cert", "create", "--client", "--node", "a"), "--node needs --server"),
        (("cert", "create", "--cli", "--dc", "../x"), "write letters, digits"),
        (("cert", "create", "-server"), "Write --server, with two dashes"),
        (("ca", "create", "--additional-name-constraint", "a"), "needs --name-constraint"),
    ],
)
def test_mistakes_are_explained(arguments: tuple[str, ...], told: str) -> None:
    """Nothing is written."""
    assert told in run(*arguments, code=2).stderr
    assert not list(Path().iterdir())


async def test_a_limited_ca() -> None:
    """Its certificates count for names in its domain only."""
    run("ca", "create", "--name-constraint", "--domain", "corp.example")
    run("cert", "create", "--server", "--domain", "corp.example", "--node", "s1")
    run("cert", "create", "--server", "--domain", "corp.example", "--additional-dnsname", "b.test")
    ca = "corp.example-agent-ca.pem"
    client = TlsOptions(ca_file=ca).context()
    for number, refusal in ((0, nullcontext()), (1, pytest.raises(ssl.SSLError, match="subtree"))):
        async with listening(served(f"dc1-server-corp.example-{number}", ca)) as listener:
            with refusal:
                assert b"fast" in await talk(listener.https_port, client, HOT)

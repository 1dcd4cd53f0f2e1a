"""A value that a command would drop, or take for another one, is refused."""

import shlex

import httpx
import pytest
from click.testing import CliRunner

from raftreg_cli.main import cli
from tests.cli.conftest import free_address

REFUSED = {
    "chaos start kill web --instance ''": "it is empty",
    "external add db tcp://db:1 --check-http ''": "it is empty",
    "invite --user ''": "it is empty",
    "kv import --prefix '' web.json": "it is empty",
    "lock '' -- true": "it is empty",
    "services deregister --node '' web": "it is empty",
    "services register --name web --id ''": "it is empty",
    "services register --name web --check-http ''": "it is empty",
    "services register --name web --check-http http://a --check-http http://b": "given twice",
    "services register --name web --check-tcp a:1 --check-tcp b:1": "given twice",
    "services register --name web --port 80 --check-tcp 7008": "write HOST:7008",
    "services register web.json --port 99": "need its --name",
    "snapshot save -": "can't be stdout",
}


@pytest.mark.parametrize("line", REFUSED)
def test_a_line_is_refused(line, dev, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "web.json").write_text('{"service": {"name": "web"}}')
    ran = CliRunner().invoke(cli, shlex.split(line), env=dev.environment())
    assert (ran.exit_code, REFUSED[line] in ran.stderr) == (2, True), ran.stderr


def test_a_mistyped_directory_selects_no_other_registry(tmp_path):
    env = {"RAFTREG_DIR": str(tmp_path / "raftreq")}
    ran = CliRunner().invoke(cli, ["kv", "put", "a", "1"], env=env)
    assert (ran.exit_code, "there is no directory" in ran.stderr) == (2, True)
    ran = CliRunner().invoke(cli, ["kv", "put", "a", "1", "--http-addr", free_address()], env=env)
    assert ran.exit_code == 8


def test_an_export_to_a_dash_goes_to_stdout(raftreg):
    raftreg("kv", "put", "dashed/a", "1")
    assert '"dashed/a"' in raftreg("kv", "export", "dashed", "--file", "-").out


def test_a_deregistration_in_another_letter_case(dev, raftreg):
    row = {"Node": "cased", "Address": "127.0.0.1", "Service": {"ID": "e-1", "Service": "e"}}
    httpx.put(f"http://{dev.http}/v1/catalog/register", json=row).raise_for_status()
    assert raftreg("services", "deregister", "E-1").code == 9
    assert raftreg("services", "deregister", "E-1", "--node", "cased").out == "Deregistered E-1.\n"


def test_no_check_removes_a_former_check(dev, raftreg):
    register = ("services", "register", "--name", "unchecked", "--port", "1")
    raftreg(*register, "--check-http", "http://127.0.0.1:1/")
    assert raftreg(*register, "--no-check").code == 0
    checks = httpx.get(f"http://{dev.http}/v1/agent/checks").json()
    assert [each for each in checks if "unchecked" in each] == []
    raftreg("services", "deregister", "unchecked")

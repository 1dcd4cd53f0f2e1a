"""A write names the calls that it cuts off, `status` lists them, and the printed remedy works."""

import json
import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from raftreg.client.api import RegistryClient
from raftreg.errors import NoLeader
from tests.server.mesh.test_reach import EMPTY_SUBSET, STRICT, sidecar


@pytest.fixture(scope="module", autouse=True)
def services(dev):
    for service in (
        {"Service": "db", "Port": 5432},
        {"Service": "api", "Port": 80, "Meta": {"version": "1"}},
        sidecar("api"),
        sidecar("web", "api", "db"),
    ):
        body = json.dumps({"Node": "n1", "Address": "127.0.0.1", "Service": service}).encode()
        url = f"http://{dev.http}/v1/catalog/register"
        urllib.request.urlopen(urllib.request.Request(url, body, method="PUT")).close()


@pytest.fixture
def mend(dev, raftreg_here):
    def run(text):
        status = raftreg_here("status")
        assert (status.code != 0, text in status.out) == (True, True), status.out
        remedy = re.findall("`([^`]+)`", status.out.partition(text)[2])[-1]
        env = dev.environment() | {"PATH": str(Path(sys.executable).parent)}
        done = subprocess.run(["/bin/sh", "-c", remedy], env=env, capture_output=True, check=False)
        assert (done.returncode, done.stderr) == (0, b"")
        assert "Calls from" not in raftreg_here("status").out

    return run


@pytest.mark.parametrize(
    ("entry", "service", "cause"),
    [
        (EMPTY_SUBSET, "api", "subset v1 of api is empty, as no instance matches its filter"),
        (STRICT, "db", "no instance of db has a sidecar, and its MutualTLSMode is strict"),
    ],
)
def test_an_entry(raftreg_here, mend, entry, service, cause):
    stdin = json.dumps(entry).encode()
    tried = raftreg_here("config", "write", "-", "--check", "--json", stdin=stdin)
    assert (tried.code, set(tried.json())) == (0, {"Revision", "Changes", "Written"})
    assert tried.err.startswith(f"Warning: Calls from web to {service} would fail: {cause}")
    ran = raftreg_here("config", "write", "-", stdin=stdin)
    assert (ran.code, ran.err.count("\n"), cause in ran.err) == (0, 1, True)
    again = json.dumps(entry | {"Meta": {"a": "b"}}).encode()
    assert raftreg_here("config", "write", "-", "--check", stdin=again).err == ""
    mend(cause)


def test_intentions_and_their_entry(raftreg_here, mend):
    cut, entry = "Calls from web to api fail: an intention denies", ("service-intentions", "api")
    assert raftreg_here("intention", "create", "--deny", "stranger", "api").err == ""
    revision = raftreg_here("config", "read", *entry).json()["ModifyIndex"]
    raftreg_here("intention", "create", "web", "db")
    assert cut in raftreg_here("intention", "create", "--deny", "*", "*").err
    mend(cut)
    for command in (
        ("intention", "delete", "web", "api"),
        ("config", "delete", *entry),
        ("config", "restore", *entry, str(revision)),
    ):
        ran = raftreg_here(*command)
        assert (ran.code, cut in ran.err) == (0, True)
        assert raftreg_here("intention", "create", "web", "api").err == ""


@pytest.mark.parametrize("is_old", [True, False])
def test_a_write_succeeds_without_its_warnings(raftreg_here, monkeypatch, is_old):
    send = RegistryClient.request

    async def request(self, method, path, **options):
        if path.endswith("/warnings") and not is_old:
            raise NoLeader
        return await send(self, method, path.replace("/warnings", "/unknown"), **options)

    monkeypatch.setattr(RegistryClient, "request", request)
    ran = raftreg_here("intention", "create", "--replace", "a", "b")
    assert (ran.code, ran.err == "") == (0, is_old)

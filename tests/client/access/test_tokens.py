"""Tokens of the Python clients, and their calls for access control."""

import ast
import asyncio
from pathlib import Path

import pytest

from raftreg.client import RegistryClient, sync
from raftreg.client.access.tokens import token_source
from raftreg.config import AccessSettings
from raftreg.errors import ConfigurationError, Forbidden
from raftreg.runtime.clock import SystemClock
from tests.server.conftest import running
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[3]
#: Programs that forward requests of others, or connect to addresses that others name.
PROCESSES = ("agent/raftreg_agent", "raftreg/dataplane", "cli/raftreg_cli/processes")


def test_the_environment_sets_the_token(tmp_path):
    """A token wins over a file, and raftreg's names over Consul's."""
    file = tmp_path / "token"
    file.write_text("from-file\n")
    both = {"CONSUL_HTTP_TOKEN": "c", "RAFTREG_HTTP_TOKEN_FILE": str(file)}
    assert token_source(None, "", {}) is None
    assert token_source(None, "", both)() == "c"
    assert token_source(None, "", {**both, "RAFTREG_TOKEN": "r"})() == "r"
    assert token_source(None, "", {"CONSUL_HTTP_TOKEN_FILE": str(file)})() == "from-file"
    with pytest.raises(ConfigurationError, match="can't read the token file"):
        token_source(None, "", {"RAFTREG_TOKEN_FILE": str(tmp_path / "none")})()


def test_processes_never_take_a_token_from_the_environment():
    """It would travel with requests of others, or to hosts that others name."""
    silent = [
        f"{file.relative_to(ROOT)}:{node.lineno}"
        for folder in PROCESSES
        for file in (ROOT / folder).rglob("*.py")
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Call)
        and getattr(node.func, "id", "") == "RegistryClient"
        and "token" not in {keyword.arg for keyword in node.keywords}
    ]
    assert silent == []


async def test_access_control_by_the_clients(tmp_path):
    """Both clients create the first token, and what it may create."""

    def blocking(url, secret):
        with sync.RegistryClient(url, token=secret) as client:
            role = client.acl.create_role({"Name": "ops", "Policies": [{"Name": "keys"}]})
            assert client.acl.role_named("ops") == client.acl.role(role["ID"]) == role
            client.acl.delete_role(role["ID"])
            assert client.acl.roles() == []

    acl = AccessSettings(enabled=True, enforce=False)
    async with running(SystemClock(), acl=acl, data_dir=str(tmp_path)) as server:
        await eventually(lambda: server.machine.state.acl.is_on)
        async with RegistryClient([server.url], token="") as nobody:
            first = await nobody.acl.bootstrap()
            with pytest.raises(Forbidden, match="no longer allowed"):
                await nobody.acl.bootstrap()
            with pytest.raises(Forbidden, match="anonymous token lacks"):
                await nobody.acl.tokens()
            own = await nobody.acl.own_token(first["SecretID"])
            assert own["AccessorID"] == first["AccessorID"]
        async with RegistryClient([server.url], token=first["SecretID"]) as client:
            policy = await client.acl.create_policy({"Name": "keys"})
            renamed = await client.acl.update_policy(policy["ID"], {"Name": "keys", "Rules": ""})
            assert await client.acl.policy_named("keys") == renamed
            assert await client.acl.policy("none") is None
            await asyncio.to_thread(blocking, server.url, first["SecretID"])
            made = await client.acl.create_token({"Policies": [{"Name": "keys"}]})
            (found,) = await client.acl.tokens(policy=policy["ID"])
            assert found["AccessorID"] == made["AccessorID"]
            copy = await client.acl.clone_token(made["AccessorID"], "copy")
            await client.acl.delete_policy(policy["ID"])
            await client.acl.update_token(made["AccessorID"], {"Description": "x"})
            await client.acl.delete_token(copy["AccessorID"])
            assert await client.acl.token(copy["AccessorID"]) is None
            assert len(await client.acl.policies()) == 2

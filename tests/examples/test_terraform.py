"""Terraform's provider for Consul, at a cluster from `raftreg init`."""

import asyncio
import json
import shutil
import ssl
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raftreg.config.certificates import client_context
from tests.e2e.addresses import AddressBlock
from tests.e2e.cluster import Cluster, Member, clean_environment, raftreg
from tests.e2e.test_joining import run, set_up, well
from tests.support.tools import CLIENTS, find
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(300)

_FILES = Path(__file__).parent / "terraform"
_EXAMPLE = (_FILES / "token.tf").read_text()
#: Lists that have every resource of the file.
_LISTS = (
    *("kv/?keys", "catalog/services", "query", "connect/intentions"),
    *(f"config/service-{kind}" for kind in ("defaults", "resolver", "splitter", "router")),
    *(f"acl/{kind}" for kind in ("policies", "roles", "tokens", "auth-methods", "binding-rules")),
)
_PROVIDER = """
terraform {
  required_providers {
    consul = { source = "hashicorp/consul" }
  }
}
"""
_KEY = """
resource "consul_keys" "secret" {
  key {
    path  = "token"
    value = %s
  }
}
"""
_TOKEN = """
resource "consul_acl_token" "t" {
  description = "%s"
  lifecycle { ignore_changes = [policies] }
}
"""
_READ = 'data "consul_acl_token_secret_id" "t" { accessor_id = consul_acl_token.t.id }'
_QUERY = """
resource "consul_prepared_query" "q" {
  name         = "q"
  service      = "%s"
  stored_token = "%s"
  lifecycle { ignore_changes = [%s] }
}
"""
_ATTACHMENT = """
resource "consul_acl_token_policy_attachment" "t" {
  token_id = consul_acl_token.t.id
  policy   = "global-management"
}
"""


@dataclass
class Terraform:
    """A folder of Terraform, whose variables lead to the HTTPS port of the server."""

    folder: Path
    variables: dict[str, str]
    server: Member
    agent: Member
    http: aiohttp.ClientSession
    tls: ssl.SSLContext

    async def __call__(self, *words: str, code: int = 0) -> str:
        """Run a command, and return its output: on failure the error."""
        done = await asyncio.to_thread(
            subprocess.run,
            [find("terraform", CLIENTS), *words, "-no-color"],
            cwd=self.folder,
            env=clean_environment() | self.variables,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stderr or done.stdout
        return done.stderr if code else done.stdout

    async def apply(self, *words: str) -> str:
        """Apply the files, and check that the next plan is empty."""
        output = await self("apply", "-auto-approve", *words)
        await self("plan", "-detailed-exitcode", *(w for w in words if w.startswith("-var")))
        return output

    def write(self, *parts: str) -> None:
        """Replace `main.tf`."""
        (self.folder / "main.tf").write_text("\n".join((_PROVIDER, *parts)))

    async def get(self, path: str, token: str = "") -> Any:
        """Read from the server; an empty list for 404."""
        async with self.http.get(
            f"https://{self.server.address}:8501/v1/{path}",
            headers={"X-Consul-Token": token or self.variables["CONSUL_HTTP_TOKEN"]},
            ssl=self.tls,
        ) as response:
            assert response.status in (200, 404), await response.text()
            return await response.json() if response.ok else []

    async def stored_token(self) -> str:
        """Return the accessor of the token whose secret is in the key `token`."""
        secret = (await run(self.server, "kv", "get", "token")).strip()
        return str((await self.get("acl/token/self", secret))["AccessorID"])

    async def forget_secrets(self) -> None:
        """Restart the leader: that loses the secrets of new tokens, as five minutes do."""
        await self.server.stop()
        self.server.start(raftreg("server", "--config", str(self.server.directory / "server.toml")))
        await until("the server is back", lambda: well(self.server))
        await until("the agent is back", lambda: well(self.agent))


@pytest.fixture
async def terraform(
    addresses: AddressBlock, http: aiohttp.ClientSession, tmp_path: Path
) -> AsyncIterator[Terraform]:
    """Terraform with a server's management token, for a cluster of that server and an agent."""
    find("terraform", CLIENTS)
    cluster = Cluster(addresses, tmp_path, servers=1, agents=1)
    (server,), (agent,) = cluster.servers, cluster.agents
    (folder := tmp_path / "terraform").mkdir()
    (settings := tmp_path / "terraformrc").write_text("disable_checkpoint = true\n")
    try:
        await set_up(agent, "join", (await set_up(server, "init"))["invitation"])
        variables = {
            "CONSUL_HTTP_ADDR": f"https://{server.address}:8501",
            "CONSUL_CACERT": str(server.directory / "ca.pem"),
            "CONSUL_HTTP_TOKEN": (await run(server, "token")).strip(),
            "TF_CLI_CONFIG_FILE": str(settings),
        }
        tls = client_context(ca_file=variables["CONSUL_CACERT"])
        made = Terraform(folder, variables, server, agent, http, tls)
        made.write()
        await made("init", f"-plugin-dir={CLIENTS.parent / 'plugins'}")
        yield made
    finally:
        cluster.kill()


async def test_resources_are_created_changed_and_destroyed(terraform: Terraform) -> None:
    """After each apply the plan is empty, and `destroy` leaves nothing."""
    shutil.copytree(_FILES, terraform.folder, dirs_exist_ok=True)
    key = ec.generate_private_key(ec.SECP256R1()).public_key()
    public = key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (terraform.folder / "jwt.pub").write_bytes(public)

    async def sizes() -> dict[str, int]:
        return {path: len(await terraform.get(path)) for path in _LISTS}

    before = await sizes()
    for release in (1, 2):
        await terraform.apply(f"-var=release={release}")
        outputs = json.loads(await terraform("output", "-json"))
        assert {name: each["value"] for name, each in outputs.items()} == {
            "motd": f"release {release}",
            "node": "db-host",
            "port": f"543{release}",
        }
        keys = ["motd", f"shop/only/in/{release}", "shop/release", "token"]
        assert await terraform.get("kv/?keys") == keys
        assert all(size > before[path] for path, size in (await sizes()).items())

    await terraform("destroy", "-auto-approve", "-var=release=2")
    assert await sizes() == before
    assert len(await terraform.get("catalog/nodes")) == 2


async def test_a_secret_that_is_gone_fails_the_run_and_its_token_stays_managed(
    terraform: Terraform,
) -> None:
    terraform.write(_TOKEN % "first", _READ, _KEY % "data.consul_acl_token_secret_id.t.secret_id")
    await terraform.apply()
    accessor = await terraform.stored_token()
    await terraform.forget_secrets()

    for address in (terraform.variables["CONSUL_HTTP_ADDR"], terraform.agent.url):
        terraform.variables["CONSUL_HTTP_ADDR"] = address
        error = " ".join((await terraform("apply", "-auto-approve", code=1)).split())
        assert "data.consul_acl_token_secret_id.t that is not wholly known" in error
        assert await terraform.stored_token() == accessor

    terraform.write(_TOKEN % "second", _ATTACHMENT)  # an attachment sends the placeholder back
    await terraform.apply()
    row = await terraform.get(f"acl/token/{accessor}")
    assert (row["Description"], row["SecretID"], len(row["Policies"])) == ("second", "<hidden>", 1)


async def test_the_placeholder_never_replaces_the_token_of_a_query(terraform: Terraform) -> None:
    secret = terraform.variables["CONSUL_HTTP_TOKEN"]
    terraform.write(_QUERY % ("web", secret, ""))
    await terraform("apply", "-auto-approve")
    await terraform("plan", "-detailed-exitcode", code=2)

    terraform.write(_QUERY % ("api", secret, "stored_token"))
    assert "Bad Token" in await terraform("apply", "-auto-approve", code=1)


async def test_the_example_hands_a_token_on(terraform: Terraform) -> None:
    terraform.write(_EXAMPLE, _KEY % "local.app_secret")
    output = await terraform.apply()
    first, secret = (
        await terraform.stored_token(),
        await run(terraform.server, "kv", "get", "token"),
    )
    await terraform.forget_secrets()

    await terraform("plan", "-detailed-exitcode")
    await run(terraform.server, "kv", "delete", "token")
    terraform.write(_EXAMPLE.replace('"app" }', '"other" }'), _KEY % "local.app_secret")
    output += await terraform.apply()
    assert await terraform.stored_token() == first

    lost = await terraform("apply", "-auto-approve", "-replace=terraform_data.app_secret", code=1)
    assert "The secret is lost" in lost
    assert await terraform.stored_token() == first

    output += await terraform.apply("-replace=consul_acl_token.app")
    assert await terraform.stored_token() != first
    await terraform.forget_secrets()
    output += await terraform("destroy", "-auto-approve")
    assert secret.strip() not in output

"""The bridge with the tokens of the documents, between the real Consul and `raftreg dev`."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from raftreg_cli.main import cli
from tests.cli.conftest import command_line
from tests.cli.migration.test_bridge import address
from tests.cli.migration.test_import import asked
from tests.compat.sides import Side, both
from tests.compat.test_access_control import SETTINGS, _is_bootstrapped
from tests.examples.programs import Programs
from tests.support.waiting import until

pytestmark = pytest.mark.system

RULES = """
node_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
key_prefix "raftreg/bridge/" { policy = "write" }
"""


def register(side: Side, node: str, service: str, checks: int = 0) -> None:
    """Register an instance on a node without an agent. Each check has 15 KB."""
    rows = [
        {"CheckID": f"c{number}", "Name": "c", "ServiceID": service, "Notes": "n" * 15_000}
        for number in range(checks)
    ]
    body = {"Node": node, "Address": "10.0.0.9", "Service": {"ID": service, "Service": service}}
    asked(side, "PUT", "/v1/catalog/register", {**body, "Checks": rows})


async def has(side: Side, path: str, number: int) -> None:
    async def holds() -> bool:
        return len(asked(side, "GET", path)) == number

    await until(f"{side.name} has {number} rows at {path}", holds)


async def test_a_rule_that_hides_a_service_deletes_no_copy(tmp_path: Path) -> None:
    """Consul 1.8 does not mark the list as filtered. Before that, a host of 600 KB is copied."""
    programs = Programs(tmp_path)
    with both(tmp_path, SETTINGS, _is_bootstrapped) as (consul, raftreg):
        options = ["--consul", address(consul), "--http-addr", address(raftreg)]
        policies: dict[str, Any] = {}
        for side, option in ((consul, "--consul-token-file"), (raftreg, "--token-file")):
            policies[side.name] = asked(
                side, "PUT", "/v1/acl/policy", {"Name": "b", "Rules": RULES}
            )
            token = asked(side, "PUT", "/v1/acl/token", {"Policies": [{"Name": "b"}]})
            (tmp_path / option).write_text(token["SecretID"])
            options += [option, str(tmp_path / option)]

        async def status() -> str:
            words = ["bridge", "status", *options]
            return (await asyncio.to_thread(CliRunner().invoke, cli, words)).output

        register(raftreg, "near", "large", checks=40)
        for service in ("db", "web"):
            register(consul, "far", service)
        try:
            programs.start("bridge", command_line("bridge", "run", *options))
            await has(consul, "/v1/health/checks/large", 40)
            await has(raftreg, "/v1/catalog/service/web", 1)
            assert "all on both sides" in await status()

            policy = policies[consul.name]
            hiding = {"Name": "b", "Rules": RULES + 'service "db" { policy = "deny" }'}
            asked(consul, "PUT", f"/v1/acl/policy/{policy['ID']}", hiding)
            asked(consul, "PUT", "/v1/catalog/deregister", {"Node": "far", "ServiceID": "web"})
            await has(raftreg, "/v1/catalog/service/web", 0)
            assert asked(raftreg, "GET", "/v1/catalog/service/db")
            assert 'the token for Consul may not read service "db"' in await status()
        finally:
            programs.stop_all()

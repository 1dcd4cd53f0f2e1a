"""Commands against a server in this process, which runs no checks."""

import json
import uuid

import pytest
from structlog.testing import capture_logs

from raftreg.core.config.entries import KINDS
from raftreg.runtime.clock import SystemClock
from tests.cli.access.test_commands import Shell
from tests.server.conftest import running


class MeshShell(Shell):
    """A `Shell` that also reads and writes entries and instances."""

    def __init__(self, api, data_dir):
        super().__init__(api.url, data_dir)
        self.api = api

    async def ok(self, *words):
        """Run a command that must succeed."""
        ran = await self.run(*words)
        assert ran.code == 0, ran.err
        return ran

    async def refused(self, *words):
        """Return the error of a command that fails without a write."""
        index = self.api.machine.state.index
        ran = await self.run(*words)
        assert (ran.code not in (0, 1), self.api.machine.state.index) == (True, index), ran.err
        return ran.err

    async def write(self, kind, name, **fields):
        """Write an entry."""
        entry = json.dumps({"Kind": kind, "Name": name, **fields})
        ran = await self.run("config", "write", "-", stdin=entry)
        assert ran.code == 0, ran.err

    async def register(self, name, node="n1", meta=None, **fields):
        """Register an instance."""
        body = {"Node": node, "Address": "127.0.0.1", "NodeMeta": meta or {}}
        if meta is None:  # the node of an agent
            body["ID"] = str(uuid.uuid5(uuid.NAMESPACE_DNS, node))
        service = {"Service": name, "Port": 80, **fields}
        await self.api.json("PUT", "/v1/catalog/register", json=body | {"Service": service})

    def entries(self):
        """Return the ModifyIndex of the entries of users, by kind and name."""
        found = self.api.machine.state.config
        return {key: each.modify_index for key, each in found.items() if each.kind in KINDS}

    def body(self, kind, name):
        """Return the fields of an entry; None if it is missing."""
        return self.api.machine.state.config.body(kind, name)

    def sources(self, service):
        """Return the actions of the intentions for a service, by caller."""
        found = self.body("service-intentions", service) or {"Sources": []}
        return {each["Name"]: each.get("Action") for each in found["Sources"]}


@pytest.fixture
async def sh(tmp_path):
    with capture_logs():  # they would be mixed into the output of a command
        async with running(SystemClock(), undo_dir=tmp_path / "undo") as api:
            await api.json("GET", "/v1/connect/ca/roots")  # the first use of the mesh is a write
            yield MeshShell(api, tmp_path)

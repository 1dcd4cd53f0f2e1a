"""A folder of entries, and the commands that a team runs on it."""

import json

import pytest

from tests.cli.mesh_shell import sh  # noqa: F401

# ruff: noqa: F811


class Repository:
    """A folder with a file for each entry. `sh` runs commands against a server."""

    def __init__(self, sh, folder):
        self.sh, self.folder = sh, folder
        folder.mkdir()

    def file(self, kind, name="api"):
        """Return the file of an entry; `kind` may lack `service-`."""
        return self.folder / f"{name}.{kind}.json"

    def put(self, kind, name="api", **fields):
        """Write the file of an entry."""
        whole = kind if "-" in kind else f"service-{kind}"
        self.file(kind, name).write_text(json.dumps({"Kind": whole, "Name": name, **fields}))

    async def write(self, *options, owner="platform"):
        """Run `config write` as the owner, with `--prune`."""
        own = ("--owner", owner, "--prune") if owner else ()
        return await self.sh.run("config", "write", str(self.folder), *own, *options)

    async def apply(self, *options):
        """Write the files. That must succeed, and leave no difference."""
        ran = await self.write(*options)
        assert ran.code == 0, ran.err
        await self.assert_no_drift()
        return ran

    async def assert_no_drift(self):
        """Assert that the plan is empty."""
        ran = await self.write("--check", "--exit-code")
        assert ran.code == 0, ran.out + ran.err

    async def refusal(self, *options, **owner):
        """Return exit code and error of a write that must change nothing."""
        before = self.sh.entries()
        ran = await self.write(*options, **owner)
        assert self.sh.entries() == before
        return ran.code, ran.err

    async def plan(self, *options):
        """Return the plan as JSON."""
        ran = await self.write("--check", "--json", *options)
        assert ran.code == 0, ran.err
        return ran.json()


@pytest.fixture
def repo(sh, tmp_path):
    return Repository(sh, tmp_path / "mesh")

"""A program written for an older release finds all that it used."""

import re
from pathlib import Path

import aiohttp
import msgspec
import pytest

from tests.cli.conftest import dev
from tests.released.surface import PUBLIC_MODULES, missing, surface

__all__ = ["dev"]
RELEASES = sorted(Path(__file__).parent.glob("surface-*.json"))
#: Parts that the changelog takes away.
REMOVED = {
    "routes /v1/agent/service/{id} get: check-address",
    "loggers: raftreg.client",
    "loggers: raftreg_agent.api.common",
    "loggers: raftreg.http.exposure",
    "loggers: raftreg_cli.processes.run_server",
}


@pytest.mark.parametrize("release", RELEASES, ids=lambda file: file.stem)
async def test_nothing_of_a_release_is_gone(release, dev):
    """Flags, parameters of routes, settings, metrics, names and arguments in Python are there."""
    async with aiohttp.ClientSession(f"http://{dev.http}") as http:
        async with http.get("/v1/openapi.json") as answer:
            openapi = await answer.json()
        async with http.get("/v1/agent/metrics?format=prometheus") as answer:
            metrics = await answer.text()
    old = msgspec.json.decode(release.read_bytes())
    gone = set(missing(old, surface(openapi, metrics)))
    # Releases listed `filter` for all reads. Now the reads that apply it have it by name.
    assert {each for each in gone if not each.endswith("/parameters/filter")} <= REMOVED


def test_documents_import_only_the_modules_that_they_call_public():
    root = Path(__file__).parents[2]
    section = (root / "docs/guides/python-client.md").read_text().partition("## Public modules")[2]
    assert tuple(re.findall(r"^\| `([\w.]+)`", section, re.MULTILINE)) == PUBLIC_MODULES
    files = [root / "README.md", *root.glob("docs/**/*.md"), *root.glob("deploy/**/*.py")]
    text = "".join(file.read_text() for file in files)
    assert set(re.findall(r"from (raftreg\S*) import", text)) <= set(PUBLIC_MODULES)


def test_what_is_missing_is_named():
    """A removed flag, a changed number and a removed route are found; additions are not."""
    old = {
        "commands": {"lock": {"flags": ["--ttl", "-n"], "arguments": 1}},
        "routes": {"/v1/a": {}},
    }
    new = {
        "commands": {"lock": {"flags": ["--ttl", "-x"], "arguments": 2}},
        "routes": {"/v1/b": {}},
    }
    assert list(missing(old, new)) == [
        "commands lock flags: -n",
        "commands lock arguments: 1 became 2",
        "routes /v1/a",
    ]

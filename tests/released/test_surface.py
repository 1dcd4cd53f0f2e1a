"""A program written for the last release finds all that it used."""

import re
from pathlib import Path

import aiohttp
import msgspec

from tests.cli.conftest import dev
from tests.released.surface import PUBLIC_MODULES, missing, surface

__all__ = ["dev"]
(SURFACE,) = Path(__file__).parent.glob("surface-*.json")
#: Parts that the changelog takes away, each with the reason.
REMOVED = {
    "commands raftreg operator keep-lease",  # it only served an upgrade from version 0.2
    "python raftreg.dataplane.client Answer",  # the name of `Response` in version 0.1
    "python raftreg.client.sync forks",  # a private object, which the manual never showed
    "python raftreg.client.sync Status",  # `raftreg.client` has it
    "routes /v1/agent/service/{id} get: check-address",  # the route ignored it
}


async def test_nothing_of_the_last_release_is_gone(dev):
    """Flags, parameters of routes, settings, metrics, names and arguments in Python are there."""
    async with aiohttp.ClientSession(f"http://{dev.http}") as http:
        async with http.get("/v1/openapi.json") as answer:
            openapi = await answer.json()
        async with http.get("/v1/agent/metrics?format=prometheus") as answer:
            metrics = await answer.text()
    old = msgspec.json.decode(SURFACE.read_bytes())
    gone = missing(old, surface(openapi, metrics))
    # Version 0.5 listed `filter` for all reads. Now the reads that apply it have it by name.
    assert {each for each in gone if not each.endswith("/parameters/filter")} == REMOVED


def test_documents_import_only_the_modules_that_they_call_public():
    root = Path(__file__).parents[2]
    section = (root / "docs/reference/python.md").read_text().partition("## Public modules")[2]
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

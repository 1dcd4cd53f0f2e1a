"""A person on a laptop joins clusters from `raftreg init`."""

import asyncio
import json
import os
import subprocess
import tomllib

import pytest

from tests.e2e.cluster import clean_environment, raftreg
from tests.e2e.test_joining import run, set_up, voters
from tests.support.waiting import until


@pytest.fixture
def home(tmp_path):
    return tmp_path / "laptop/raftreg"


@pytest.fixture
def laptop(home):
    async def run_there(line, code=0, **variables):
        done = await asyncio.to_thread(
            subprocess.run,
            raftreg(*line.split()),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=clean_environment() | {"XDG_CONFIG_HOME": str(home.parent)} | variables,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    return run_there


def stored(directory):
    return set(tomllib.loads((directory / "client.toml").read_text())["http_addr"].split(","))


async def test_two_clusters_of_one_name(new_cluster, laptop, home):
    words = []
    for server, name in zip(new_cluster(servers=2).servers, ("prod", "staging"), strict=True):
        await set_up(server, "init")
        await run(server, "kv", "put", "where", name)
        words.append((await run(server, "invite", "--user", "ops", "--admin")).strip())
    assert "as context dc1" in (await laptop(f"join {words[0]}")).stdout
    assert "--context NAME" in (await laptop(f"join {words[1]}", 5)).stderr
    for name in ("dev", "host", "Prod", "../a", ".a"):
        assert "was not used" in (await laptop(f"join {words[1]} --context {name}", 2)).stderr
    assert "context use staging" in (await laptop(f"join {words[1]} --context staging")).stdout
    assert "context use staging" in (await laptop(f"join {words[1]}")).stdout
    read = await laptop("kv get where")
    assert (read.stdout, read.stderr) == ("prod", "")

    await laptop("context use staging")
    assert stored(home) == stored(home / "contexts/staging")  # where clients of 0.5 look
    rows = json.loads((await laptop("context --json")).stdout)
    assert [(row["name"], row["current"], row["user"]) for row in rows] == [
        ("dc1", "", "ops"),
        ("staging", "selection", "ops"),
        ("dev", "", ""),
    ]
    assert "\nContext   staging" in (await until("all is well", lambda: laptop("status"))).stdout
    wrote = await laptop("lock jobs/a true", RAFTREG_CONTEXT="dc1")
    assert (wrote.stdout, wrote.stderr) == ("", "Writing to context dc1.\n")
    assert (await laptop("kv put a 1 --json")).stderr == ""
    assert (await laptop("kv export")).stderr.count("Writing") == 0
    refused = (await laptop("mesh rotate-root --new-trust-domain", 9)).stderr
    assert "Nothing was changed in context staging." in refused
    assert "Writing" not in refused

    assert "You have left staging" in (await laptop("leave")).stdout
    for line in ("kv get where", "leave"):
        assert "no context 'staging'" in (await laptop(line, 2)).stderr
    await laptop("context use dc1")
    assert "You have left dc1" in (await laptop("leave")).stdout
    assert [path.name for path in home.rglob("*")] == ["contexts"]


async def test_a_context_follows_its_servers_unless_an_operator_has_named_them(
    new_cluster, laptop, home
):
    first, second, third = new_cluster(servers=3).servers
    await set_up(first, "init")
    invite = ("invite", "--user", "ops", "--read-only")
    word = (await run(first, *invite)).strip()
    await laptop(f"join {word}")
    (url,) = stored(home)
    fixed = await run(first, *invite, "--address", url.removeprefix("https://"))
    await laptop(f"join {fixed} --context fixed")
    other = (await run(first, *invite)).strip()
    await laptop(f"join {other} --dir {home}-other")

    await set_up(second, "join", await run(first, "invite", "--server"))
    await until("two voters", lambda: voters(first, 2))
    for directory in (home, home / "contexts/fixed"):
        os.utime(directory / "client.toml", (0, 0))  # the last update is long ago
    await laptop("nodes")
    await laptop("nodes", RAFTREG_CONTEXT="fixed")
    assert (len(stored(home)), stored(home / "contexts/fixed")) == (2, {url})
    await laptop(f"join {other} --dir {home}-other")

    await set_up(third, "join", await run(first, "invite", "--server"))
    await until("three voters", lambda: voters(first, 3))
    await run(first, "leave")
    await first.stop()
    await until("two voters", lambda: voters(second, 2))
    await laptop("nodes")  # the first address is dead, so the update does not wait
    await laptop(f"join {other} --dir {home}-other")
    assert stored(home) == stored(home.with_name("raftreg-other"))
    assert (len(stored(home)), url in stored(home)) == (2, False)

    await run(second, "leave")
    await second.stop()
    await until("the last server answers", lambda: laptop("nodes"))
    await laptop(f"join {word}")
    assert len(stored(home)) == 1

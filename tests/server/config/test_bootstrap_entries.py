"""Configuration that a cluster begins with, from files at its servers."""

import json
from pathlib import Path
from typing import Any

import pytest

from raftreg.errors import ConfigurationError
from raftreg.runtime.clock import SystemClock
from raftreg.server.config.bootstrap_entries import BOOTSTRAP_AUTHOR, BootstrapEntries
from tests.server.conftest import Running, running
from tests.support.waiting import eventually

HTTP = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
SPLIT = {"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 100}]}


def entries(api: Running, folder: Path) -> BootstrapEntries:
    """The folder as the next leader reads it."""
    return BootstrapEntries(str(folder), api.replica, api.machine, api.clock)


async def test_they_are_written_once(tmp_path: Path) -> None:
    """Present entries are not changed, and deleted ones are not written again."""
    (tmp_path / "a.json").write_text(json.dumps([SPLIT, HTTP]))
    async with running(SystemClock(), config_entries_dir=str(tmp_path)) as api:
        config = api.machine.state.config
        await eventually(lambda: ("service-defaults", "web") in config)
        (version,) = await api.json("GET", "/v1/mesh/config/service-splitter/web/versions")
        assert (version["Author"], str(tmp_path) in version["Message"]) == (BOOTSTRAP_AUTHOR, True)
        await api.json("DELETE", "/v1/config/service-splitter/web")
        await api.json("PUT", "/v1/config", json={**HTTP, "Protocol": "grpc"})
        (tmp_path / "b.toml").write_text('Kind = "service-defaults"\nName = "api"\n')
        await entries(api, tmp_path).write(api.replica.status().term)
        assert config["service-defaults", "web"].body["Protocol"] == "grpc"
        assert ("service-splitter", "web") not in config
        assert ("service-defaults", "api") in config


async def test_contradictory_entries_are_not_written(api: Running, tmp_path: Path) -> None:
    """Entries that contradict the registry are not written. The log gives the reason."""
    (tmp_path / "a.json").write_text(json.dumps(SPLIT))
    await entries(api, tmp_path).write(api.replica.status().term)
    assert ("service-splitter", "web") not in api.machine.state.config


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ({**HTTP, "Protokoll": "x"}, 'a.json: service-defaults "web": Request decode failed'),
        ({**SPLIT, "Splits": []}, 'a.json: service-splitter "web": Splits: no splits configured'),
        ([HTTP, HTTP], 'service-defaults "web" is in both '),
        ([], "a.json must hold an entry or a list of entries"),
        ([1], "a.json[0] must be an object"),
    ],
)
async def test_a_file_that_can_t_be_used_stops_the_start(
    api: Running, tmp_path: Path, content: Any, text: str
) -> None:
    """The message names file and field."""
    (tmp_path / "a.json").write_text(json.dumps(content))
    with pytest.raises(ConfigurationError) as caught:
        entries(api, tmp_path)
    assert text in caught.value.message


async def test_a_folder_without_entries_is_a_mistake(api: Running, tmp_path: Path) -> None:
    """So is one that is not there."""
    for folder in (tmp_path, tmp_path / "none"):
        with pytest.raises(ConfigurationError, match=str(folder)):
            entries(api, folder)

"""The default name of a node on a host with a dotted name."""

import pytest

from raftreg import config
from raftreg_agent.registration.store import LOG_NAME

WHOLE = "web1.example.com"
REPLACES = {"replace_consul": "/opt/consul"}


@pytest.mark.parametrize(
    ("flags", "files", "name"),
    [
        ({}, (), "web1"),
        (REPLACES, ("lost+found",), WHOLE),
        (REPLACES, ("node-id",), "web1"),
        (REPLACES, (LOG_NAME,), "web1"),
        ({}, ("node-id", "whole-host-name"), WHOLE),
        (REPLACES | {"node": "own"}, ("whole-host-name",), "own"),
    ],
)
def test_a_host_keeps_the_name_that_it_had(flags, files, name, tmp_path, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: WHOLE)
    for each in files:
        (tmp_path / each).touch()
    flags = flags | {"data_dir": str(tmp_path), "bind": "127.0.0.1"}
    assert config.load(config.AgentSettings, flags=flags, env={}).node == name

"""The default name of a node on a host with a dotted or a generated name."""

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


POD = {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}


@pytest.mark.parametrize(
    ("host", "env", "file", "after_s"),
    [
        ("3fa9c01b77de", {}, "", 60),
        ("web-6d4b75cb6d-x7k2p", POD, "", 60),
        ("web-6d4b75cb6d-x7k2p", {}, "", None),
        ("web-0", POD, "", None),
        ("web-cache", POD, "", None),
        ("3fa9c01b77de", {}, "forget_after_s = 900.0", 900),
        # As after a join: its tokens must outlast an outage.
        ("3fa9c01b77de", {}, 'node = "3fa9c01b77de"', None),
    ],
)
def test_a_name_that_never_returns_is_soon_forgotten(
    host, env, file, after_s, tmp_path, monkeypatch
):
    monkeypatch.setattr("socket.gethostname", lambda: host)
    (written := tmp_path / "agent.toml").write_text(file)
    flags = {"data_dir": str(tmp_path), "bind": "127.0.0.1"}
    settings = config.load(config.AgentSettings, flags=flags, env=env, base_file=written)
    assert settings.forget_after_s == after_s

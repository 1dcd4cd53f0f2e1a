"""Upstreams of a sidecar: their forms, their hosts file, and advice on their ports."""

import errno

import pytest
from click.testing import CliRunner

from raftreg.config import load
from raftreg.dataplane.sidecar.port_advice import OwnService
from raftreg.dataplane.sidecar.settings import LocalUpstream, SidecarSettings
from raftreg.errors import ConfigurationError
from raftreg_cli.envoy.command import envoy
from raftreg_cli.processes.run_proxy import proxy


def test_upstreams_have_a_name_and_a_port() -> None:
    good = SidecarSettings(upstreams=("api:9191", "v2.api:9192", "api:9191", "a:1:009193"))
    expected = [("api", 9191), ("v2.api", 9192), ("a:1", 9193)]
    assert good.called == tuple(LocalUpstream(*each) for each in expected)


def test_upstreams_with_addresses_may_share_a_port() -> None:
    texts = "api:80, api:127.1.0.1:80 api:127.1.0.1:8080,v2.api:127.1.0.2:80"
    settings = load(SidecarSettings, flags={"client": "::1"}, env={"RAFTREG_UPSTREAMS": texts})
    assert settings.upstream_places == {
        ("::1", 80): "api",
        ("127.1.0.1", 80): "api",
        ("127.1.0.1", 8080): "api",
        ("127.1.0.2", 80): "v2.api",
    }


@pytest.mark.parametrize(
    ("bad", "why"),
    [
        ("api", "NAME:PORT"),
        (":9191", "NAME:PORT"),
        ("api:70000", "NAME:PORT"),
        ("db:127.1.0.2", "NAME:ADDRESS:PORT"),
        ("db:127.1.0.2:0", "NAME:ADDRESS:PORT"),
        ("db:9191", "'api' and 'db' have the same port 9191"),
        ("db:127.0.0.1:9191", "'api' and 'db' have the same port 9191"),
        ("db:127.1.0.1:80", "'api' and 'db' have the same port 80"),
        ("api:127.1.0.2:8080", "'api' has two addresses"),
        ("db:0.0.0.0:80", "loopback address"),
        ("db:10.0.0.1:80", "loopback address"),
        ("db:127.1.2:80", "loopback address"),
        ("db:[::1]:80", "loopback address of IPv4"),
        ("db:localhost:80", "loopback address of IPv4"),
        ("db\n10.0.0.1 other:127.1.0.2:80", "a host name"),
    ],
)
def test_invalid_upstreams_are_refused(bad: str, why: str) -> None:
    with pytest.raises(ConfigurationError, match=why):
        _ = SidecarSettings(upstreams=("api:9191", "api:127.1.0.1:80", bad)).called


@pytest.mark.parametrize("command", [proxy, envoy])
def test_hosts_are_printed_without_an_agent(command, tmp_path) -> None:
    file = tmp_path / "proxy.toml"
    file.write_text(
        'upstreams = ["api:127.1.0.1:80", "api:127.1.0.1:81", "db:1", "a.b:127.1.0.2:1"]'
    )
    printed = CliRunner().invoke(command, ["--config", str(file), "--print-hosts"])
    assert (printed.exit_code, printed.stdout) == (
        0,
        "127.1.0.1  api api.service.consul\n127.1.0.2  a.b a.b.service.consul\n",
    )
    refused = CliRunner().invoke(command, ["--upstream", "api:9191", "--print-hosts"])
    assert (refused.exit_code, refused.stdout) == (2, "")
    assert "no upstream has an address" in refused.stderr


def test_the_remedy_for_a_port_names_its_cause() -> None:
    web, in_use = OwnService("web", ("10.0.0.5", 8080)), OSError(errno.EADDRINUSE, "")
    assert web.remedy(in_use, "api", ("127.1.0.1", 8080)).endswith("listen on 10.0.0.5")
    assert "Give api another address or port" in web.remedy(in_use, "api", web.place)
    assert web.remedy(in_use, "api", ("127.1.0.1", 8081)) == ""
    assert web.remedy(in_use, "", ("10.0.0.6", 8080)) == ""

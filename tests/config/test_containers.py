"""Variables that the image and Kubernetes give to every process in a container."""

from pathlib import Path

import pytest

from raftreg.config import AgentSettings, DevSettings, ServerSettings, env_name, load
from raftreg.config.sources import Sources
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError
from raftreg_cli.envoy.command import EnvoySettings

PROCESSES, SIDECARS = [ServerSettings, AgentSettings, DevSettings], [SidecarSettings, EnvoySettings]
BASE = {"RAFTREG_DATA_DIR": "d", "RAFTREG_BIND": "127.0.0.1"}
DEFAULT = BASE | {"RAFTREG_DEFAULT_CLIENT": "0.0.0.0", "RAFTREG_ACL_OPEN": "true"}


def links(prefix: str, protocol: str) -> dict[str, str]:
    """Return the variables that Kubernetes sets for a Service with one named port."""
    url, port = f"{protocol}://10.96.0.7:8500", f"PORT_8500_{protocol.upper()}"
    found = {"SERVICE_HOST": "10.96.0.7", "SERVICE_PORT": "8500", "SERVICE_PORT_HTTP": "8500"}
    found |= {"PORT": url, port: url, f"{port}_PROTO": protocol, f"{port}_PORT": "8500"}
    return {f"{prefix}_{name}": text for name, text in found.items()}


@pytest.mark.parametrize("protocol", ["tcp", "udp", "sctp"])
@pytest.mark.parametrize("kind", PROCESSES + SIDECARS)
def test_no_service_link_changes_a_setting(kind: type, protocol: str) -> None:
    """There is a Service for each start of a variable: raftreg, raftreg-dns, and so on."""
    env = dict(BASE)
    for name in Sources(kind, pytest.fail).known:
        words = env_name(name).split("_")
        for end in range(1, len(words)):
            env |= links("_".join(words[:end]), protocol)
    assert load(kind, flags={}, env=env, warn=pytest.fail) == load(kind, flags={}, env=BASE)


def test_a_link_leaves_the_port_of_the_file_and_other_mistakes_are_refused(tmp_path: Path) -> None:
    (file := tmp_path / "agent.toml").write_text("dns_port = 53")
    env = BASE | links("RAFTREG_DNS", "udp")
    assert load(AgentSettings, flags={}, env=env, file=file).dns_port == 53
    with pytest.raises(ConfigurationError, match="RAFTREG_DNS_PORT"):
        load(AgentSettings, flags={}, env=BASE | {"RAFTREG_DNS_PORT": "10.0.0.1:53"})


@pytest.mark.parametrize("kind", PROCESSES)
def test_every_source_overrides_the_default_client(kind: type, tmp_path: Path) -> None:
    (file := tmp_path / "consul.json").write_text('{"client_addr": "127.0.0.2"}')
    assert load(kind, flags={}, env=DEFAULT).client == "0.0.0.0"
    for found in (
        load(kind, flags={"client": "127.0.0.2"}, env=DEFAULT),
        load(kind, flags={}, env=DEFAULT | {"RAFTREG_CLIENT": "127.0.0.2"}),
        load(kind, flags={}, env=DEFAULT, file=file),
        load(kind, flags={"config_dir": str(tmp_path)}, env=DEFAULT),
    ):
        assert found.client == "127.0.0.2"


@pytest.mark.parametrize("kind", SIDECARS)
def test_a_sidecar_opens_its_local_ports_only_when_told(kind: type) -> None:
    assert load(kind, flags={}, env=DEFAULT, warn=pytest.fail).client == "127.0.0.1"
    with pytest.raises(ConfigurationError, match="can call as this service"):
        load(kind, flags={}, env={"RAFTREG_CLIENT": "0.0.0.0"})

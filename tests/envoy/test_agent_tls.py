"""The bootstrap names the agent as commands do: by HTTP, by HTTPS, or on a Unix socket."""

from typing import Any

import pytest

from raftreg.client.tls import TlsOptions
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import ConfigurationError
from raftreg_cli.envoy.agent_tls import agent_tls
from raftreg_cli.envoy.sidecar import bootstrap_of


def agent_of(http_addr: str) -> dict[str, Any]:
    """Return the cluster of the agent for an address."""
    settings = SidecarSettings(service="web", http_addr=http_addr)
    body = bootstrap_of(settings, "web-sidecar-proxy", ("127.0.0.1", 19000), "")
    cluster: dict[str, Any] = body["static_resources"]["clusters"][0]
    return cluster


def _address(cluster: dict[str, Any]) -> Any:
    return cluster["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]["address"]


def test_addresses_of_the_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ports are the usual ones when left out."""
    plain, pipe = agent_of("agent.example"), agent_of("unix:///run/x.sock")
    assert _address(plain)["socket_address"] == {"address": "agent.example", "port_value": 8500}
    assert (plain["type"], pipe["type"]) == ("STRICT_DNS", "STATIC")
    assert _address(pipe) == {"pipe": {"path": "/run/x.sock"}}
    assert "transport_socket" not in plain | pipe
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    monkeypatch.setenv("CONSUL_CACERT", "ca.pem")
    secured = agent_of("127.0.0.1")
    assert _address(secured)["socket_address"]["port_value"] == 8501
    tls = secured["transport_socket"]["typed_config"]["common_tls_context"]["validation_context"]
    assert tls["trusted_ca"] == {"filename": "ca.pem"}
    assert tls["match_typed_subject_alt_names"][0]["san_type"] == "IP_ADDRESS"


def test_what_envoy_can_t_do_is_refused() -> None:
    """It reads one file of authorities."""
    with pytest.raises(ConfigurationError, match="set RAFTREG_CACERT"):
        agent_tls("a", TlsOptions(ca_path="/etc/ca"))
    unchecked = agent_tls("a", TlsOptions(verify=False, client_cert="c.pem"))["typed_config"]
    assert "validation_context" not in unchecked["common_tls_context"]
    (pair,) = unchecked["common_tls_context"]["tls_certificates"]
    assert pair["private_key"] == {"filename": "c.pem"}

"""Definition files as written for Consul."""

import contextlib
import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from raftreg.config import hcl
from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.schema.definition_files import definitions_in
from raftreg_agent.registration.definitions import load

BLOCKS = """
node_name = "a"
services {
  name = "web"
  port = 80
  tags = "v1"
  checks { id = "web-up" tcp = "127.0.0.1:80" interval = "10s" }
  connect {
    sidecar_service {
      checks { name = "up" ttl = "10s" }
      proxy {
        upstreams { destination_name = "db" local_bind_port = 5432 }
        expose { paths { path = "/health" listener_port = 8080 } }
      }
    }
  }
}
checks { name = "disk" args = ["df"] interval = "1m" }
config_entries { bootstrap { kind = "proxy-defaults" name = "global" } }
"""


def test_single_blocks_are_lists_of_one(tmp_path: Path) -> None:
    """This holds for services, their sidecars and the top level. Other settings are unchanged."""
    (tmp_path / "web.hcl").write_text(BLOCKS)
    found = load(tmp_path, "n")
    web = found.services["web"]
    assert (web.service.tags, web.checks[0].check_id) == (("v1",), "web-up")
    assert web.sidecar is not None
    assert [check.name for check in web.sidecar.checks] == ["up"]
    proxy = web.sidecar.service.proxy
    assert [(each["DestinationName"], each["LocalBindPort"]) for each in proxy["Upstreams"]] == [
        ("db", 5432)
    ]
    assert [path["Path"] for path in proxy["Expose"]["Paths"]] == ["/health"]
    assert list(found.checks) == ["disk"]


def test_other_content_is_returned() -> None:
    """The result also has configuration entries, and the names of settings."""
    found = definitions_in(hcl.loads(BLOCKS))
    assert found.entries == [{"kind": "proxy-defaults", "name": "global"}]
    assert found.others == ["node_name"]


def test_a_file_may_be_a_service_itself() -> None:
    """A file with a name defines one service."""
    (service,) = definitions_in({"Name": "web", "Port": 80}).services
    assert (service.place, service.body) == ("service", {"Name": "web", "Port": 80})


def test_null_means_that_a_field_is_not_set(tmp_path: Path) -> None:
    """Programs that write files put it there."""
    fields = ("tags", "check", "checks", "meta", "weights", "connect", "proxy", "tagged_addresses")
    service = {"name": "web", **dict.fromkeys(fields)}
    (tmp_path / "web.json").write_text(json.dumps({"service": service, "checks": None}))
    assert load(tmp_path, "n").services["web"].service.tags == ()


@pytest.mark.parametrize("table", [[], "x", {"service": "web"}, {"checks": [1]}])
def test_a_definition_is_an_object(table: object) -> None:
    """Anything else is refused, with its place."""
    with pytest.raises(InvalidRequest, match="object"):
        definitions_in(table)


def test_a_configuration_entry_is_no_service() -> None:
    """The error says which command writes a configuration entry."""
    with pytest.raises(InvalidRequest, match="raftreg config write"):
        definitions_in({"Kind": "service-defaults", "Name": "web"})


def test_ignored_files_are_logged(tmp_path: Path) -> None:
    """YAML files are ignored with a warning. An empty file defines nothing."""
    for name in ("web.yaml", "web.toml", "README.md"):
        (tmp_path / name).write_text("name: web")
    (tmp_path / "empty.json").write_text("")
    (tmp_path / "placeholder.hcl").write_text("# nothing yet\n")
    with capture_logs() as logs:
        assert load(tmp_path, "n").services == {}
    assert [line["files"] for line in logs] == ["web.toml, web.yaml"]


def test_a_number_of_seconds_without_its_unit_is_refused(tmp_path: Path) -> None:
    """Programs send nanoseconds as numbers; in a file they were meant as seconds."""
    text = 'service { name = "web" check { tcp = "127.0.0.1:1" interval = 10 } }'
    (tmp_path / "web.hcl").write_text(text)
    with pytest.raises(ConfigurationError, match=r'web\.hcl: .* write "10s"'):
        load(tmp_path, "n")


names = st.sampled_from(
    [
        *("service", "services", "check", "config_entries", "bootstrap", "name", "kind", "connect"),
        *("sidecar_service", "tags", "meta", "checks", "header", "args", "proxy", "weights"),
    ]
)
values = st.recursive(
    st.none() | st.booleans() | st.integers(0, 9) | st.sampled_from(["", "a", "mesh"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(names, inner, max_size=3),
    max_leaves=10,
)


@given(values)
def test_any_file_is_read_or_refused(table: Any) -> None:
    """Any content gives definitions or an InvalidRequest."""
    with contextlib.suppress(InvalidRequest):
        found = definitions_in(table)
        assert all(isinstance(each.body, dict) for each in [*found.services, *found.checks])

"""The documents: what they say about settings is what the program does."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest

from raftreg.config import (
    AccessSettings,
    AgentSettings,
    ChaosHostSettings,
    ConsulSettings,
    DnsSettings,
    ExternalCheckSettings,
    HttpLimits,
    ServerSettings,
)
from raftreg.config.backup import BackupSettings
from raftreg.config.tls import TlsSettings
from raftreg.dataplane.sidecar.settings import SidecarSettings
from tests.packaging import mesh_settings

ROOT = Path(__file__).parents[2]
CONFIGURATION = (ROOT / "docs/reference/configuration.md").read_text()
#: Set by the process itself, or another table's.
INTERNAL = {"server", "dns", "http", "tls", "acl", "tokens", "external_checks", "consul", "chaos"}
INTERNAL |= {"found_address", "backup"}
#: The document tells these in words.
IN_WORDS = {"node", "data_dir", "advertise", "bootstrap_expect", "datacenter", "recursors"}
IN_WORDS |= {"bind", "forget_after_s", "leave_on_terminate", "feature_level_max"}


def documented(kind: type[msgspec.Struct]) -> dict[str, str]:
    """Setting to default, as the tables of the document have them; sidecars have their own."""
    before, sidecars = CONFIGURATION.split("\n## Sidecars\n")
    sidecars, after = sidecars.split("\n## ", 1)
    found = {}
    for line in (sidecars if kind is SidecarSettings else before + after).splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if line.startswith("| `") and len(cells) == 3:
            for name in cells[0].split(", "):
                found[name.strip("`")] = cells[1].strip("`")
    return found


@pytest.mark.parametrize(
    "kind",
    [
        ServerSettings,
        AgentSettings,
        DnsSettings,
        HttpLimits,
        TlsSettings,
        AccessSettings,
        ExternalCheckSettings,
        ConsulSettings,
        BackupSettings,
        ChaosHostSettings,
        SidecarSettings,
    ],
)
def test_every_setting_is_documented_with_its_default(kind: type[msgspec.Struct]) -> None:
    """docs/reference/configuration.md names every setting, and the default that it has."""
    tables = documented(kind)
    for field in msgspec.structs.fields(kind):
        if field.name in INTERNAL or (kind is DnsSettings and field.name in IN_WORDS):
            continue
        assert field.name in tables
        told = field.name in IN_WORDS and kind is not SidecarSettings
        if not told and not (kind is AgentSettings and field.name == "raft_port"):
            made = field.default_factory
            default = field.default if made is msgspec.NODEFAULT else made()
            default = msgspec.json.decode(msgspec.json.encode(default))
            assert json.loads(tables[field.name]) == default, field.name


def test_settings_of_the_mesh_are_told_as_they_are() -> None:
    """docs/reference/mesh-settings.md; `python -m tests.packaging.mesh_settings` writes it anew."""
    assert mesh_settings.PAGE.read_text() == mesh_settings.page()


def test_the_index_leads_to_every_page() -> None:
    """docs/README.md, by which a reader finds the page for a task."""
    index = (ROOT / "docs" / "README.md").read_text()
    docs = ROOT / "docs"
    for page in {*docs.glob("**/*.md")} - {*docs.glob("adr/*"), docs / "README.md"}:
        moved = page.read_text().startswith("Moved to [")
        assert moved or f"]({page.relative_to(docs)}" in index, page

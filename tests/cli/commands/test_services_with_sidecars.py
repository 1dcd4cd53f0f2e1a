"""`raftreg services` counts the checks of a sidecar for its instance."""

import json
from pathlib import Path

from tests.cli.test_commands import Raftreg


def test_an_instance_with_a_dead_sidecar_is_critical(raftreg_here: Raftreg, tmp_path: Path) -> None:
    def sidecar(service: str, **proxy: str) -> dict[str, object]:
        return {
            "name": f"{service}-sidecar-proxy",
            "kind": "connect-proxy",
            "port": 21000,
            "proxy": {"destination_service_name": service, **proxy},
            "check": {"name": "at work", "ttl": "1h"},
        }

    till = {"name": "till", "id": "till-1", "port": 80, "meta": {"version": "v7"}}
    services = [till, sidecar("till", destination_service_id="till-1"), sidecar("clerk")]
    file = tmp_path / "services.json"
    file.write_text(json.dumps({"services": services}))
    assert raftreg_here("services", "register", str(file)).code == 0
    rows = [line.split() for line in raftreg_here("services", "list").out.splitlines()]
    assert [row for row in rows if row[0].startswith(("till", "clerk"))] == [
        ["clerk", "1", "0", "0", "1"],
        ["till", "1", "0", "0", "1"],
    ]
    assert "till-sidecar-proxy" in raftreg_here("services", "list", "--json").out
    shown = " ".join(raftreg_here("services", "show", "till").out.split())
    assert "v7 sidecar: at work critical" in shown
    ran = raftreg_here("services", "deregister", "till")
    assert (ran.code, "raftreg services deregister till-1" in ran.err) == (9, True)
    for each in services:
        raftreg_here("services", "deregister", str(each.get("id", each["name"])))

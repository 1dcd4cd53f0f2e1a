"""Registrations that Consul's agent keeps in its data directory."""

import asyncio
import json
import socket
from contextlib import closing
from pathlib import Path
from typing import Any

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckKind
from raftreg.schema.catalog.node_sync import service_key
from raftreg_agent.migration import read_registrations, until_closed, until_free


def put(directory: Path, name: str, row: Any) -> None:
    """Write a file as Consul 1.8.7 does."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / name).write_text(json.dumps(row))


def check(check_id: str, kind: Any, **fields: Any) -> dict[str, Any]:
    row = {
        "CheckID": check_id,
        "Name": check_id,
        "Notes": "",
        "ServiceID": "",
        "Status": "critical",
    }
    return {"Check": {**row, **fields}, "ChkType": kind, "Token": "", "Source": "remote"}


def test_services_come_with_their_checks_maintenance_and_token(tmp_path: Path) -> None:
    """Times are numbers of nanoseconds; a check without a type is maintenance mode."""
    service = {"ID": "web-1", "Service": "web", "Tags": ["a"], "Port": 81, "Meta": None}
    put(tmp_path / "services", "1", {"Token": "secret", "Service": service, "Source": "remote"})
    http = {"CheckID": "", "HTTP": "http://127.0.0.1/", "Interval": 10_000_000_000, "TTL": 0}
    put(tmp_path / "checks", "1", check("of-web", http, ServiceID="web-1"))
    put(tmp_path / "checks", "2", check("x", None, ServiceID="web-1", Notes="reason"))
    put(tmp_path / "checks", "3", check("of-file", {"TTL": 5_000_000_000}, ServiceID="from-file"))
    put(tmp_path / "checks" / "state", "1", {"CheckID": "of-file", "Status": "passing"})
    (tmp_path / "checks" / "4").write_text("{damaged")
    (tmp_path / "checks" / "5.tmp").write_text("{")

    found = read_registrations(tmp_path, "host-3")
    [web] = found.services
    assert (web.service.id, web.service.port, web.service.node) == ("web-1", 81, "host-3")
    assert [(c.check_id, c.kind, c.interval_s) for c in web.checks[:1]] == [
        ("of-web", CheckKind.HTTP, 10)
    ]
    maintenance = web.checks[1]
    assert (maintenance.check_id, maintenance.notes, maintenance.status) == (
        "_service_maintenance:web-1",
        "reason",
        Status.CRITICAL,
    )
    [other] = found.checks
    assert (other.check_id, other.ttl_s, other.service_id) == ("of-file", 5, "from-file")
    assert [(token.key, token.secret) for token in found.tokens] == [
        (service_key("web-1"), "secret")
    ]


def test_nothing_is_registered_yet(tmp_path: Path) -> None:
    """Consul creates the folders with the first registration."""
    assert not read_registrations(tmp_path, "host-3").services


async def test_a_port_is_taken_until_its_process_closes_it() -> None:
    """Also when the other process has the port at all addresses."""
    with closing(socket.create_server(("", 0))) as other:
        port = other.getsockname()[1]
        async with asyncio.timeout(20), asyncio.TaskGroup() as group:
            waiting = group.create_task(until_free("127.0.0.1", port, socket.SOCK_STREAM))
            done, _ = await asyncio.wait([waiting], timeout=0.05)
            assert not done
            other.close()


async def test_a_unix_socket_is_taken_until_its_process_closes_it(tmp_path: Path) -> None:
    """Consul's API may be on nothing else."""
    path = str(tmp_path / "api")
    with closing(socket.create_server(path, family=socket.AF_UNIX)) as other:
        async with asyncio.timeout(20), asyncio.TaskGroup() as group:
            waiting = group.create_task(until_closed(path))
            await asyncio.sleep(0)
            assert not waiting.done()
            other.close()

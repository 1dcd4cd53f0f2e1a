"""Each change of a check's status is logged with its reason, at a limited rate."""

import asyncio

import pytest
from structlog.testing import capture_logs

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.checks.change_log import ALL_LINES, CHECK_LINES, PERIOD_S, ChangeLog
from tests.agent.registration.test_limits import REGISTER, put
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture
def lines():
    with capture_logs() as captured:
        yield captured


@pytest.fixture
async def address():
    async with registry() as found, running(agent_of(found)) as app:
        yield app.http_address


def changes(lines, check_id):
    return [(line["status"], line.get("reason")) for line in lines if line.get("check") == check_id]


async def test_a_ttl_and_maintenance(address, lines):
    await put(address, REGISTER, {"Name": "web", "Check": {"CheckID": "c", "TTL": "2s"}})
    for _ in range(2):
        await put(address, "/v1/agent/check/pass/c")
    await eventually(lambda: len(changes(lines, "c")) == 2)
    await put(address, "/v1/agent/check/update/c", {"Status": "warning", "Output": "password=1"})
    assert changes(lines, "c") == [
        ("passing", "set by its owner"),
        ("critical", "TTL expired"),
        ("warning", "set by its owner"),
    ]
    for enable in ("true", "false"):
        await put(address, f"/v1/agent/maintenance?enable={enable}&reason=kernel")
    assert changes(lines, "_node_maintenance") == [
        ("critical", "set by its owner"),
        ("passing", "ended"),
    ]


async def test_an_http_check_and_its_alias_show_no_secret(address, lines):
    statuses = [b"200 OK", b"503 hunter4"]

    async def echo(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        status = statuses.pop(0) if statuses else b"200 OK"
        writer.write(b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status, len(head), head))
        writer.close()

    async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
        place = f"127.0.0.1:{server.sockets[0].getsockname()[1]}/up"
        check = {"CheckID": "c", "HTTP": f"http://me:hunter1@{place}?x=hunter2", "Interval": "2s"}
        check["Header"] = {"X-Own": ["hunter3"]}
        await put(address, REGISTER, {"Name": "web", "Check": check})
        await put(address, "/v1/agent/check/register", {"Name": "alias", "AliasService": "web"})
        await eventually(lambda: len(changes(lines, "c")) == 3)
    assert changes(lines, "c")[1] == ("critical", "status 503")
    assert "critical" in dict(changes(lines, "alias"))
    assert "hunter" not in str(lines)


@pytest.mark.parametrize("kind", CheckKind)
@pytest.mark.parametrize(
    "output", ["hunter2", "TTL expired: hunter2", "hunter2: connection refused hunter2"]
)
async def test_no_kind_of_check_logs_its_output(lines, kind, output):
    check = CheckDefinition(check_id="c", name="", kind=kind)
    ChangeLog("changed").changed("n1", check, Status.CRITICAL, output)
    assert "hunter" not in str(lines)
    if kind is CheckKind.TCP and "refused" in output:
        assert lines[0]["reason"] == "connection refused"


async def test_above_the_limits_the_last_status_follows_and_all_changes_are_counted(lines):
    log = ChangeLog("changed")
    ids = ["flapping"] * 100 + [f"c{number}" for number in range(3 * ALL_LINES)]
    for number, check_id in enumerate(ids):
        check = CheckDefinition(check_id=check_id, name="", kind=CheckKind.TTL)
        log.changed("n1", check, Status.WARNING if number == 99 else Status.CRITICAL, "")
    assert (len(lines), len(changes(lines, "flapping"))) == (ALL_LINES, CHECK_LINES)
    await asyncio.sleep(3 * PERIOD_S)
    assert changes(lines, "flapping")[-1] == ("warning", "set by its owner")
    assert len(lines) == 2 * ALL_LINES + 1
    assert sum(line.get("count", 1) + line.get("skipped", 0) for line in lines) == len(ids)

"""Exactly one process logs the change of a status, whoever has written it."""

from structlog.testing import capture_logs


def changes(lines):
    return [
        (line["event"], line["status"], line["reason"])
        for line in lines
        if line["event"].endswith("check_changed")
    ]


def test_the_leader_logs_what_clients_write_for_a_host_without_an_agent(world):
    def write(status, output):
        check = {"CheckID": "c", "Name": "c", "Status": status, "Output": output}
        host = {"Node": "db-1", "Address": "192.0.2.1", "Check": check}
        assert world.json(world.agents["a1"], "PUT", "catalog/register", host)

    with capture_logs() as lines:
        write("passing", "new")
        write("critical", "disk\nfull")
        world.leader().kill()
        write("critical", "still full")
        write("passing", "")
    assert changes(lines) == [
        ("external_check_changed", "critical", "set by its owner"),
        ("external_check_changed", "passing", "set by its owner"),
    ]


def test_only_its_agent_logs_the_check_of_a_host(world):
    agent, check = world.agents["a1"], {"Name": "c", "TTL": "1m", "Status": "passing"}
    assert world.request(agent, "PUT", "agent/check/register", check).status == 200
    with capture_logs() as lines:
        assert world.request(agent, "PUT", "agent/check/fail/c", note="down").status == 200
        world.run_while(lambda: not world.json(agent, "GET", "health/state/critical"), "the sync")
    assert changes(lines) == [("check_changed", "critical", "set by its owner")]

"""The page of `raftreg status` for clusters in all conditions."""

from typing import Any

import msgspec
import pytest

from raftreg.problems import Problem
from raftreg.problems.json import ListedProblemJson, ProblemListJson
from raftreg.server.catalog.problems import FailingCheck
from raftreg.server.cluster.members import Member
from raftreg.server.cluster.problems import MISSING_REMEDY, RECOVERY_HINT
from raftreg.server.limits.usage import StoreUsage
from raftreg_cli.status.observation import Observation
from raftreg_cli.status.problems import exit_code, problems
from raftreg_cli.status.report import lines, shape


def _server(name: str, **more: Any) -> Member:
    return Member(id=f"id-{name}", name=name, **more)


_ALL_WELL = Observation(
    asked="host-1",
    is_server=False,
    servers=(
        _server(name="a", address="10.0.0.1:8300", leader=True, contact_s=0.0),
        _server(name="b", address="10.0.0.2:8300", contact_s=0.1),
        _server(name="c", address="10.0.0.3:8300", contact_s=0.1),
    ),
    hosts=4,
    services=2,
    disk_free=0.5,
    clock_ahead_s=0.3,
)
_DEAD = _server(name="c", address="10.0.0.3:8300", alive=False, contact_s=28.4)
_STORE = StoreUsage(size_bytes=9 << 20, quota_bytes=10 << 20)
_CHECK = FailingCheck(
    status="critical", host="host-2", instance="web-1", name="web answers", output="refused"
)


def _with(**changed: object) -> Observation:
    fields = {name: getattr(_ALL_WELL, name) for name in Observation.__struct_fields__}
    return Observation(**{**fields, **changed})


def test_without_problems() -> None:
    """The first line says so, and the exit code is 0."""
    assert next(lines(_ALL_WELL)) == "All is well."
    assert exit_code(_ALL_WELL) == 0
    assert shape(_ALL_WELL)["ok"] is True


@pytest.mark.parametrize(
    ("seen", "said"),
    [
        (
            _with(servers=(*_ALL_WELL.servers[:2], _DEAD)),
            "Server c is silent for 28s. If one more server fails, changes are refused.",
        ),
        (
            _with(silent_hosts=("host-2",)),
            "Host host-2 is silent: its services are not found. Check that its agent runs, and "
            "read `raftreg status` there. If it will not return, run `raftreg forget host-2`.",
        ),
        (
            _with(loopback_hosts=("host-2",)),
            "Host host-2 announces a loopback address: other hosts can't reach its services. Set "
            "`advertise` there, and restart it.",
        ),
        (
            _with(silent_hosts=tuple(f"h{number}" for number in range(1_000))),
            "1000 hosts are silent (h0, h1, h2, h3, h4, …): their services are not found. "
            "`raftreg health --state critical` lists them.",
        ),
        (
            _with(lacks_lists=True),
            "host-1 did not list all hosts, services and checks: it may be overloaded.",
        ),
        (_with(checks=(_CHECK,)), "web-1 on host-2 is critical (web answers): refused"),
        (_with(disk_free=0.04), "The disk of host-1 is nearly full: 4% free."),
        (
            _with(servers=(*_ALL_WELL.servers[:2], _server("c", address="", disk_free=0.02))),
            "The disk of c is nearly full: 2% free.",
        ),
        (
            _with(servers=(*_ALL_WELL.servers[:2], _server("c", address="", store=_STORE))),
            "The store holds 9.0 MiB of its quota of 10.0 MiB (90%). Writes that would exceed it "
            "are refused: delete keys or services, or raise quota_bytes on all servers.",
        ),
        (
            _with(clock_ahead_s=864_000.0),
            "The clock of host-1 is 10d ahead of the servers'. Check NTP",
        ),
        (
            _with(clock_ahead_s=-90.0, clock_of="this host's"),
            "The clock of host-1 is 1m30s behind this host's. Check NTP",
        ),
    ],
)
def test_each_fault_is_one_sentence_with_its_place(seen: Observation, said: str) -> None:
    """And the exit code is 1."""
    (problem,) = problems(seen)
    assert problem.startswith(said)
    assert exit_code(seen) == 1


def test_without_a_leader_the_missing_servers_are_counted() -> None:
    """The exit code is 6, as for every command that needs a leader."""
    alone = _server(name="a", address="10.0.0.1:8300")
    seen = _with(servers=(alone, _DEAD, _server(name="b", address="", alive=False)))
    assert problems(seen)[0] == (
        "There is no leader: changes are refused. 1 of 3 servers is alive, 2 are needed. "
        f"{MISSING_REMEDY} {RECOVERY_HINT}"
    )
    assert "operator recover" not in "".join(lines(seen))
    assert exit_code(seen) == 6


def test_without_a_server_the_age_is_shown() -> None:
    """An agent still knows hosts and services."""
    seen = _with(servers=(), age_s=510.0)
    assert "can't reach a server" in problems(seen)[0]
    assert "8m30s old" in problems(seen)[0]
    assert exit_code(seen) == 6


def test_a_first_server_waits_for_others() -> None:
    """It is no error that it knows no other server."""
    seen = _with(servers=(), is_server=True)
    assert "belongs to no cluster yet" in problems(seen)[0]
    assert exit_code(seen) == 6


def test_a_removed_server_does_not_judge_the_cluster() -> None:
    """It knows no leader, although the cluster has one."""
    servers = tuple(_server(name, address="", alive=False) for name in ("a", "b"))
    seen = _with(asked="c", is_server=True, servers=servers)
    assert len(problems(seen)) == 1
    assert "c is not a member of the cluster" in problems(seen)[0]
    servers = tuple(_server(name, address="") for name in ("a", "b", "c"))
    (problem,) = problems(_with(asked="c", is_server=True, servers=servers))
    assert "c knows no leader" in problem


def test_warnings_and_maintenance_are_shown_and_no_problem() -> None:
    """Somebody wanted maintenance, and a warning still takes requests."""
    warning = FailingCheck(status="warning", host="h", instance="", name="load", output="")
    seen = _with(checks=(warning,), maintenance=("web-2 on h",))
    text = "\n".join(lines(seen))
    assert exit_code(seen) == 0
    assert "host h is warning (load)" in text
    assert "Paused    web-2 on h" in text


def test_a_long_list_of_problems_ends() -> None:
    """The rest of the page stays on the screen."""
    seen = _with(checks=(_CHECK,) * 500)
    assert len(list(lines(seen))) < 40
    assert "485 more" in "\n".join(lines(seen))


def test_a_copy_of_a_server_is_named() -> None:
    """The cluster is healthy, since the copy is refused."""
    copied = _server("c", address="10.0.0.3:8300", copies_at=("10.0.0.9:8300",))
    (problem,) = problems(_with(servers=(*_ALL_WELL.servers[:2], copied)))
    assert problem.startswith("A copy of server c runs at 10.0.0.9:8300, and is refused. Stop")


def test_empty_replacements_of_a_lost_majority_point_to_the_recovery() -> None:
    """They are not called silent, and the hosts are not called alive without a leader."""
    empty = (_server(name, address="", alive=False, replacement_at="x:1") for name in "bc")
    text = "\n".join(lines(_with(servers=(_server("a", address=""), *empty))))
    assert text.count("raftreg operator recover") == 1
    assert " silent" not in text
    assert "Hosts     unknown; 4 in old data" in text


def test_a_lost_majority_points_to_the_recovery_if_the_token_can_not_be_checked() -> None:
    """The server then tells only its own problem."""
    missing = Problem("servers_missing", "There is no leader.", "Start the missing servers.")
    seen = Observation(asked="a", is_server=True, own_problems=(missing,), failure_code=6)
    assert problems(seen) == [f"{missing} {RECOVERY_HINT}"]


def test_old_data_are_a_problem() -> None:
    """Also while the agent does not report that itself."""
    seen = _with(age_s=40.0)
    assert problems(seen)[0].startswith("The data of host-1 are 40s old")
    assert "4 of 4 alive" not in "\n".join(lines(seen))


def test_a_refused_copy_of_a_server_does_not_judge_the_cluster() -> None:
    """The others look silent to it."""
    own = Problem("no_leader", "There is no leader: this is a copy.", "")
    servers = (_server("a", address=""), _server("b", address="", alive=False), _DEAD)
    seen = _with(asked="a", is_server=True, servers=servers, own_problems=(own,))
    assert (problems(seen), exit_code(seen)) == ([own.fact], 6)


def test_many_failing_instances_of_a_service_share_a_line() -> None:
    checks = [
        FailingCheck(
            status=status, host="h", instance=f"{name}-{n}", name="c", output="no", service=name
        )
        for name, status, count in (
            ("a", "critical", 10),
            ("b", "critical", 2),
            ("c", "warning", 3),
        )
        for n in range(count)
    ]
    seen = _with(checks=tuple(checks))
    assert [each["fact"] for each in shape(seen)["list"] if not each["warning"]] == [
        "10 instances of a are critical. For example, a-0 on h is critical (c): no.",
        "b-0 on h is critical (c): no.",
        "b-1 on h is critical (c): no.",
    ]
    assert any("3 instances of c are warning" in line for line in lines(seen))
    assert len(shape(seen)["checks"]) == 15


def test_a_registrar_that_has_stopped_comparing_is_a_problem() -> None:
    ages = {"k8s-a": 3.2, "k8s-b": 600.0, "k8s-c": None}
    seen = msgspec.structs.replace(_ALL_WELL, registrars=ages)
    assert [text.split(":")[0] for text in problems(seen)] == [
        "The registrar of k8s-b has not compared for 10m"
    ]
    assert "Registrar k8s-a, compared 3s ago" in lines(seen)


def _row(code="check_critical", **more):
    return ListedProblemJson(code=code, subject="host host-2", fact="Listed.", **more)


def _listed(*rows, complete=True, **changed):
    return _with(listing=ProblemListJson(complete, 0, rows), **changed)


@pytest.mark.parametrize(
    ("seen", "verdict", "code"),
    [
        (_listed(), "All is well.", 0),
        (_listed(checks=(_CHECK,)), "All is well.", 0),
        (_listed(_row(settling=True)), "Not settled yet", 1),
        (_listed(_row(settling=True), _row()), "2 problems:", 1),
        (_listed(_row("restart_needed", warning=True)), "No problem, 1 warning.", 0),
        (_listed(complete=False), "No problem found, but not all could be checked.", 0),
        (_listed(complete=False, checks=(_CHECK,)), "1 problem:", 1),
        (_listed(_row(), complete=False, checks=(_CHECK,)), "1 problem:", 1),
    ],
)
def test_the_verdict_follows_the_list_as_far_as_it_is_complete(seen, verdict, code):
    assert next(lines(seen)).startswith(verdict)
    assert exit_code(seen) == code


def test_the_asked_host_speaks_for_itself_and_others_are_named():
    seen = _listed(_row(host="host-1"), _row(host="host-2"))
    assert problems(seen) == ["On host-2: Listed."]


def test_a_frequent_code_hides_no_other_one():
    assert "  - Listed. [rare]" in lines(_listed(*[_row()] * 40, _row("rare")))


def test_an_expired_certificate_comes_first_and_needs_no_recovery():
    own = Problem("certificate_expiry", "The certificate has expired.", "")
    found = problems(_with(servers=(_server("a", address=""), _DEAD), own_problems=(own,)))
    assert found[0] == own.fact
    assert "recover" not in " ".join(found)

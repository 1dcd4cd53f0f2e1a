"""Statistics from reports: each report counts once, failures lead to plans, and memory is
bounded.
"""

import msgspec

from raftreg.core.config.entries.mesh_settings import LearnSettings
from raftreg.mesh.settings import DEFAULTS
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.report import SERVICES_MAX, decode_report
from tests.mesh.report_stand import BAD, OK, Proxy

SETTINGS = LearnSettings(failures_min=50)


def learned(memory: CallStatistics, now_s: float) -> list[str]:
    """Make all plans that are due."""
    found = []
    while (service := memory.due(now_s)) is not None:
        memory.learn(service, SETTINGS, now_s)
        found.append(service)
    return found


def test_a_report_counts_once() -> None:
    """Also when it came by two servers."""
    memory, report = CallStatistics(0.0), Proxy().report({"api": [OK, BAD]})
    memory.take(report, 1.0)
    memory.take(report, 1.0)
    (edge,) = memory.traffic(2.0)["Edges"]
    assert (edge["Source"], edge["Destination"], edge["Count"]) == ("web", "api", 2)
    assert edge["ErrorShare"] == 0.5
    assert {row["Code"] for row in memory.traffic(2.0)["Rows"]} == {"2xx", "5xx"}
    assert memory.traffic(60.0) == {"Edges": [], "Rows": [], "Legs": [], "Instances": []}


def test_failures_of_all_make_one_plan() -> None:
    """Each proxy saw too few; together they know when to repeat."""
    memory = CallStatistics(0.0)
    for number in range(4):
        report = Proxy(f"life-{number}").report(failures={"api": 20}, wanted=["api", "db"])
        assert memory.take(report, 1.0).plans == {}
    assert learned(memory, 20.0) == ["api"]
    assert learned(memory, 20.0) == []
    plans = memory.take(Proxy("new").report(wanted=["api", "db"]), 21.0).plans
    assert plans.keys() == {"api"}
    plan = plans["api"]
    assert plan is not None
    assert 0.2 < plan.delays_s[0] < 0.5
    shown = memory.retries("api", DEFAULTS)
    assert shown["Plan"] is not None
    assert memory.retries("db", DEFAULTS)["Failures"] == 0


def test_plans_end_once_failures_had_time_to_come() -> None:
    """A young memory says nothing; an old one says that there is none."""
    memory, asks = CallStatistics(0.0), Proxy().report(wanted=["api"])
    assert memory.take(asks, 1.0).plans == {}
    assert memory.take(asks, 2 * SETTINGS.half_life_s).plans == {"api": None}


def test_what_is_not_to_be_learned_is_forgotten() -> None:
    """So is what has lost all its weight."""
    memory = CallStatistics(0.0)
    memory.take(Proxy().report(failures={"api": 60, "db": 1}), 0.0)
    memory.learn("api", None, 20.0)
    memory.learn("db", SETTINGS, 100 * SETTINGS.half_life_s)
    memory.learn("unknown", SETTINGS, 20.0)
    assert memory.due(1e9) is None


def test_a_flood_of_services_drives_out_itself() -> None:
    """The one with real failures keeps what was learned."""
    memory = CallStatistics(0.0)
    memory.take(Proxy().report(failures={"api": 60}), 0.0)
    for number in range(4):
        names = {f"{number}-{name}": 1 for name in range(SERVICES_MAX)}
        flood = decode_report(Proxy(f"f{number}").report(failures=names).encode())
        memory.take(msgspec.structs.replace(flood, wanted=()), 1.0)
    assert memory.retries("api", DEFAULTS)["Failures"] == 60
    memory.learn("api", SETTINGS, 20.0)
    assert memory.take(Proxy("x").report(wanted=["api"]), 21.0).plans["api"] is not None

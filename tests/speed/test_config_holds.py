"""What a server does in one piece for a plan does not grow with the batch or with the rollouts."""

from functools import partial

import pytest

from raftreg.core.commands import ConfigSet
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.patterns import ENTRY_INSTRUCTIONS_MAX, check_pattern
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout import declared
from raftreg.model import ConfigEntry
from raftreg.server.config.batch_json import operations
from tests.speed.counter import count


def routers(size: int, pattern: str = "/a") -> dict[str, object]:
    routes = [{"Match": {"HTTP": {"PathRegex": pattern}}}]
    entries = ({"Kind": "service-router", "Name": f"s{n}", "Routes": routes} for n in range(size))
    return {"Operations": [{"Write": each} for each in entries]}


def test_the_entries_of_a_batch_are_read_one_by_one() -> None:
    def longest_step(size: int) -> int:
        step = partial(next, operations(routers(size), State()))
        return max(count(step).total() for _ in range(size))

    longest_step(1)  # fills the caches of types
    assert longest_step(100) <= 1.2 * longest_step(10)


def test_the_steps_share_a_budget_for_patterns_that_other_requests_do_not_get() -> None:
    pattern = r"\pL{4}"
    read = operations(routers(ENTRY_INSTRUCTIONS_MAX // 1_000, pattern), State())
    next(read)
    with pytest.raises(InvalidRequest, match="instructions"):
        list(read)
    check_pattern(pattern)


@pytest.mark.parametrize(
    ("own", "for_all", "expected"), [("", "http", []), ("http", "tcp", []), ("", "tcp", ["api"])]
)
def test_proxy_defaults_read_only_the_rollouts_that_lose_http(
    monkeypatch: pytest.MonkeyPatch, own: str, for_all: str, expected: list[str]
) -> None:
    read: list[str] = []
    monkeypatch.setattr(declared, "holder", lambda _, service: read.append(service))
    defaults = ConfigEntry(kind="service-defaults", name="api", body={"Protocol": own})
    table = ConfigTable([defaults, ConfigEntry(kind=ROLLOUT, name="api", body={})])
    new = ConfigEntry(kind="proxy-defaults", name="global", body={"Config": {"protocol": for_all}})
    declared.beside_rollouts(table, [ConfigSet(entry=new)])
    assert read == expected

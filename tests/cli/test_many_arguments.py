"""Ten times as many arguments cost at most twelve times as many bytecodes."""

import pytest

from raftreg_cli.access.rows import find_each
from raftreg_cli.config import editing
from raftreg_cli.config.draft import Draft
from raftreg_cli.external import plan
from tests.speed.counter import count


def allow_and_remove(names):
    draft = Draft({key: {} for key in (plan.ENTRY, *editing.keys_of("db"))})
    wanted = plan.Wanted(name="db", target=plan.target_of("tcp://db:1"), callers=(*names, *names))
    plan.add(draft, wanted, [])
    assert plan.callers_of(draft, "db") == names
    assert len(draft.body("service-intentions", "db")["Sources"]) == len(names) + 1
    plan.remove(draft, "db", [])
    assert draft.body("service-intentions", "db") == {}


def find_tokens(names):
    rows = [{"AccessorID": f"{name}-1"} for name in names]
    assert list(find_each(rows, names, "token")) == rows


@pytest.mark.parametrize("work", [allow_and_remove, find_tokens])
def test_the_cost_is_linear(work):
    def cost(size):
        return count(lambda: work([f"{n:04}" for n in range(size)])).total()

    cost(1)
    assert cost(200) <= 12 * cost(20)

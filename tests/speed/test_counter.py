import dis
import gc
import sys
import threading

import pytest

from tests.speed.counter import count
from tests.speed.operations import write
from tests.speed.rig import WrongResponse, new_rig

SOURCE = """
def straight():
    a = 1
    return a + a

def steps():
    yield straight()
    yield straight()
"""


@pytest.fixture
def product():
    """Functions of a file outside tests/."""
    names = {}
    exec(compile(SOURCE, "product.py", "exec"), names)  # noqa: S102 - the text above
    return names


def instructions(function):
    return sum(each.opname != "RESUME" for each in dis.get_instructions(function))


def test_each_instruction_counts_once_also_after_it_was_specialized(product):
    straight = product["straight"]
    counts = count(lambda: [straight() for _ in range(100)])
    assert counts == {("product.py", "straight"): 100 * instructions(straight)}


def test_a_generator_counts_only_while_it_is_counted(product):
    steps = product["steps"]()
    first = count(lambda: next(steps))
    before = first.copy()
    second = count(lambda: next(steps))
    assert first == before
    assert second["product.py", "steps"] > 0
    assert second["product.py", "straight"] == instructions(product["straight"])


def test_other_threads_do_not_count(product):
    thread = threading.Thread(target=product["straight"])
    counts = count(lambda: (thread.start(), thread.join()))
    assert {file for file, _ in counts} & {"product.py", threading.__file__} == {threading.__file__}


def test_the_collector_is_off_and_counting_ends_after_an_error():
    def fail():
        raise ValueError(f"collects: {gc.isenabled()}")

    with pytest.raises(ValueError, match="collects: False"):
        count(fail)
    assert gc.isenabled()
    assert sys.monitoring.get_events(sys.monitoring.PROFILER_ID) == 0


def test_a_refused_request_gives_no_count():
    with new_rig() as rig, pytest.raises(WrongResponse, match="403"):
        write(rig, rig.leader(operator="00000000-0000-4000-8000-000000000001"))

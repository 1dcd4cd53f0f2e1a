"""The permit of a lost holder stays taken for its lock delay."""

import pytest

from raftreg.client.semaphore import Permits
from raftreg.core.commands import KVExpire, KVVerb, SessionDestroy
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import SEMAPHORE_FLAGS, SessionBehavior
from tests.core.registry_rig import Registry
from tests.core.snapshots.test_restore import restore_of


class _Contenders(Registry):
    """The sessions a, b, c and d, which contend for two permits."""

    def __init__(self):
        super().__init__()
        self.host()
        for name in "abcd":
            self.session(name, lock_delay_s=15, behavior=SessionBehavior.DELETE)
            assert self.kv(KVVerb.LOCK, f"job/{name}", session=name, flags=SEMAPHORE_FLAGS) is True

    def write(self, value):
        old = self.state.kv.rows.get("job/.lock")
        index = old.modify_index if old else 0
        return self.kv(KVVerb.CAS, "job/.lock", value, index=index, flags=SEMAPHORE_FLAGS) is True

    def hold(self, holders):
        return self.write(Permits(2, frozenset(holders)).encode())

    def wait(self, ms):
        self.now_ms += ms
        self.run(KVExpire(keys_max=10))


@pytest.mark.parametrize("events", ["end", "end delete", "end restart", "restore", "end restore"])
def test_only_the_lost_permit_is_delayed(events):
    job = _Contenders()
    back = restore_of(job)
    assert job.hold("a")
    if "end" in events:
        job.run(SessionDestroy(id="a"))
    if "delete" in events:
        job.kv(KVVerb.DELETE, "job/.lock")
    if "restart" in events:
        job.state = restore(list(snapshot(job.state)), job.state.level)
    if "restore" in events:
        assert job.run(back) is True
    assert job.hold("b")
    job.wait(14_999)
    assert not job.hold("bc")
    assert job.hold("")
    assert job.hold("c")
    job.wait(1)
    assert job.hold("cd")


def test_a_waiter_and_a_released_permit_delay_nobody():
    job = _Contenders()
    assert job.hold("a")
    assert job.hold("")
    job.run(SessionDestroy(id="a"))
    job.run(SessionDestroy(id="b"))
    assert job.hold("cd")


def test_a_permit_counts_once():
    job = _Contenders()
    assert job.hold("a")
    assert job.run(restore_of(job)) is True
    assert not job.state.kv.deadlines
    job.run(SessionDestroy(id="a"))
    assert job.hold("ab")


@pytest.mark.parametrize(
    "value", [b"", b'{"Holders":{"\xff":true}}', b'{"x":' + b"[" * 100_000], ids=len
)
def test_a_value_that_is_no_semaphore_is_written(value):
    job = _Contenders()
    assert job.hold("ab")
    job.run(SessionDestroy(id="a"))
    assert job.write(value)

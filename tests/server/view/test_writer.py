"""The writer of all streams, in manual time."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.core.access.commands import AclTokenDelete, AclTokenSet
from raftreg.core.access.records import AclToken, hash_secret
from raftreg.core.commands import Deregister, KVOp, KVVerb
from raftreg.errors import ConnectionLost
from raftreg.server.view import batch, catch_up, content, feed, pieces, stream, writer
from raftreg.server.view.budget import SAVED_S_MAX, WRITES_PER_S
from raftreg.server.view.pieces import Coding
from tests.server.view.rig import GZIP, PLAIN, Client, Rig, in_manual_time
from tests.support.properties import examples

KEY = KVOp(verb=KVVerb.SET, key="k", value=b"")
CODINGS = [Coding(gzip, chunked) for gzip in (True, False) for chunked in (True, False)]
#: Limits that a few small changes reach.
SMALL = (
    (feed, "RING_ROWS_MAX", 12),
    (feed, "BLOCK_BYTES", 1000),
    (batch, "BATCH_BYTES_MAX", 2000),
    (pieces, "PACKED_BYTES_MIN", 300),
    (stream, "UNSENT_BYTES_MAX", 500),
    (content, "REPLAY_ROWS_MIN", 5),
    (content, "FRAME_S", 0.04),
    (catch_up, "COPIES_MAX", 2),
    (catch_up, "WRITES_PER_S", 50),
    (writer, "WRITES_PER_S", 50),
    (writer, "STREAMS_PER_TURN_OF_BATCH", 1),
)


def put_token(rig: Rig, name: str) -> None:
    token = AclToken(accessor=name, secret_hash=hash_secret(name))
    rig.apply(AclTokenSet(token=token, update=name in rig.machine.state.acl.tokens))


def restore(rig: Rig) -> None:
    """Begin another history, as the restore of a backup does."""
    rig.register("restored")
    rig.epoch += "+"
    rig.restart()


STEPS = {
    "register": lambda rig, _, n: rig.register(f"n{n}", 200 * n),
    "burst": lambda rig, _, n: [rig.register(f"n{each}", 100) for each in range(3 * n)],
    "deregister": lambda rig, _, n: rig.apply(Deregister(node=f"n{n}")),
    "token": lambda rig, _, n: put_token(rig, f"t{n}"),
    "delete token": lambda rig, _, n: rig.apply(AclTokenDelete(accessors=(f"t{n}",))),
    "key": lambda rig, *_: rig.apply(KEY),
    "stall": lambda _, client, n: setattr(client, "reads", False),
    "read": lambda _, client, n: setattr(client, "reads", True),
    "reconnect": lambda rig, client, _: rig.connect(client),
    "restart": lambda rig, *_: rig.restart(),
    "restore": lambda rig, *_: restore(rig),
}


@settings(max_examples=examples(100))
@given(
    st.lists(
        st.tuples(st.sampled_from(list(STEPS)), st.integers(0, 3), st.sampled_from([0, 0.01, 0.1])),
        min_size=10,
        max_size=40,
    )
)
@in_manual_time
async def test_each_view_gets_the_content_of_the_server(steps) -> None:
    """At any time it has the content of its index, and in the end the present one."""
    with pytest.MonkeyPatch.context() as patch:
        for limit in SMALL:
            patch.setattr(*limit)
        rig = Rig()
        nodes_at = {0: {}}
        rig.machine.on_change(
            lambda *_: nodes_at.update({rig.feed.index: dict(rig.feed.state.catalog.nodes)})
        )
        clients = [rig.connect(Client(coding)) for coding in CODINGS]
        for name, number, seconds in steps:
            STEPS[name](rig, clients[number], number)
            await rig.run(seconds)
            for catalog in (client.view.catalog for client in clients):
                assert catalog.nodes == nodes_at[max(i for i in nodes_at if i <= catalog.index)]
        for client in clients:
            client.reads = True
        await rig.run(2.0, 0.05)
        for client in clients:
            if client.error is not None:
                assert isinstance(client.error, ConnectionLost)
                rig.connect(client)
        await rig.run(2.0, 0.05)
        for client in clients:
            assert client.error is None
            assert rig.is_copy(client), client.kinds
        assert {client.view.catalog.index for client in clients} == {rig.feed.index}


@in_manual_time
async def test_a_few_streams_get_each_change_at_once() -> None:
    rig = Rig()
    clients = [rig.connect(Client(coding)) for coding in CODINGS]
    await rig.run()
    for number in range(20):
        rig.register(f"n{number}")
        await rig.run()
        assert all(map(rig.is_copy, clients))


@in_manual_time
async def test_many_streams_share_few_writes_and_checks_of_rights_are_spread() -> None:
    rig = Rig()
    clients = [rig.connect(Client()) for _ in range(2000)]
    await rig.run(1.0, 0.05)
    for client in clients:
        assert client.kinds[-1] == "beat"
        client.writes, client.checks, client.reads = [], 0, False
    await rig.run(1.0, 0.05)
    assert {(len(client.writes), client.checks) for client in clients} == {(1, 0)}
    put_token(rig, "t")
    await rig.run(0.06, 0.06)
    assert 0 < sum(client.checks for client in clients) <= SAVED_S_MAX * WRITES_PER_S + 1
    for number in range(50):
        rig.register(f"n{number % 5}")
        await rig.run(0.01)
    await rig.run(0.5)
    writes = [data for client in clients for data in client.writes]
    assert len(writes) <= 6 * len(clients)
    assert len(set(map(id, writes))) < 100
    assert {client.checks for client in clients} == {1}
    for client in clients[::100]:
        client.read()
        assert rig.is_copy(client)


@in_manual_time
async def test_a_stream_that_is_not_read_is_skipped_and_then_ended() -> None:
    rig = Rig()
    slow, other = rig.connect(Client(reads=False)), rig.connect(Client())
    for number in range(20):
        rig.register(f"n{number}", 50_000)
        await rig.run(0.01)
    assert rig.is_copy(other)
    await rig.run(stream.SEND_TIMEOUT_S - 1, 0.5)
    assert slow.error is None
    assert slow.get_write_buffer_size() < stream.UNSENT_BYTES_MAX + 100_000
    await rig.run(3, 0.5)
    assert isinstance(slow.error, ConnectionLost)
    assert other.error is None


@in_manual_time
async def test_copies_wait_in_order_and_slow_clients_lose_their_places(monkeypatch) -> None:
    monkeypatch.setattr(catch_up, "COPIES_MAX", 2)
    rig = Rig()
    for number in range(10):
        rig.register(f"n{number}", 50_000)
    slow = [rig.connect(Client(reads=False)) for _ in range(2)]
    waiting = rig.connect(Client())
    await rig.run(catch_up.COUNTED_S - 0.5, 0.1)
    assert waiting.kinds == ["wait"] * 4
    assert rig.metric("raftreg_view_streams", state="behind") == len(slow)
    assert rig.metric("raftreg_view_streams", state="waiting") == 1
    await rig.run(1.0, 0.1)
    assert rig.is_copy(waiting)
    assert rig.metric("raftreg_view_streams", state="current") == 1
    assert rig.metric("raftreg_view_copies_total") == 3


@in_manual_time
async def test_copies_and_missed_changes_are_paced_and_encoded_once(monkeypatch) -> None:
    monkeypatch.setattr(catch_up, "SENT_BYTES_PER_S", 10_000_000)
    packed, deflated = [], pieces._deflated
    monkeypatch.setattr(pieces, "_deflated", lambda data: packed.append(data) or deflated(data))
    rig = Rig()
    away = [rig.connect(Client()) for _ in range(10)]
    await rig.run()
    for client in away:
        client.begin()
    for number in range(50):
        rig.register(f"n{number}", 10_000)
    clients = [rig.connect(client) for client in (*away, *(Client() for _ in range(10)))]
    await rig.run(0.3)
    assert sum(len(data) for client in clients for data in client.writes) < 4_000_000
    await rig.run(1.5)
    assert all(map(rig.is_copy, clients))
    assert [client.kinds[0] for client in away] == ["resume"] * 10
    assert sum(len(data) for data in packed if len(data) > 30_000) < 1_100_000


@in_manual_time
async def test_the_content_is_encoded_in_turns_and_finished_while_rows_change(monkeypatch) -> None:
    monkeypatch.setattr(content, "REPLAY_ROWS_MIN", 1)
    monkeypatch.setattr(content, "FRAME_S", 0.05)
    monkeypatch.setattr("raftreg.schema.view_frames.ROWS_PER_FRAME", 1)
    monkeypatch.setattr(content, "ROWS_PER_FRAME", 1)
    rig = Rig()
    for number in range(10):
        rig.register(f"n{number}")
    client = rig.connect(Client())
    await rig.run(0.1)
    assert not client.kinds
    for number in range(100):
        rig.register(f"new{number}")
        await rig.run(0.01)
    assert rig.is_copy(client)


@in_manual_time
async def test_a_large_change_is_compressed() -> None:
    rig = Rig()
    packed, plain = rig.connect(Client(GZIP)), rig.connect(Client(PLAIN))
    await rig.run()
    for number in range(50):
        rig.register(f"n{number}")
    await rig.run()
    assert rig.is_copy(packed)
    assert len(packed.writes[-1]) < len(plain.writes[-1]) / 4


@pytest.mark.parametrize(
    ("missed", "first"),
    [
        (lambda rig: rig.apply(KEY), "resume"),
        (lambda rig: rig.register("n2"), "reset"),
        (lambda rig: rig.apply(Deregister(node="n1")), "reset"),
        (lambda rig: put_token(rig, "t1"), "reset"),
        (lambda rig: rig.apply(AclTokenDelete(accessors=("t1",))), "reset"),
    ],
    ids=["key", "node", "deleted node", "token", "deleted token"],
)
@in_manual_time
async def test_a_view_from_before_a_snapshot_resumes_unless_it_has_missed_a_row(missed, first):
    rig = Rig()
    rig.register("n1")
    put_token(rig, "t1")
    client = rig.connect(Client())
    await rig.run()
    client.begin()
    missed(rig)
    rig.restart()
    rig.register("after-the-snapshot")
    rig.connect(client)
    await rig.run()
    assert client.kinds[0] == first
    assert rig.is_copy(client)


@in_manual_time
async def test_a_view_that_is_ahead_of_the_server_resumes_and_gets_no_change_twice() -> None:
    ahead, behind = Rig(), Rig()
    for name in ("n1", "n2"):
        ahead.register(name)
    client = ahead.connect(Client())
    await ahead.run()
    behind.connect(client)
    for name in ("n1", "n2", "n3"):
        await behind.run()
        behind.register(name)
    await behind.run()
    assert [kind for kind in client.kinds if kind != "beat"] == ["resume", "deltas"]
    assert behind.is_copy(client)


@in_manual_time
async def test_a_view_behind_the_ring_is_left_to_another_server_and_then_copied(monkeypatch):
    monkeypatch.setattr(feed, "RING_ROWS_MAX", 2)
    rig = Rig()
    client = rig.connect(Client())
    await rig.run()
    for number in range(4):
        rig.register(f"n{number}", feed.BLOCK_BYTES)
    await rig.run()
    assert isinstance(client.error, ConnectionLost)
    rig.connect(client)
    await rig.run(0.1)
    assert client.kinds[0] == "reset"
    assert rig.is_copy(client)


@pytest.mark.parametrize(("nodes", "minutes_kept"), [(1, 11), (30, 30)])
@in_manual_time
async def test_the_ring_keeps_old_changes_only_up_to_the_size_of_the_content(nodes, minutes_kept):
    rig = Rig()
    for minute in range(30):
        rig.machine.state.time_ms = minute * 60_000
        rig.register(f"n{minute % nodes}", feed.BLOCK_BYTES // 2)
    assert len(list(rig.feed.after(rig.feed.floor))) == minutes_kept

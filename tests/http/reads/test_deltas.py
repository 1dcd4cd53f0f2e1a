"""A client that applies the events of a feed has the current result, whenever it reconnects."""

import json
from collections.abc import Hashable, Iterable, Mapping
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.http.reads import deltas
from raftreg.http.reads.deltas import DeltaFeed, DeltaQuery, Position

Rows = dict[str, int]


class Server:
    """A server at some index of a history that other servers share."""

    def __init__(self, history: list[Rows], hides: int | None = None) -> None:
        self.at = 0
        self.epoch = "e1"
        self._history = history
        self._hides = hides
        question = DeltaQuery(
            key="q",
            topics=(),
            find=self._find,
            render=lambda row: {"K": row[0], "V": row[1]},
            holds=None if hides is None else (lambda shown: shown["V"] != hides),
        )
        self.feed = DeltaFeed(question, lambda: self.epoch)
        self.look()

    def look(self) -> None:
        """Run the query again."""
        list(self.feed.refresh())

    def _find(self) -> tuple[int, Any]:
        """Return the result with the index of its last change, as a registry does."""
        rows = self._history[self.at]
        index = self.at
        while index and self._history[index - 1] == rows:
            index -= 1
        return index + 1, [(key, (key, value)) for key, value in rows.items()]

    @property
    def answer(self) -> Rows:
        """Return the result that a client should have."""
        rows = self._history[self.at]
        return {key: value for key, value in rows.items() if value != self._hides}


class Client:
    """Client that applies events, and keeps the last id."""

    def __init__(self) -> None:
        self.rows: Rows = {}
        self.position: Position | None = None
        self.kinds: list[str] = []
        self._parts: Rows = {}

    def catch_up(self, server: Server) -> None:
        """Apply the events that a server has for this client."""
        is_ahead = self.position is not None and self.position.index > server.at + 1
        _, events = server.feed.missed(None if is_ahead else self.position)
        for event in list(events):
            self._take(event.decode())

    def _take(self, text: str) -> None:
        fields = dict(line.split(": ", 1) for line in text.strip().split("\n"))
        data = json.loads(fields["data"])
        self.kinds.append(fields["event"])
        if fields["event"] == "snapshot":
            self._parts |= _rows(data["Rows"])
            if not data["More"]:
                self.rows, self._parts = self._parts, {}
        else:
            for row in data["Removed"]:
                del self.rows[row["K"]]
            for change in data["Changed"]:
                assert change["Old"]["K"] == change["New"]["K"]
            self.rows |= _rows(data["Added"]) | _rows(c["New"] for c in data["Changed"])
        if "id" in fields:
            self.position = Position.read(fields["id"])


def _rows(rows: Iterable[Mapping[str, Any]]) -> Rows:
    return {row["K"]: row["V"] for row in rows}


_states = st.dictionaries(st.sampled_from("abcd"), st.integers(0, 2), max_size=4)
_steps = st.lists(
    st.tuples(st.integers(0, 1), st.sampled_from(["go on", "look", "serve", "serve"])),
    max_size=40,
)


@given(
    st.lists(_states, min_size=1, max_size=12),
    _steps,
    st.sampled_from([None, 1]),
    st.sampled_from([1, 2, 500]),
)
def test_no_client_ever_has_a_gap(
    history: list[Rows], steps: list[tuple[int, str]], hides: int | None, rows_max: int
) -> None:
    """Two servers look at different moments; a client goes from one to the other and back.

    After each visit it has what that server has, through removals and changes back as well.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(deltas, "SNAPSHOT_ROWS_MAX", rows_max)
        patch.setattr(deltas, "KEPT_DELTAS_MAX", 3)
        servers = (Server(history, hides), Server(history, hides))
        client = Client()
        for which, step in steps:
            server = servers[which]
            if step == "go on":
                server.at = min(server.at + 1, len(history) - 1)
            elif step == "look":
                server.look()
            else:
                server.look()
                client.catch_up(server)
                assert client.rows == server.answer


def test_a_change_back_that_others_saw_is_not_lost() -> None:
    """A client saw 1 where this feed never looked: the answer is the same again, not the client."""
    history: list[Rows] = [{"a": 0}, {"a": 1}, {"a": 0}]
    here, elsewhere = Server(history), Server(history)
    client = Client()
    elsewhere.at = 1
    elsewhere.look()
    client.catch_up(elsewhere)
    assert client.rows == {"a": 1}
    here.at = 2
    here.look()
    client.catch_up(here)
    assert (client.rows, client.kinds) == ({"a": 0}, ["snapshot", "snapshot"])


def test_another_history_gives_a_snapshot() -> None:
    """After a restore, no older delta is used."""
    server = Server([{"a": 0}, {"a": 1}])
    client = Client()
    client.catch_up(server)
    server.epoch, server.at = "e2", 1
    server.look()
    client.catch_up(server)
    assert (client.rows, client.kinds) == ({"a": 1}, ["snapshot", "snapshot"])
    assert client.position == Position(2, "e2")


def test_a_large_delta_is_replaced_by_a_snapshot() -> None:
    """A delta with more rows than the result is not sent."""
    server = Server([{str(n): n for n in range(1_000)}, {"1": 1}])
    client = Client()
    client.catch_up(server)
    server.at = 1
    server.look()
    client.catch_up(server)
    assert (client.rows, client.kinds[-1]) == ({"1": 1}, "snapshot")


@given(st.text(max_size=30))
def test_any_position_is_read_or_refused(text: str) -> None:
    """Any text gives a position that is written in the same form, or None."""
    position = Position.read(text)
    if position is not None:
        assert Position.read(str(position)) == position


def test_a_large_snapshot_is_rendered_once() -> None:
    """Clients that read it at the same time share the events. They are freed afterwards."""
    rendered = 0

    def render(row: tuple[str, int]) -> dict[str, Any]:
        nonlocal rendered
        rendered += 1
        return {"K": row[0]}

    count = 3 * deltas.SNAPSHOT_ROWS_MAX
    index = 1
    rows: dict[Hashable, Any] = {str(number): (str(number), number) for number in range(count)}
    question = DeltaQuery(key="q", topics=(), find=lambda: (index, rows.items()), render=render)
    feed = DeltaFeed(question, lambda: "e1")
    list(feed.refresh())
    readers = [feed.missed(None)[1] for _ in range(5)]
    firsts = [next(reader) for reader in readers]
    wholes = [first + b"".join(reader) for first, reader in zip(firsts, readers, strict=True)]
    assert len(set(wholes)) == 1
    assert rendered == count
    index, rows = 2, {"a": ("a", 1), **rows}
    list(feed.refresh())
    assert b'"K":"a"' in b"".join(feed.missed(None)[1])
    assert feed._snapshot() is None


def test_long_rows_make_short_events_of_which_few_are_kept(monkeypatch) -> None:
    monkeypatch.setattr(deltas, "SHARED_BYTES_MAX", 4 * deltas.SNAPSHOT_EVENT_BYTES)
    server = Server([{str(n): "x" * 100_000 for n in range(60)}])
    reader = server.feed.missed(None)[1]
    sizes = [len(next(reader)) for _ in range(19)]
    assert max(sizes) < 2 * deltas.SNAPSHOT_EVENT_BYTES
    assert len(server.feed._snapshot()._made) == 4
    client = Client()
    client.catch_up(server)
    assert client.rows == server.answer


def test_clients_get_the_earlier_result_until_a_refresh_has_ended() -> None:
    server, client = Server([{"a": 0, "b": 0}, {"a": 1, "b": 1}]), Client()
    server.at = 1
    for _ in server.feed.refresh():
        client.catch_up(server)
        assert client.rows == {"a": 0, "b": 0}
    client.catch_up(server)
    assert (client.rows, client.kinds) == ({"a": 1, "b": 1}, ["snapshot", "delta"])


def test_a_large_row_is_encoded_in_steps() -> None:
    row = {"Checks": [{"Output": "x" * 60_000}] * 100}
    feed = DeltaFeed(DeltaQuery("q", (), lambda: (1, [("k", row)]), lambda it: it), str)
    list(feed.refresh())
    *steps, event = feed.missed(None)[1]
    assert steps == [None] * 33  # after every third check
    assert json.loads(event.partition(b"data: ")[2]) == {"Index": 1, "Rows": [row], "More": False}

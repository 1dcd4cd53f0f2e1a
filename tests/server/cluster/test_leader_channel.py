"""Requests to the leader: errors, and the bytes that servers of 0.5 exchange."""

import msgspec
import pytest

from raftreg.errors import InvalidRequest, NotFound, NotProposed
from raftreg.model import Status
from raftreg.server.cluster.leader_channel import STATUS, LeaderRequest, Refusable
from raftreg.server.expiry.external_ttl import _HEARTBEAT, Heartbeat
from raftreg.server.expiry.renewals import RENEW, Batch, NodeRenewal
from tests.server.conftest import Running
from tests.server.mesh.test_call_records import NO_TRAFFIC

_encode = msgspec.msgpack.encode
NODE = {"name": "n1", "id": "", "digest": "", "ttl_s": 3.0}
BEAT = {"node": "n1", "check_id": "c", "status": "passing", "output": ""}


def test_requests_have_the_bytes_of_version_0_5() -> None:
    """A prefix, except for renewals, and maps with these fields. 0.5 ignores `connections`."""
    renewal = Batch(nodes=(NodeRenewal("n1"),), sessions=("s",))
    sent = msgspec.msgpack.decode(RENEW.encode(renewal))
    newer = {"chaos": None, "address": "", "revives": True, "process": "", "connections": None}
    sender = {"server": "", "overload": "", "repeats": True}
    assert sent == {"nodes": [NODE | newer], "sessions": ["s"]} | sender
    assert STATUS.encode(None) == b"\xa6status"
    beat = Heartbeat("n1", "c", Status.PASSING)
    assert _HEARTBEAT.encode(beat) == b"external-ttl\n" + _encode(BEAT)


async def test_requests_of_version_0_5_are_answered(api: Running) -> None:
    """Each kind by its own handler, with the fields that such a server reads."""
    ask = api.replica.ask_leader
    renewed = msgspec.msgpack.decode(await ask(_encode({"nodes": [NODE], "sessions": ["s"]})))
    assert (renewed["nodes"], renewed["sessions"]) == ({"n1": "unknown"}, {"s": False})
    assert renewed["twins"] == {}  # the released name of `clones`
    assert msgspec.msgpack.decode(await ask(b"\xa6status"))["role"] == "leader"
    refused = msgspec.msgpack.decode(await ask(b"external-ttl\n" + _encode(BEAT)))
    assert (refused["missing"], "Unknown check" in refused["error"]) == (True, True)
    traffic = msgspec.msgpack.decode(await ask(b"mesh\n" + _encode({"kind": "traffic"})))
    assert msgspec.json.decode(traffic["body"]) == NO_TRAFFIC


async def test_refusals_are_raised_where_the_request_came_from() -> None:
    """With their class; other errors pass through."""

    async def fail(error: Exception) -> bytes:
        raise error

    for error in (InvalidRequest("wrong"), NotFound("none")):
        with pytest.raises(type(error), match=error.message):
            (await Refusable.of(fail(error))).unwrap()
    with pytest.raises(ValueError, match="bug"):
        await Refusable.of(fail(ValueError("bug")))


async def test_nonsense_is_refused(api: Running) -> None:
    """On the leader, and as its response."""
    with pytest.raises(NotProposed):
        await api.replica.ask_leader(b"\xc1")
    with pytest.raises(NotProposed):
        LeaderRequest(b"x", int, int).decode_response(b"\xc1")

"""Lists and watches against a scripted API server, for faults that a real one rarely has."""

import asyncio
import json

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftreg_cli.kubernetes import api
from raftreg_cli.kubernetes.api import Kubernetes, KubernetesError
from raftreg_cli.kubernetes.objects import Object

SILENCE = object()
FORBIDDEN = (403, '{"message": "it is forbidden"}')


def page(*names, version="1", more=""):
    items = [{"metadata": {"name": name}} for name in names]
    metadata = {"resourceVersion": version, "continue": more}
    return 200, json.dumps({"metadata": metadata, "items": items})


def events(*rows):
    lines = (
        {"type": kind, "object": {"metadata": {"name": name, "resourceVersion": version}}}
        for kind, name, version in rows
    )
    return 200, "".join(f"{json.dumps(line)}\n" for line in lines)


@pytest.fixture
def follow(monkeypatch, tmp_path):
    """Follows a collection by some responses. Returns its states, the requests, and the error."""
    monkeypatch.setattr(api, "_WATCH_PERIOD_S_MIN", 0)
    token = tmp_path / "token"
    token.write_text("0")

    async def run(*script):
        requests, states, objects = [], [], {}

        async def respond(request):
            requests.append(request)
            token.write_text(str(len(requests)))
            if (step := script[len(requests) - 1]) is SILENCE:
                await web.StreamResponse().prepare(request)
                await asyncio.Event().wait()
            return web.Response(status=step[0], text=step[1])

        def changed():
            states.append("".join(sorted(name for _, name in objects)))
            if script[-1] is SILENCE:
                monkeypatch.setattr(api, "_REQUEST_S", 0.05)

        app = web.Application()
        app.router.add_get("/things", respond)
        async with TestServer(app) as server, aiohttp.ClientSession(server.make_url("")) as session:
            with pytest.raises(KubernetesError) as caught:
                await Kubernetes(session, token).follow("/things", Object, objects, changed)
        return states, requests, caught.value.message

    return run


async def test_a_watch_goes_on_from_the_last_event_or_bookmark_with_the_newest_token(follow):
    states, requests, error = await follow(
        page("a", more="next"),
        page("b"),
        events(("ADDED", "c", "2"), ("DELETED", "a", "3")),
        events(("BOOKMARK", "", "9")),
        FORBIDDEN,
    )
    assert states == ["ab", "abc", "bc"]
    assert requests[1].query["continue"] == "next"
    assert [each.query["resourceVersion"] for each in requests[2:]] == ["1", "3", "9"]
    assert [each.headers["Authorization"][-1] for each in requests] == list("01234")
    assert error == "Kubernetes: GET /things: it is forbidden"


async def test_after_an_expired_version_only_a_complete_list_counts(follow):
    expired = (200, '{"type": "ERROR", "object": {"code": 410, "message": "too old"}}\n')
    states, _, _ = await follow(
        *(page("a"), events(("ADDED", "b", "2")), expired),
        *(page("x", more="next"), (410, "{}")),
        *(page("a", "c"), FORBIDDEN),
    )
    assert states == ["a", "ab", "ac"]


@pytest.mark.parametrize("fault", [(500, "<html>"), (200, "<html>"), (200, "{}"), (302, "")])
async def test_a_part_of_a_list_never_counts(follow, fault):
    states, _, _ = await follow(page("a", more="next"), fault)
    assert states == []


@pytest.mark.parametrize(
    ("fault", "reason"),
    [(SILENCE, "no response in time"), ((200, '{"type": "ADD'), "truncated")],
)
async def test_a_dead_or_broken_watch_fails(follow, fault, reason):
    states, _, error = await follow(page("a"), fault)
    assert (states, reason in error) == (["a"], True)


async def test_a_watch_that_ends_at_once_without_an_event_fails(follow, monkeypatch):
    monkeypatch.setattr(api, "_WATCH_PERIOD_S_MIN", 20)
    _, _, error = await follow(page("a"), events(), FORBIDDEN)
    assert "ended at once" in error


@pytest.mark.parametrize("second", [page("b", more="next"), (410, "{}")])
async def test_a_list_that_never_ends_fails(follow, monkeypatch, second):
    monkeypatch.setattr(api, "_LIST_S", 0.05)
    states, _, error = await follow(*[page("a", more="next"), second] * 10_000)
    assert (states, "no complete list" in error) == ([], True)

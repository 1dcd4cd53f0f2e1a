"""Requests for keys at an agent have the same results with and without the fast path."""

import asyncio
from unittest.mock import Mock

import pytest
from yarl import URL

from raftreg.config import AccessSettings, HttpLimits
from raftreg.config.acl import AclTokens
from raftreg.server.kv import routes as kv_routes
from raftreg.server.txn import routes as txn_routes
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import Mood, running, servers, settings_for
from tests.server.access_rig import MANAGEMENT, token, turn_on

pytestmark = pytest.mark.usefixtures("virtual_time")

ADMIN = {"X-Consul-Token": MANAGEMENT}
REQUESTS = [
    ("GET", "k", b"", ADMIN),
    ("PUT", "k", b"1", ADMIN),
    ("PUT", "k?cas=0", b"2", ADMIN),
    ("PUT", "k?cas=x", b"2", ADMIN),
    ("GET", "k?raw", b"", {"Authorization": f"Bearer {MANAGEMENT}"}),
    ("GET", "k?raw", b"", {"Authorization": "Bearer unknown"}),
    ("GET", "k?raw", b"", {"X-Consul-Token": "unknown"}),
    ("GET", "k?raw&stale", b"", {}),
    ("GET", "k?raw", b"", {"X-Raftreg-Token-From": "agent"}),
    ("GET", f"k?raw&token={MANAGEMENT}", b"", {}),
    ("PUT", "k", b"3", {}),
    ("PUT", "k", b"4", ADMIN | {"X-Raftreg-Request-Id": "p/1/1"}),
    ("PUT", "k", b"5", ADMIN | {"X-Raftreg-Request-Id": "p/1/1"}),
    ("PUT", "k", b"6", ADMIN | {"x-raftreg-request-id": "p/1/1"}),
    ("PUT", "k?flags=1", b"7", ADMIN | {"X-Raftreg-Request-Id": "p/1/1"}),
    ("PUT", "k", b"8", ADMIN | {"X-Raftreg-Request-Id": ""}),
    ("GET", "k?raw", b"unasked", ADMIN),
    ("PUT", "a%2Fb%20c", b"x" * 40_000, ADMIN),
    ("GET", "a/b%20c?raw", b"", ADMIN),
    ("GET", "a/b%20c?raw", b"", ADMIN | {"Accept-Encoding": "identity"}),
    ("PUT", "k", b"x" * 60_000, ADMIN),
    ("GET", "k?dc=other", b"", ADMIN),
    ("GET", "k?stale&consistent", b"", ADMIN),
    ("GET", "", b"", ADMIN),
    ("DELETE", "k", b"", ADMIN),
    ("GET", "k", b"", ADMIN),
]
SET = b'[{"KV":{"Verb":"set","Key":"k"}}]'
#: Query strings, bodies and header fields.
TRANSACTIONS = [
    ("", SET, ADMIN),
    ("?dc=dc1", SET, ADMIN | {"X-Raftreg-Request-Id": "p/2/1"}),
    ("", SET.replace(b"set", b"cas"), ADMIN),
    ("", SET.replace(b"set", b"get"), ADMIN),
    ("", SET, {}),
    ("", SET, {"X-Consul-Token": "unknown"}),
    ("", b"[", ADMIN),
    ("", SET + b" " * 60_000, ADMIN),
    ("?stale", SET, ADMIN),
    ("?dc=other", SET, ADMIN),
]


async def _results(session, *, has_default, fast_path):
    async with registry(acl=AccessSettings(enabled=True, enforce=False)) as found:
        await turn_on(found)
        default = await token(found, 'key "k" { policy = "read" }') if has_default else ""
        acl = AccessSettings(tokens=AclTokens(agent=MANAGEMENT, default=default))
        http = HttpLimits(fast_path=fast_path, body_bytes_max=50_000)
        async with running(agent_of(found, acl=acl, http=http)) as app:
            await app.view.ready.wait()
            results = []
            sent = [(method, f"kv/{rest}", *more) for method, rest, *more in REQUESTS]
            sent += [("PUT", f"txn{query}", *more) for query, *more in TRANSACTIONS]
            for method, rest, body, headers in sent:
                url = URL(f"http://{app.http_address}/v1/{rest}", encoded=True)
                async with session.request(method, url, data=body, headers=headers) as answer:
                    varying = {"Date", "X-Consul-Index"}
                    fields = {k: k in varying or v for k, v in answer.headers.items()}
                    results.append((rest, answer.status, fields, (await answer.read())[:20]))
            return results


@pytest.mark.parametrize("has_default", [False, True])
async def test_both_paths_answer_alike(session, has_default):
    fast = await _results(session, has_default=has_default, fast_path=True)
    assert fast == await _results(session, has_default=has_default, fast_path=False)
    assert fast[7][1] == (200 if has_default else 403)
    assert fast[16][3] == b"4"
    assert [each[1] for each in fast[len(REQUESTS) :][:5]] == [200, 200, 409, 200, 409]


async def test_frequent_requests_need_neither_the_client_nor_a_framework(session, monkeypatch):
    async with registry() as found, running(agent_of(found)) as app:
        await app.view.ready.wait()
        base = f"http://{app.http_address}/v1"
        async with session.get(f"{base}/kv/k") as answer:  # opens the connection to the server
            assert answer.status == 404
        monkeypatch.setattr(app.connections.requests, "request", Mock(side_effect=AssertionError))
        monkeypatch.setattr(kv_routes, "split_target", Mock(side_effect=AssertionError))
        monkeypatch.setattr(txn_routes, "options_of", Mock(side_effect=AssertionError))
        for method, path, body in (
            ("PUT", "kv/k", b""),
            ("PUT", "kv/k?cas=1", b""),
            ("DELETE", "kv/k", b""),
            ("PUT", "txn", SET),
            ("GET", "kv/k", b""),
            ("GET", "health/service/consul", b""),
        ):
            async with session.request(method, f"{base}/{path}", data=body) as answer:
                assert answer.status == 200
                assert int(answer.headers["X-Consul-Index"])


async def test_a_write_is_not_repeated_after_its_client_has_gone(eventually):
    async with servers() as (server,), running(settings_for(server)) as app:
        await app.view.ready.wait()
        server.mood = Mood.LEADERLESS
        _, writer = await asyncio.open_connection("127.0.0.1", app.http_port)
        writer.write(b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv")
        await eventually(lambda: "PUT /v1/kv/k" in server.requests)
        writer.close()
        await asyncio.sleep(1.0)
        server.mood = Mood.KIND
        await asyncio.sleep(HttpLimits().write_timeout_s)
        assert not server.history.puts

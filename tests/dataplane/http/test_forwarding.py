from raftreg.dataplane.http.limits import Limits
from tests.dataplane.http.rig import echo, field, rig, status_of

GET = b"GET /x?y=1 HTTP/1.1\r\nHost: api\r\nAccept: */*\r\n\r\n"


async def test_requests_of_one_connection() -> None:
    """Requests go on as they came, one after the other, by one connection to the instance."""
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        for _ in range(3):
            caller.send(GET)
            head, body = await caller.answer()
            assert status_of(head) == 200
            assert body.startswith(b"GET /x?y=1 HTTP/1.1\r\nHost: api\r\nAccept: */*\r\n")
            assert field(body, "x-raftreg-deadline") is not None


async def test_bytes_beyond_ascii_in_a_target_are_percent_encoded() -> None:
    async with rig(echo) as proxy:
        for start in (b"", b"http://api"):
            request = b"GET %b/\xc3\xbc%%2f|?q=\xff%%+ HTTP/1.1\r\nHost: api\r\n\r\n" % start
            assert (await proxy.ask(request))[1].startswith(b"GET /%C3%BC%2f|?q=%FF%+ HTTP/1.1\r\n")


async def test_by_name() -> None:
    """The outbound proxy finds the upstream by the authority, however that is written."""
    async with rig(echo) as proxy:
        port = proxy.listen(proxy.proxy.outbound())
        for name in ("api", "api:80", "API.service.consul", "api.service.dc1.consul:8080"):
            head, body = await proxy.ask(
                f"GET http://{name}/p HTTP/1.1\r\nHost: z\r\n\r\n".encode(), port
            )
            assert status_of(head) == 200
            assert body.startswith(b"GET /p HTTP/1.1\r\n")
            assert field(body, "host") == name
            head, _ = await proxy.ask(f"GET / HTTP/1.1\r\nHost: {name}\r\n\r\n".encode(), port)
            assert status_of(head) == 200
        head, body = await proxy.ask(b"GET http://other/ HTTP/1.1\r\nHost: other\r\n\r\n", port)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (404, "no-route")


async def test_empty_line_before() -> None:
    """An empty line before a request is passed over, as old clients send one behind a body."""
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(b"\r\n" + GET)
            assert status_of((await caller.answer())[0]) == 200


async def test_empty_lines() -> None:
    """An empty line after the last request does not start a request; many of them cost little."""
    async with rig(echo, limits=Limits(head_s=5.0, idle_s=0.1)) as proxy:
        caller = await proxy.caller()
        caller.send(b"\r\n" * 2_000_000 + GET + b"\r\n")
        assert status_of((await caller.answer())[0]) == 200
        assert await caller.rest() == b""


async def test_flood() -> None:
    """Requests that need no instance are answered in their order, however many come at once."""
    async with rig() as proxy:
        caller = await proxy.caller()
        caller.send(GET * 500)
        for _ in range(500):
            assert status_of((await caller.answer())[0]) == 503


async def test_pipelined() -> None:
    """Requests that come at once are answered in their order."""
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        caller.send(b"".join(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % each for each in range(200)))
        for each in range(200):
            _, body = await caller.answer()
            assert body.startswith(b"GET /%d " % each)

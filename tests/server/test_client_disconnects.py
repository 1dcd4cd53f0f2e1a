"""Callers who leave at any moment are nobody's fault: nothing is logged as one."""

import asyncio
import logging
from unittest.mock import Mock

import pytest
from aiohttp import web

from raftreg.http.middleware import answer_errors
from raftreg.listening import AppRunner


async def test_a_client_that_leaves_before_a_stream_begins(
    whole_log: pytest.LogCaptureFixture,
) -> None:
    """The head of the response can't be written any more. The request ends without an error."""
    over = asyncio.Event()

    async def stream(request: web.Request) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.abort()
        try:
            response = web.StreamResponse()
            await response.prepare(request)
            return response
        finally:
            over.set()

    app = web.Application(middlewares=[answer_errors(Mock(), lambda: 0.0)])
    app.router.add_get("/", stream)
    runner = AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    host, port = runner.addresses[0][:2]
    with whole_log.at_level(logging.ERROR):
        _, writer = await asyncio.open_connection(host, port)
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await over.wait()
        writer.close()
        await runner.cleanup()
    assert whole_log.records == []

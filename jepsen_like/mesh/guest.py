"""Proxy that calls through `MeshClient`: forwards each request to the service named by `Host`.

    python -m jepsen_like.mesh.guest --service guest --agent 10.77.0.101:8500 --bind … --port 9300

A call without a response is reported as by a sidecar: with the reason in a header, or with
`UNANSWERED` if the request may have taken effect.
"""

import argparse
import asyncio
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from aiohttp import web

from jepsen_like.mesh.content import BYTES_MAX
from raftreg.dataplane.client import MeshClient
from raftreg.errors import MeshRefused, RaftregError, Unanswered
from raftreg.listening import AppRunner

REASON: Final = "X-Raftreg-Reason"
UNANSWERED: Final = "unanswered"
NOT_SENT: Final = "not-sent"
_PASSED_ON: Final = ("X-Call", "X-Instance", "X-Version")


class Guest:
    """Forwards requests through `MeshClient`.

    Args:
        mesh: Sends the requests.
    """

    def __init__(self, mesh: MeshClient) -> None:
        self._mesh = mesh

    async def handle(self, request: web.Request) -> web.Response:
        """Forward a request; return the response, or status 502 with the reason."""
        url = f"http://{request.headers['Host']}{request.path_qs}"
        body = await request.read()
        try:
            answer = await self._mesh.request(request.method, url, data=body or None)
        except MeshRefused as refused:
            reason = UNANSWERED if isinstance(refused, Unanswered) else refused.reason.value
            return _refusal(refused, reason)
        except RaftregError as error:
            return _refusal(error, NOT_SENT if error.definite else UNANSWERED)
        about = {name: answer.headers[name] for name in _PASSED_ON if name in answer.headers}
        if REASON in answer.headers:
            about[REASON] = answer.headers[REASON]
        return web.Response(status=answer.status, headers=about, body=await answer.read())


def _refusal(error: RaftregError, reason: str) -> web.Response:
    return web.Response(status=502, headers={REASON: reason}, text=error.message)


@asynccontextmanager
async def serving(service: str, agent: str, address: str, port: int) -> AsyncIterator[None]:
    """Run the proxy while the block runs."""
    async with MeshClient(service, agent=agent) as mesh:
        app = web.Application(client_max_size=BYTES_MAX)
        app.router.add_route("*", "/{path:.*}", Guest(mesh).handle)
        runner = AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        await runner.setup()
        try:
            await web.TCPSite(runner, address, port, reuse_address=True).start()
            yield
        finally:
            await runner.cleanup()


async def _run(arguments: argparse.Namespace) -> None:
    over = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, over.set)
    async with serving(arguments.service, arguments.agent, arguments.bind, arguments.port):
        await over.wait()


def main() -> None:
    """Serve until SIGTERM."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--service", "--agent", "--bind"):
        parser.add_argument(name, required=True)
    parser.add_argument("--port", type=int, required=True)
    asyncio.run(_run(parser.parse_args()))


if __name__ == "__main__":
    main()

"""A shop, and customers of which one misbehaves.

`python one_customer.py serve PORT` is the shop. `python one_customer.py call PORT` prints, for
each misbehaviour, the statuses of that customer and of another one.
"""

import asyncio
import json
import resource
import sys
from collections import Counter

import aiohttp
from aiohttp import web

role, port = sys.argv[1], int(sys.argv[2])


async def page(request):
    await request.read()
    if request.path != "/chat":
        return web.Response(status=500 if request.path == "/broken" else 200)
    chat = web.WebSocketResponse()
    await chat.prepare(request)
    await chat.receive()
    return chat


async def customers():
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}", connector=connector) as http:
        idle = []

        async def status(method, path, **options):
            async with http.request(method, path, **options) as response:
                return response.status

        async def chat():
            idle.append(await http.ws_connect("/chat"))
            return 101

        async def beside(misbehave, rounds):
            own, others = Counter(), Counter()
            for _ in range(rounds):
                own.update(await asyncio.gather(*(misbehave() for _ in range(20))))
                others.update([await status("GET", "/"), await status("POST", "/", data="order")])
            return own, others

        return {
            "hops": await beside(lambda: status("GET", "/", headers={"X-Raftreg-Hops": "31"}), 10),
            "page": await beside(lambda: status("GET", "/broken"), 10),
            "sockets": await beside(chat, 60),
        }


resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
if role == "serve":
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", page)
    web.run_app(app, host="127.0.0.1", port=port)
else:
    json.dump(asyncio.run(customers()), sys.stdout)

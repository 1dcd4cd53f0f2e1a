"""A program on a host that sends requests until it is ended, and never repeats one.

Usage: client.py TOKEN KIND... It prints a line of JSON for each request.
"""

import asyncio
import itertools
import json
import os
import socket
import sys
from functools import partial

import aiohttp
import dns.message

API = "http://127.0.0.1:8500/v1"
PAUSE_S = 0.2
LIMIT_S = 30.0
NUMBERS = itertools.count()


async def send(method: str, url: str, **options: object) -> object:
    """Send a request on a new connection, and return the JSON of a response with status 200."""
    timeout = aiohttp.ClientTimeout(LIMIT_S)
    async with (
        aiohttp.ClientSession(timeout=timeout) as session,
        session.request(method, url, ssl=False, **options) as response,
    ):
        assert response.status == 200, f"{response.status} {await response.text()}"
        return await response.json()


async def write() -> object:
    """Write a new key; return its name."""
    key = f"written/{os.uname().nodename}-{next(NUMBERS)}"
    assert await send("PUT", f"{API}/kv/{key}", headers={"X-Consul-Token": sys.argv[1]})
    return key


async def by_http(query: str) -> object:
    """Return the hosts of the healthy instances of `web`."""
    found = await send("GET", f"{API}/health/service/web?{query}")
    return sorted(each["Node"]["Node"] for each in found)


async def by_dns() -> object:
    """Return the hosts in the SRV records of `web`."""
    query = dns.message.make_query("web.service.consul", "SRV", use_edns=True)
    loop = asyncio.get_running_loop()
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as udp:
        udp.connect(("127.0.0.1", 8600))  # so that a closed port is an error at once
        udp.send(query.to_wire())
        response = dns.message.from_wire(await asyncio.wait_for(loop.sock_recv(udp, 4096), LIMIT_S))
    assert not response.rcode(), response.rcode().name
    return sorted(each.target[0].decode() for records in response.answer for each in records)


KINDS = {
    "write": write,
    "http": partial(by_http, "passing"),
    "cached": partial(by_http, "passing&cached"),
    "dns": by_dns,
    "tokenless": partial(send, "PUT", "https://10.0.0.12:8501/v1/kv/tokenless"),
}


async def repeat(kind: str) -> None:
    now = asyncio.get_running_loop().time
    while True:
        began_s = now()
        try:
            outcome = {"result": await KINDS[kind]()}
        except (AssertionError, OSError, aiohttp.ClientError) as error:
            outcome = {"error": f"{type(error).__name__}: {error}"}
        line = json.dumps(outcome | {"kind": kind, "began_s": began_s, "ended_s": now()})
        os.write(sys.stdout.fileno(), f"{line}\n".encode())
        await asyncio.sleep(PAUSE_S)


async def main() -> None:
    await asyncio.gather(*map(repeat, sys.argv[2:]))


if __name__ == "__main__":
    asyncio.run(main())

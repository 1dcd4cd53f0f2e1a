"""A program on a host that writes keys or looks `web` up at its own agent, until it is ended.

Usage: client.py write|http|dns [TOKEN]. It prints a JSON line for each request, and never retries.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import sys

import aiohttp
import dns.asyncquery
import dns.exception
import dns.message

API = "http://127.0.0.1:8500/v1"
PAUSE_S = 0.05
LIMIT_S = 30.0


async def write(session: aiohttp.ClientSession, number: int) -> object:
    """Write a new key; return its name."""
    key = f"written/{os.getpid()}-{number}"
    async with session.put(f"{API}/kv/{key}", headers={"X-Consul-Token": sys.argv[2]}) as response:
        text = await response.text()
        assert text.strip() == "true", f"{response.status} {text}"
    return key


async def by_http(session: aiohttp.ClientSession, _number: int) -> object:
    """Return the hosts of the healthy instances."""
    async with session.get(f"{API}/health/service/web?passing&cached") as response:
        assert response.status == 200, f"{response.status} {await response.text()}"
        return sorted(each["Node"]["Node"] for each in await response.json())


async def by_dns(_session: aiohttp.ClientSession, _number: int) -> object:
    """Return the hosts in the SRV records."""
    query = dns.message.make_query("web.service.consul", "SRV")
    response = await dns.asyncquery.udp(query, "127.0.0.1", port=8600, timeout=5)
    assert not response.rcode(), response.rcode().name
    return sorted(each.target[0].decode() for records in response.answer for each in records)


async def main() -> None:
    request = {"write": write, "http": by_http, "dns": by_dns}[sys.argv[1]]
    now = asyncio.get_running_loop().time
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(LIMIT_S)) as session:
        for number in itertools.count():
            began_s = now()
            try:
                outcome = {"result": await request(session, number)}
            except (AssertionError, OSError, aiohttp.ClientError, dns.exception.Timeout) as error:
                outcome = {"error": f"{type(error).__name__}: {error}"}
            line = json.dumps(outcome | {"began_s": began_s, "took_s": now() - began_s})
            os.write(sys.stdout.fileno(), f"{line}\n".encode())
            await asyncio.sleep(PAUSE_S)


if __name__ == "__main__":
    asyncio.run(main())

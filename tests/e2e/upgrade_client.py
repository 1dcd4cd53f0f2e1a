"""Program that uses the client of the released version, with the token in its environment if any.

    python upgrade_client.py NAME ADDRESS…

It writes and reads keys until SIGTERM. Each line of its output is a request: "ok", or an error.
"""

import asyncio
import os
import signal
import sys

from raftreg.client import RegistryClient
from raftreg.errors import RaftregError


async def _main(name: str, addresses: list[str]) -> None:
    ended = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set)
    token = os.environ.get("RAFTREG_HTTP_TOKEN")
    async with RegistryClient(addresses, token=token, timeout_s=30.0) as client:
        number = 0
        while not ended.is_set():
            number += 1
            key, value = f"app/{name}/{number % 50}", b"%d" % number
            try:
                await client.kv.put(key, value)
                found = await client.kv.value(key)
                said = "ok" if found == value else f"{key}: {found!r} instead of {value!r}"
            except RaftregError as error:
                said = f"{key}: {type(error).__name__}: {error}"
            sys.stdout.write(f"{said}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(_main(sys.argv[1], sys.argv[2:]))

"""Looks up host names for the whole process, and opens connections to them.

The system's resolver blocks, and can't be cancelled. Event loops run it in a small pool of threads,
which a few names with a silent name server fill. Here each name has a thread of its own, and all
users of the name share its lookup. So a name delays only its own users, and an IP address never
waits. The threads are daemons, so they don't delay the end of the process either.
"""

import asyncio
import concurrent.futures
import os
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import aiohappyeyeballs

from raftreg.runtime.clock import SystemClock, pause

#: The result of a lookup that was this slow is used for `KEPT_S`. Otherwise a user with a shorter
#: time limit would never get one.
SLOW_S: Final = 0.5
KEPT_S: Final = 10.0
THREADS_MAX: Final = 1024
_NEXT_ADDRESS_S: Final = 0.25  #: RFC 8305, section 5

#: A result of `socket.getaddrinfo`: family, type, protocol, canonical name, address.
Row = tuple[Any, ...]


class _Lookups(concurrent.futures.Executor):
    """Runs one lookup for each name at a time. Thread-safe."""

    def __init__(self) -> None:
        #: By process and name: a forked process has none of the threads.
        self._running: dict[tuple[int, str], concurrent.futures.Future[Any]] = {}

    def submit(  # type: ignore[override]
        self, find: Callable[[str], list[Row]], name: str
    ) -> concurrent.futures.Future[list[Row]]:
        key, new = (os.getpid(), name), concurrent.futures.Future[list[Row]]()
        new.set_running_or_notify_cancel()  # no user may cancel it for the others
        lookup = self._running.setdefault(key, new)
        if lookup is not new:
            return lookup
        if len(self._running) <= THREADS_MAX:
            with suppress(RuntimeError):  # the system's limit of threads
                threading.Thread(target=self._run, args=(find, key), daemon=True).start()
                return new
        error = socket.gaierror(socket.EAI_AGAIN, "too many names are being looked up")
        self._running.pop(key).set_exception(error)
        return new

    def _run(self, find: Callable[[str], list[Row]], key: tuple[int, str]) -> None:
        now = SystemClock().monotonic
        began_s = now()
        try:
            rows = find(key[1])
        except Exception as error:  # noqa: BLE001 - the users get it
            self._running.pop(key).set_exception(error)
            return
        if now() - began_s < SLOW_S:
            self._running.pop(key).set_result(rows)
        else:
            self._running[key].set_result(rows)
            pause(KEPT_S)
            del self._running[key]


_lookups: Final = _Lookups()


def _find(host: str) -> list[Row]:
    return socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)


def _is_ip(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except OSError, ValueError:
        return False
    return True


def look_up_all(names: Iterable[str], limit_s: float) -> dict[str, list[Row]]:
    """Return the addresses of the names that are found within a time limit. This blocks."""
    lookups = {_lookups.submit(_find, name): name for name in names}
    done, _ = concurrent.futures.wait(lookups, limit_s)
    return {lookups[each]: each.result() for each in done if each.exception() is None}


async def look_up(host: str, port: int = 0) -> list[Row]:
    """Return the TCP addresses of a name or an IP address, the preferred one first.

    Raises:
        OSError: The name is unknown, or the resolver has failed.
        UnicodeError: The name is malformed.
    """
    if _is_ip(host):
        rows = _find(host)
    else:
        rows = await asyncio.get_running_loop().run_in_executor(_lookups, _find, host)
    return [(*kind, (address[0], port, *address[2:])) for *kind, address in rows]


async def connect(
    host: str,
    port: int,
    limit_s: float | None = None,
    new_socket: Callable[[Row], socket.socket] | None = None,
) -> socket.socket:
    """Connect by TCP to the first address of a host that answers. Raises errors as `look_up`.

    Args:
        host: A name or an IP address.
        port: Its port.
        limit_s: Time limit after the lookup; None: no limit.
        new_socket: Creates each socket.
    """
    rows = await look_up(host, port)
    async with asyncio.timeout(limit_s):
        return await aiohappyeyeballs.start_connection(
            rows, happy_eyeballs_delay=_NEXT_ADDRESS_S, socket_factory=new_socket
        )


async def _with_destination(host: str, port: int, options: dict[str, Any]) -> dict[str, Any]:
    """Complete the options of `loop.create_connection`, so that it looks nothing up."""
    if _is_ip(host):
        return {**options, "host": host, "port": port}
    if options.get("ssl") and options.get("server_hostname") is None:
        options = {**options, "server_hostname": host}
    return {**options, "sock": await connect(host, port)}


async def connect_protocol(
    protocol: asyncio.Protocol, host: str, port: int, **options: Any
) -> asyncio.Transport:
    """Connect a protocol as `loop.create_connection` does."""
    options = await _with_destination(host, port, options)
    return (await asyncio.get_running_loop().create_connection(lambda: protocol, **options))[0]


async def open_streams(
    host: str, port: int, **options: Any
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect as `asyncio.open_connection` does."""
    return await asyncio.open_connection(**await _with_destination(host, port, options))


async def connect_udp[Protocol: asyncio.BaseProtocol](
    factory: Callable[[], Protocol], host: str, port: int
) -> tuple[asyncio.DatagramTransport, Protocol]:
    """Connect a UDP socket to the preferred address of a host. Raises errors as `look_up`."""
    (family, *_, address), *_ = await look_up(host, port)
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.connect(address)  # uvloop would look up even an IP address in `remote_addr`
    except BaseException:
        sock.close()
        raise
    return await asyncio.get_running_loop().create_datagram_endpoint(factory, sock=sock)

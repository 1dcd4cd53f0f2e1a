"""Errors that the event loop of a process logs."""

import asyncio
import gc
import socket
import ssl

import pytest

from raftreg_cli.processes import process


@pytest.fixture(autouse=True)
def no_garbage():
    """Collect the futures of earlier tests, which would log their errors in this one."""
    gc.collect()


async def cancel_a_handshake(context, turns):
    """Cancel a TLS connection after some turns of the loop, while its peer hangs up."""
    loop = asyncio.get_running_loop()
    mine, theirs = socket.socketpair()
    with mine, theirs:
        theirs.shutdown(socket.SHUT_WR)
        dial = loop.create_task(
            loop.create_connection(asyncio.Protocol, sock=mine, ssl=context, server_hostname="a")
        )
        for _ in range(turns):
            await asyncio.sleep(0)
        loop.call_later(0, dial.cancel)
        await asyncio.gather(dial, return_exceptions=True)


def test_a_cancelled_tls_handshake_whose_peer_hangs_up_is_no_error(caplog):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for turns in range(4):
        process.run(cancel_a_handshake(context, turns))
    gc.collect()
    assert caplog.messages == []


async def fail(error):
    raise error


async def forget_a_task():
    await asyncio.wait([asyncio.get_running_loop().create_task(fail(ConnectionResetError()))])


async def forget_a_future():
    asyncio.get_running_loop().create_future().set_exception(OSError("the disk is full"))


@pytest.mark.parametrize("forget", [forget_a_task, forget_a_future])
def test_other_errors_that_nobody_waits_for_are_logged(caplog, forget):
    process.run(forget())
    gc.collect()
    assert "exception was never retrieved" in caplog.text

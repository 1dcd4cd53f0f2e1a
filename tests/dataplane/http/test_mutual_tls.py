"""What a host between two sidecars sees."""

import asyncio
from contextlib import suppress

from raftreg.core.config.intentions import Intention
from raftreg.mesh.proxy_config import Endpoint
from tests.dataplane.http.rig import Instance, Peer, echo, rig, status_of
from tests.dataplane.http.test_inbound import GET, certificates, inbound

EVERYBODY = Intention(source="*", destination="api", action="allow", precedence=8)


async def test_a_host_between_two_sidecars_reads_nothing() -> None:
    """It relays a call and its response, and finds neither in the bytes."""
    seen = bytearray()
    service = await Instance(echo).start()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(65536):
                seen.extend(data)
                writer.write(data)
        writer.close()

    async def relay(peer: Peer) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(peer.reader, writer), copy(reader, peer.writer))

    between = await Instance(relay).start()
    async with (
        certificates("web", "api") as (web, api),
        rig(identity=api, inbound=inbound(service.port, EVERYBODY)) as called,
        rig(identity=web) as calling,
    ):
        port = called.listen(called.proxy.inbound(), api)
        calling.apply_endpoints(
            Endpoint(key="n/api", address="127.0.0.1", port=between.port, secure=True)
        )
        head, body = await calling.ask(GET + b"X-Card: a-card-number\r\n\r\n")
    assert status_of(head) == 200
    assert b"a-card-number" in body
    assert seen
    assert b"a-card-number" not in seen
    await between.stop()
    await service.stop()

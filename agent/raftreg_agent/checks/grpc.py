"""gRPC checks with the standard health service (grpc.health.v1.Health/Check).

grpcio is the reference implementation and an optional extra: it is large, and most hosts have no
gRPC check. The two messages have one field each and are encoded here (protobuf wire format,
https://protobuf.dev/programming-guides/encoding/), which saves protobuf and generated code.
"""

import asyncio
import contextlib
import importlib
import importlib.util
import ssl
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from raftreg.errors import ConfigurationError, InvalidRequest
from raftreg.listening import stop_accepting
from raftreg.model import Status
from raftreg.runtime import resolver
from raftreg.runtime.extras import install_command
from raftreg.runtime.late_imports import NotLoaded, late_import
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import clipped, critical, hang_up, reason, timeout_s
from raftreg_agent.checks.tcp import target
from raftreg_agent.checks.tls import ProbeTls

METHOD = "/grpc.health.v1.Health/Check"
SERVING = 1
_STATES = {0: "UNKNOWN", 1: "SERVING", 2: "NOT_SERVING", 3: "SERVICE_UNKNOWN"}
_FIELD_1_BYTES = 0x0A
_FIELD_1_VARINT = 0x08
_READ_BYTES = 65_536


def require_grpc() -> None:
    """Check that grpcio is installed.

    Raises:
        InvalidRequest: It is not.
    """
    if importlib.util.find_spec("grpc") is None:
        raise InvalidRequest(f"gRPC checks need grpcio on this host: {install_command('grpc')}")


def encode_request(service: str) -> bytes:
    """Encode HealthCheckRequest{service}."""
    if not service:
        return b""
    name = service.encode()
    return bytes([_FIELD_1_BYTES]) + _varint(len(name)) + name


def decode_response(data: bytes) -> int:
    """Return the status of a HealthCheckResponse; 0 if it is missing (protobuf's default).

    Raises:
        ValueError: The bytes are no such message.
    """
    if not data:
        return 0
    # The only field is an enum with small values: one byte for the tag, one for the value.
    if len(data) != 2 or data[0] != _FIELD_1_VARINT or data[1] >= 0x80:
        raise ValueError("the answer is not a HealthCheckResponse")
    return data[1]


def split_target(text: str) -> tuple[str, str]:
    """Split "host:port/service", as Consul writes it. The service may be missing."""
    address, _, service = text.partition("/")
    return address, service


class GrpcRunner:
    """Runner of gRPC checks: passing if the service answers SERVING.

    grpcio always verifies certificates, and trusts only its own list of authorities. So the runner
    opens the TLS connection itself, and grpcio connects to a local socket in front of it.
    """

    def __init__(self) -> None:
        self._tls = ProbeTls("h2")

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        address, service = split_target(check.grpc)
        try:
            async with asyncio.timeout(timeout_s(check)):
                if not check.grpc_tls:
                    return await _ask(address, address, service, check)
                host, port = target(address)
                async with tunnel(
                    host, port, self._tls.context(check), check.tls_server_name or host
                ) as path:
                    return await _ask(f"unix:{path}", address, service, check)
        except TimeoutError:
            return critical(f"gRPC check {check.grpc}: no answer in {timeout_s(check):g}s", check)
        except (OSError, ConfigurationError, NotLoaded) as error:
            return critical(f"gRPC check {check.grpc}: {reason(error)}", check)


async def _ask(address: str, authority: str, service: str, check: CheckDefinition) -> CheckResult:
    """Call the health service over a new channel. A failed call is a critical result.

    Args:
        address: Address that grpcio connects to.
        authority: The service's address, for the `:authority` header.
        service: Name of the service to ask about.
        check: The definition.
    """
    with late_import("grpcio"):
        grpc = importlib.import_module("grpc")
    options = [("grpc.enable_http_proxy", 0), ("grpc.default_authority", authority)]
    channel = grpc.aio.insecure_channel(address, options=options)
    try:
        return await _call(channel, service, check)
    except grpc.RpcError as error:
        return critical(f"gRPC check {check.grpc}: {_details(error)}", check)
    except ValueError as error:
        return critical(f"gRPC check {check.grpc}: {error}", check)
    finally:
        await channel.close()


async def _call(channel: Any, service: str, check: CheckDefinition) -> CheckResult:
    method = channel.unary_unary(
        METHOD, request_serializer=encode_request, response_deserializer=decode_response
    )
    state = await method(service, timeout=timeout_s(check))
    text = clipped(f"gRPC check {check.grpc}: {_STATES.get(state, state)}", check)
    return CheckResult(Status.PASSING if state == SERVING else Status.CRITICAL, text)


def _details(error: Any) -> str:
    return f"{error.code().name}: {error.details()}"


def _varint(value: int) -> bytes:
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


@contextlib.asynccontextmanager
async def tunnel(
    host: str, port: int, tls: ssl.SSLContext, server_name: str
) -> AsyncIterator[Path]:
    """Connect to a service with TLS; yield the path of a Unix socket for one client.

    The body of the `async with` must not raise: its error would become an `ExceptionGroup`.

    Raises:
        OSError: The connection failed, or the certificate was refused.
    """
    reader, writer = await resolver.open_streams(host, port, ssl=tls, server_hostname=server_name)
    ends = [writer]
    relays: list[asyncio.Task[None]] = []

    def joined(near_reader: asyncio.StreamReader, near: asyncio.StreamWriter) -> None:
        ends.append(near)
        if not relays:  # a second client would mix up the connection
            relays.append(tasks.create_task(_copy(near_reader, writer)))
            relays.append(tasks.create_task(_copy(reader, near)))

    with tempfile.TemporaryDirectory(prefix="raftreg-") as folder:
        path = Path(folder) / "s"
        try:
            async with asyncio.TaskGroup() as tasks:
                server = await asyncio.start_unix_server(joined, path)
                try:
                    yield path
                finally:
                    await stop_accepting([server])
                for relay in relays:
                    relay.cancel()
        finally:
            for end in ends:
                await hang_up(end)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(_READ_BYTES):
            writer.write(data)
            await writer.drain()
    writer.close()

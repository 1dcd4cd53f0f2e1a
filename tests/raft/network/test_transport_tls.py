"""Mutual TLS between servers, with certificates made for each test."""

import asyncio
import contextlib
import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme
from structlog.testing import capture_logs

from raftreg.config.certificate_ends import certificate_problems
from raftreg.errors import ConfigurationError
from raftreg.raft.network.problems import refused_peers
from raftreg.raft.network.security import Security, Side
from raftreg.raft.network.transport import TransportLimits
from tests.raft.network.transport_rig import FAST, Node, connect, running, shared_key
from tests.support.waiting import eventually

_ROLE = "server.dc1.raftreg"
_LIMITS = TransportLimits(
    ping_s=0.05, silence_s_max=5.0, backoff_s_min=0.01, backoff_s_max=0.05, handshake_s_max=5.0
)


class Files:
    """A directory with an authority and certificates of it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = trustme.CA(key_type=trustme.KeyType.ECDSA)
        self.authority.cert_pem.write_to_path(folder / "ca.pem")

    def issue(
        self, file: str, *names: str, authority: trustme.CA | None = None, **dates: datetime
    ) -> None:
        """Writes a certificate and its key under a file name."""
        issued = (authority or self.authority).issue_cert(*names, **dates)
        issued.cert_chain_pems[0].write_to_path(self.folder / f"{file}.pem")
        issued.private_key_pem.write_to_path(self.folder / f"{file}.key")

    def security(self, file: str) -> Security:
        """Returns the settings with that certificate."""
        paths = (self.folder / name for name in (f"{file}.pem", f"{file}.key", "ca.pem"))
        return Security.mutual_tls(*paths)


@pytest.fixture
def files(tmp_path: Path) -> Files:
    """An authority, certificates by role and by node name, and one of another authority."""
    made = Files(tmp_path)
    made.issue("role", _ROLE)
    made.issue("node-b", "node-b")
    made.issue("agent", "agent.dc1.raftreg")
    made.issue("foreign", _ROLE, authority=trustme.CA(key_type=trustme.KeyType.ECDSA))
    return made


async def test_messages_travel_over_tls_1_3(files: Files) -> None:
    """A role certificate and one of the node's name both do, and the version is 1.3."""
    a = Node("a", security=files.security("role"), limits=_LIMITS)
    b = Node("b", security=files.security("node-b"), limits=_LIMITS)
    async with running(a, b):
        await connect(a, b)
        sent = {"type": "x", "data": bytes(3_000_000)}
        assert a.transport.send("b", sent)
        await eventually(lambda: b.messages == [("a", sent)])
        transport = a.transport._outbound["b"]._transport
        assert transport is not None
        assert transport.get_extra_info("ssl_object").version() == "TLSv1.3"


async def test_an_intermediate_ca_is_trusted_without_its_root(files: Files) -> None:
    """Its sibling, which the same root has signed, is not."""
    trusted, sibling = (files.authority.create_child_ca() for _ in range(2))
    trusted.cert_pem.write_to_path(files.folder / "ca.pem")
    files.issue("trusted", _ROLE, authority=trusted)
    files.issue("sibling", _ROLE, authority=sibling)
    a, b = (Node(name, security=files.security("trusted"), limits=_LIMITS) for name in "ab")
    c = Node("c", security=files.security("sibling"), limits=_LIMITS)
    async with running(a, b, c):
        await connect(a, b)
        a.transport.set_peers({"c": c.address})
        await eventually(lambda: a.transport.counters["auth_failures"])
        assert not a.is_connected(c)


@pytest.mark.parametrize("file", ["foreign", "agent"])
async def test_a_certificate_of_another_authority_or_role_is_refused(
    files: Files, file: str
) -> None:
    """Neither direction is connected, and no hello is told."""
    a = Node("a", security=files.security("role"), limits=_LIMITS)
    b = Node("b", security=files.security(file), limits=_LIMITS)
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        b.transport.set_peers({"a": a.address})
        await eventually(lambda: a.transport.counters["auth_failures"] > 3)
        assert a.hellos == []
        assert a.events == []


@pytest.mark.parametrize(
    ("dates", "fault"),
    [
        ({"not_after": datetime(2001, 1, 1, tzinfo=UTC)}, "certificate has expired"),
        ({"not_before": datetime(2099, 1, 1, tzinfo=UTC)}, "certificate is not yet valid"),
    ],
)
async def test_a_certificate_out_of_its_time_may_mean_a_wrong_clock(
    files: Files, dates: dict[str, datetime], fault: str
) -> None:
    """The log of the server that refuses it says so."""
    files.issue("late", _ROLE, **dates)
    a = Node("a", security=files.security("role"), limits=_LIMITS)
    b = Node("b", security=files.security("late"), limits=_LIMITS)
    with capture_logs() as logged:
        async with running(a, b):
            a.transport.set_peers({"b": b.address})
            await eventually(lambda: a.transport.counters["auth_failures"] > 0)
    assert a.events == b.events == []
    remedy = "renew it, or correct the clock of this server or of its peer"
    reasons = [entry["reason"] for entry in logged if entry["event"] == "peer_connection_failed"]
    # Newer versions of OpenSSL say more.
    assert any(r.startswith(f"TLS: {fault}") and r.endswith(remedy) for r in reasons), reasons


async def test_a_client_without_a_certificate_is_refused(files: Files) -> None:
    """TLS alone does not let anybody in."""
    node = Node("a", security=files.security("role"), limits=_LIMITS)
    context = ssl.create_default_context(cafile=str(files.folder / "ca.pem"))  # noqa: TID251
    context.check_hostname = False
    async with running(node):
        reader, writer = await asyncio.open_connection(
            node.address.host, node.address.port, ssl=context
        )
        with contextlib.suppress(OSError):
            while await reader.read(1000):
                pass
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
        await eventually(lambda: node.transport.counters["auth_failures"] == 1)


async def test_plain_and_tls_do_not_mix(files: Files) -> None:
    """A server without TLS is never connected to one with it."""
    a = Node("a", security=files.security("role"), limits=_LIMITS)
    b = Node("b")
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        b.transport.set_peers({"a": a.address})
        await eventually(lambda: a.transport.counters["auth_failures"] > 1)
        await eventually(lambda: b.transport.counters["oversize_frames"] > 0)
        assert a.hellos == b.hellos == []


async def test_a_tls_handshake_that_stalls_is_ended(files: Files) -> None:
    """A silent client counts as unauthenticated and is limited like the others."""
    limits = TransportLimits(handshake_s_max=FAST.handshake_s_max)
    node = Node("a", security=files.security("role"), limits=limits)
    async with running(node):
        reader, writer = await asyncio.open_connection(node.address.host, node.address.port)
        with contextlib.suppress(ConnectionError):
            assert await reader.read() == b""
        writer.close()
        await eventually(lambda: node.transport.counters["handshake_timeouts"] == 1)


async def test_reload_uses_new_files_for_new_connections(files: Files) -> None:
    """Certificates can be renewed while connections stay up."""
    security = files.security("role")
    a = Node("a", security=security, limits=_LIMITS)
    b = Node("b", security=files.security("node-b"), limits=_LIMITS)
    async with running(a, b):
        await connect(a, b)
        files.issue("role", _ROLE, "renewed.example")
        security.reload()
        assert a.is_connected(b)
        a.transport.set_peers({})
        await eventually(lambda: not b.peers()["a"].inbound)
        a.transport.set_peers({"b": b.address})
        await eventually(lambda: b.peers()["a"].inbound)
        certificate = b.transport._inbound["a"].certificate
        assert certificate is not None
        assert ("DNS", "renewed.example") in certificate["subjectAltName"]


def test_a_failed_reload_keeps_what_was_loaded(files: Files) -> None:
    """A half-written file does not take the server's identity away."""
    security = files.security("role")
    before = security.tls_context(Side.LISTENER)
    (files.folder / "role.pem").write_text("half a certifi")
    with pytest.raises(ConfigurationError, match=r"role\.pem"):
        security.reload()
    assert security.tls_context(Side.LISTENER) is before


@pytest.mark.parametrize(
    "fault", ["certificate has expired", "different CAs", "another shared key"]
)
async def test_a_handshake_that_keeps_failing_is_a_problem(files, fault, monkeypatch) -> None:
    monkeypatch.setattr("raftreg.problems.thresholds.LASTING_S", 0.0)
    if "expired" in fault:
        files.issue("foreign", _ROLE, not_after=datetime(2020, 1, 1, tzinfo=UTC))
    own, other = files.security("role"), files.security("foreign")
    if "key" in fault:
        own, other = shared_key(b"a" * 32), shared_key(b"b" * 32)
    a, b = Node("a", security=own, limits=_LIMITS), Node("b", security=other, limits=_LIMITS)
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await eventually(lambda: fault in str(list(refused_peers("a", a.transport.refusals()))))
        b.transport._security = own
        await eventually(lambda: a.is_connected(b))
        assert not a.transport.refusals()


def test_the_certificate_in_use_warns_before_its_end(files: Files) -> None:
    end = datetime(2100, 1, 1, tzinfo=UTC)
    files.issue("role", _ROLE, not_after=end)
    security = files.security("role")

    def warnings(days: int) -> list[bool]:
        found = certificate_problems("Raft", security.ends, end.timestamp() + days * 86_400)
        return [each.warning for each in found]

    files.issue("role", _ROLE)
    assert [warnings(days) for days in (-31, -7, 23)] == [[], [True], [False]]
    assert [Path(each.path).name for each in security.ends] == ["role.pem", "ca.pem"]
    security.reload()
    assert warnings(23) == []

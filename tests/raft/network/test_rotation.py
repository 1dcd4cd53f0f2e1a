"""A change of the shared key or of the CA, on open connections."""

import hashlib
import os
import ssl
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
import trustme
from structlog.testing import capture_logs

from raftreg.errors import ConfigurationError
from raftreg.raft.network.credentials import Credentials
from raftreg.raft.network.security import Security
from tests.raft.network.transport_rig import (
    PATIENT,
    Node,
    RawConnection,
    connect,
    running,
    shared_key,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

OLD, NEW = b"the old key of the cluster", b"the new key of the cluster"
#: No connection ends because it was not replaced in time.
_LENIENT = msgspec.structs.replace(PATIENT, withdrawn_s_max=3600.0)
_STRICT = msgspec.structs.replace(PATIENT, withdrawn_s_max=0.0)


class Keyed(Node):
    """Node whose key files the test changes."""

    def __init__(self, folder: Path, name: str, *keys: bytes, limits=_LENIENT) -> None:
        self._file = folder / f"{name}.key"
        self._write(*keys)
        self.security = Security.shared_key_file(self._file)
        super().__init__(name, security=self.security, limits=limits)

    def _write(self, key: bytes, next_key: bytes | None = None) -> None:
        self._file.write_bytes(key)
        Path(f"{self._file}.next").unlink(missing_ok=True)
        if next_key is not None:
            Path(f"{self._file}.next").write_bytes(next_key)

    def change(self, *keys: bytes) -> None:
        """Write the key and the next one, and reload."""
        self._write(*keys)
        self.security.reload()


class Certified(Node):
    """Node whose certificate is of the first of its CAs."""

    def __init__(self, folder: Path, name: str, *cas: trustme.CA, limits=_LENIENT) -> None:
        self._own, self._cas = folder / f"{name}.pem", folder / f"{name}-ca.pem"
        self._write(*cas)
        self.security = Security.mutual_tls(self._own, self._own, self._cas)
        super().__init__(name, security=self.security, limits=limits)

    def _write(self, *cas: trustme.CA) -> None:
        own = cas[0].issue_cert("server.dc1.raftreg")
        own.private_key_and_cert_chain_pem.write_to_path(self._own)
        self._cas.write_bytes(b"".join(ca.cert_pem.bytes() for ca in cas))

    def change(self, *cas: trustme.CA) -> None:
        """Write the CAs and a new certificate, and reload."""
        self._write(*cas)
        self.security.reload()


def _two_cas() -> list[trustme.CA]:
    return [trustme.CA(key_type=trustme.KeyType.ECDSA) for _ in range(2)]


_BOTH_MODES = pytest.mark.parametrize(
    ("kind", "make_two"), [(Keyed, lambda: [OLD, NEW]), (Certified, _two_cas)], ids=["key", "ca"]
)


async def _all_replaced(*nodes: Keyed | Certified) -> None:
    """Wait until all connections between these nodes were made with their present credentials."""

    def replaced() -> bool:
        return all(
            [each.credentials for each in node.transport._connections]
            == [node.security.credentials] * 2 * (len(nodes) - 1)
            for node in nodes
        )

    await eventually(replaced)


@_BOTH_MODES
async def test_a_change_disconnects_nobody(tmp_path: Path, kind, make_two: Callable) -> None:
    """Each step at each server replaces its connections, and no peer is reported as lost."""
    old, new = make_two()
    nodes = [kind(tmp_path, name, old) for name in "abc"]
    async with running(*nodes):
        await connect(*nodes)
        for step in ([old, new], [new, old], [new]):
            for node in nodes:
                node.change(*step)
                await _all_replaced(*nodes)
        a, b, _ = nodes
        assert a.transport.send("b", {"type": "x"})
        await eventually(lambda: b.messages == [("a", {"type": "x"})])
        assert {event for node in nodes for event, _ in node.events} == {"connected"}
        assert not any(node.transport.counters["auth_failures"] for node in nodes)
        (name,) = a.security.credentials.accepts
        shown = dict.fromkeys("abc", f"accepts {name}, uses {name}")
        await eventually(lambda: a.transport.credentials == shown)


@_BOTH_MODES
async def test_a_server_that_was_left_behind_is_shut_out(
    tmp_path: Path, kind, make_two: Callable
) -> None:
    """Both connections end, the log names the next step, and that step lets it in again."""
    old, new = make_two()
    a, b = kind(tmp_path, "a", old, limits=_STRICT), kind(tmp_path, "b", old)
    with capture_logs() as logged:
        async with running(a, b):
            await connect(a, b)
            a.change(new)
            await eventually(lambda: not a.transport.hellos() and not b.transport.hellos())
            await eventually(lambda: any("is being changed" in e.get("reason", "") for e in logged))
            b.change(old, new) if kind is Keyed else b.change(new, old)
            await eventually(lambda: a.is_connected(b) and b.is_connected(a))


async def test_a_certificate_that_comes_too_early_breaks_nothing(tmp_path: Path) -> None:
    """The peer does not trust the new CA yet: the connections stay, and the log says why."""
    old, new = _two_cas()
    a, b = (Certified(tmp_path, name, old, limits=_STRICT) for name in "ab")
    with capture_logs() as logged:
        async with running(a, b):
            await connect(a, b)
            a.change(new, old)
            await eventually(lambda: b.transport.counters["auth_failures"] > 3)
            await eventually(lambda: any("trust both CAs" in e.get("reason", "") for e in logged))
            b.change(old, new)
            await _all_replaced(a, b)
            assert {event for event, _ in a.events + b.events} == {"connected"}


@pytest.mark.parametrize("key", [OLD, NEW])
async def test_two_keys_reach_a_server_with_either(tmp_path: Path, key: bytes) -> None:
    """A dialler that knows nothing of its peer tries both."""
    a, b = Keyed(tmp_path, "a", OLD, NEW), Keyed(tmp_path, "b", key)
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await eventually(lambda: a.is_connected(b))


async def test_a_peer_that_replaces_no_connection_loses_it(tmp_path: Path) -> None:
    node = Keyed(tmp_path, "a", OLD, NEW, limits=_STRICT)
    async with running(node), RawConnection.dial(node) as raw:
        await raw.join("b", OLD)
        await eventually(lambda: node.transport.credentials.get("b") == "unknown")
        node.change(NEW)
        assert await raw.is_hung_up()


async def test_a_connection_that_awaits_its_replacement_ends_with_its_peer(tmp_path: Path) -> None:
    """It is closed like any other when the peer is no longer wanted."""
    a, b = Keyed(tmp_path, "a", OLD), Keyed(tmp_path, "b", OLD)
    async with running(a, b):
        await connect(a, b)
        a.change(NEW)
        await eventually(lambda: a.transport.counters["auth_failures"] > 3)
        a.transport.set_peers({})
        assert not a.is_connected(b)
        await eventually(lambda: not b.peers()["a"].inbound)


@pytest.mark.parametrize(
    "content", [OLD + b"\n" + NEW + b"\n", OLD + b"\r\n" + NEW + b"\r\n", bytes(range(256))]
)
async def test_a_whole_file_is_one_key(tmp_path: Path, content: bytes) -> None:
    """Only white space at its ends does not count."""
    a = Keyed(tmp_path, "a", content)
    b = Node("b", security=shared_key(content.strip()))
    async with running(a, b):
        await connect(a, b)
    assert set(a.security.credentials.accepts).isdisjoint(Credentials.of_keys([OLD, NEW]).accepts)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_a_key_with_a_byte_order_mark_fits_both_of_its_readings(
    tmp_path: Path, encoding: str
) -> None:
    """The mark may be part of the key that peers have, or only a trace of an editor."""
    content = f"{OLD.decode()}\r\n".encode(encoding)
    for key in (content.strip(), OLD):
        for names in ("ab", "ba"):  # each side dials once
            saved = Keyed(tmp_path, names[0], content)
            other = Node(names[1], security=shared_key(key))
            async with running(saved, other):
                await connect(saved, other)
    assert saved.security.credentials.uses == Credentials.of_keys([content.strip()]).uses


def test_a_file_that_cannot_be_used_changes_no_key(tmp_path: Path) -> None:
    """The error names the file."""
    (tmp_path / "key").write_bytes(OLD)
    security = Security.shared_key_file(tmp_path / "key")
    (tmp_path / "key").write_bytes(NEW)
    (tmp_path / "key.next").write_bytes(b"short")
    with pytest.raises(ConfigurationError, match=r"key\.next has 5 bytes"):
        security.reload()
    assert security.credentials == Credentials.of_keys([OLD])


def test_a_key_from_a_pipe_outlasts_a_reload() -> None:
    """A shell gives such a file for `--encrypt-key-file <(command)`."""
    reading, writing = os.pipe()
    os.write(writing, OLD)
    os.close(writing)
    with os.fdopen(reading):
        security = Security.shared_key_file(Path(f"/dev/fd/{reading}"))
        security.reload()
    assert security.credentials == Credentials.of_keys([OLD])


def test_the_fingerprint_of_a_ca_is_the_start_of_its_sha_256() -> None:
    """So `openssl x509 -fingerprint -sha256` shows it, too."""
    cas = _two_cas()
    pems = [ca.cert_pem.bytes() for ca in cas]
    names = [hashlib.sha256(ssl.PEM_cert_to_DER_cert(p.decode())).hexdigest()[:8] for p in pems]
    own = cas[1].issue_cert("a").private_key_and_cert_chain_pem.bytes()
    assert Credentials.of_certificates(b"".join(pems), own) == Credentials(tuple(names), names[1])
    assert Credentials.of_certificates(pems[0], own) == Credentials((names[0],), "")


@pytest.mark.parametrize("value", [None, 7, {"accepts": 7}, {"accepts": [b"x"]}])
def test_invalid_credentials_in_a_hello_are_unknown(value: object) -> None:
    """They do not stop this server."""
    assert str(Credentials.of_hello({"credentials": value})) == "unknown"

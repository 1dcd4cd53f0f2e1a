"""Keeps a second process with the id of a server out of the cluster (ADR 5).

A clone, which runs on a copied data directory, has the id of its original. Hellos tell the two
apart by these fields:

- `run`: random id of the process.
- `peers`: advertised addresses of the processes that the sender is connected to, by server id. Two
  servers that have reached different processes notice it, and one of them disconnects its process.
- `rivals`: processes that the sender has refused lately, by run; see `Rival`.
- `outlived`: runs of the sender's own rivals, repeated from the hellos of its peers.
- `copy`: the sender knows that it is a clone.

A refused process may be a restart whose former connection is still half open. So only an answer
proves a clone, and no clock: a process that repeats the run of its rival was alive after the rival
had started. The clone then marks its data directory and never takes part again, since it lacks what
the original has acknowledged.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec
import structlog

from raftreg.raft.network.peer_errors import Refused
from raftreg.raft.network.peers import Address, TransportLimits
from raftreg.raft.network.transport import PeerTransport
from raftreg.raft.node_runner import NodeRunner
from raftreg.raft.storage.disk import Disk

log = structlog.get_logger(__name__)

Hello = Mapping[str, Any]

COPIED_FILE: Final = "copied"
_RIVALS_MAX: Final = 16
REMEDY: Final = (
    "stop the copy; to make it a server of its own, move its raft directory away and give it "
    "another name"
)


class Rival(msgspec.Struct, frozen=True, kw_only=True):
    """Process that was refused because of another one with its server id.

    Attributes:
        id: The server id.
        address: Raft address of the refused process.
        kept: Run of the other process; "" if this server is not connected to it.
        proved: The other process has repeated the run of the refused one.
        reported: This is no restart: it is proved, evident, or has lasted too long.
    """

    id: str
    address: str
    kept: str
    proved: bool
    reported: bool


class _Fields(msgspec.Struct, frozen=True):
    """Fields of a hello about clones; see the module."""

    run: str = ""
    peers: dict[str, str] = {}
    rivals: dict[str, Rival] = {}
    outlived: list[str] = []
    copy: bool = False


class ServerClones:
    """Refuses and reports clones of servers, and notices if this server is one.

    Args:
        run: Random id of this process.
        disk: The data directory.
        transport: Connections to the other servers.
        runner: Runs this server's node.
        limits: Limits of the transport.

    Attributes:
        is_clone: This server must not process any message.
    """

    def __init__(
        self,
        run: str,
        disk: Disk,
        transport: PeerTransport,
        runner: NodeRunner,
        limits: TransportLimits,
    ) -> None:
        self.is_clone = COPIED_FILE in disk.list()
        self._run = run
        self._disk = disk
        self._transport = transport
        self._runner = runner
        self._node = runner.node
        self._limits = limits
        self._rivals: dict[str, Rival] = {}
        #: Times of the first and the last refusal, by run.
        self._refused_s: dict[str, tuple[float, float]] = {}
        self._logged: set[str] = set()
        if self.is_clone:
            self._log(run, self._node.server.id, self._node.server.address)

    def hello_fields(self) -> dict[str, Any]:
        """Return this server's fields for its hello."""
        transport = self._transport
        peers = {
            peer: _advertised(hello)
            for peer, hello in transport.hellos().items()
            if transport.connected(peer)
        }
        outlived = sorted({run for run, rival in self._known() if rival.kept == self._run})
        fields = _Fields(self._run, peers, self._rivals, outlived[:_RIVALS_MAX], self.is_clone)
        return dict(msgspec.to_builtins(fields))

    def addresses(self) -> dict[str, list[str]]:
        """Return the addresses of the clones that this server or a peer reports, by server id."""
        found: dict[str, set[str]] = {}
        for _, rival in self._known():
            if rival.reported:
                found.setdefault(rival.id, set()).add(rival.address)
        return {server_id: sorted(addresses) for server_id, addresses in found.items()}

    def refusal(self, hello: Hello) -> str | None:
        """Return why a process is refused, and note it as a rival; None to accept it."""
        run, is_own_id = _fields(hello).run, hello["id"] == self._node.server.id
        kept = self._transport.hellos().get(hello["id"])
        if run == self._run:
            return None
        if is_own_id or _fields(hello).copy:
            # A member that hears no leader may itself be the clone, and must not blame the other.
            if not (is_own_id and self._node.configuration.servers and not self._node.leader_id):
                self._note(hello, kept, evident=True)
            return f"two processes have the id of server {hello['name']!r}: {REMEDY}"
        if _fields(kept).run != run if kept else self._elsewhere(hello):
            self._note(hello, kept, evident=False)
            return f"another process with the id of server {hello['name']!r} is still connected"
        return None

    def on_hello(self, hello: Hello) -> None:
        """Act on what an accepted hello says about clones.

        Raises:
            OSError: This server is a clone, and its data directory can't be marked.
        """
        own = _fields(hello).rivals.get(self._run)
        if own and own.reported:
            self._log(self._run, own.id, own.address)
        # A server that hears a leader is the one that counts, whatever a copied cluster says.
        if own and own.proved and not self.is_clone and self._node.leader_id is None:
            self.is_clone = True
            self._disk.write_durably(COPIED_FILE, b"")
        for peer, kept in self._transport.hellos().items():
            if self._must_yield(kept):
                reason = f"a peer is connected to another process of server {kept['name']!r}"
                self._transport.disconnect(peer, Refused(reason))

    def sweep(self) -> None:
        """Forget the rivals that have gone, and log new ones. To be called about every second."""
        oldest_s = self._runner.now() - self._limits.idle_s - self._limits.silence_s_max
        for run, (_, last_s) in list(self._refused_s.items()):
            if last_s < oldest_s:
                del self._rivals[run], self._refused_s[run]
        reported = {run: rival for run, rival in self._known() if rival.reported}
        self._logged &= {self._run, *reported}
        for run, rival in reported.items():
            self._log(run, rival.id, rival.address)

    def _known(self) -> Iterator[tuple[str, Rival]]:
        """Yield run and rival for each refusal by this server and its peers."""
        yield from self._rivals.items()
        for hello in self._transport.hellos().values():
            yield from _fields(hello).rivals.items()

    def _elsewhere(self, hello: Hello) -> set[str]:
        """Return the other addresses at which members are connected to the server of a hello."""
        claims = (
            _fields(theirs).peers.get(hello["id"])
            for peer, theirs in self._transport.hellos().items()
            if self._node.configuration.get(peer) is not None
        )
        return {address for address in claims if address} - {_advertised(hello)}

    def _must_yield(self, hello: Hello) -> bool:
        """Return True if a member is connected to a process with a better claim to a server id.

        All servers rank alike: first the address in the configuration, then the lowest one.
        """
        member, own = self._node.configuration.get(hello["id"]), _advertised(hello)
        configured = member.address if member is not None else ""
        return own != min({own, *self._elsewhere(hello)}, key=lambda at: (at != configured, at))

    def _note(self, hello: Hello, kept: Hello | None, *, evident: bool) -> None:
        """Store a refusal. `kept` is the hello of the connected process, if there is one."""
        run, now_s = _fields(hello).run, self._runner.now()
        if run not in self._rivals and len(self._rivals) >= _RIVALS_MAX:
            return
        first_s, _ = self._refused_s.get(run, (now_s, now_s))
        self._refused_s[run] = (first_s, now_s)
        address = _advertised(hello)
        if address in {self._node.server.address, kept and _advertised(kept)}:
            # The settings were copied, too.
            address = str(Address(Address.parse(hello["remote"], 0).host, hello["port"]))
        proved = kept is not None and run in _fields(kept).outlived
        self._rivals[run] = Rival(
            id=hello["id"],
            address=address,
            kept=_fields(kept).run if kept else "",
            proved=proved,
            reported=proved or evident or now_s - first_s > 2 * self._limits.silence_s_max,
        )

    def _log(self, run: str, server_id: str, address: str) -> None:
        """Log a clone, once for each process."""
        if run in self._logged:
            return
        self._logged.add(run)
        server = self._node.configuration.get(server_id)
        log.error(
            "server_copied",
            server=server.name if server is not None else server_id,
            copy_at=address,
            this_is_the_copy=run == self._run,
            remedy=REMEDY,
        )


def _fields(hello: Hello) -> _Fields:
    """Return the fields of a hello; the defaults if any is invalid."""
    try:
        return msgspec.convert(hello, _Fields)
    except msgspec.ValidationError:
        return _Fields()


def _advertised(hello: Hello) -> str:
    return str(Address(hello["host"], hello["port"]))

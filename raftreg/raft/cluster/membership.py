"""Configuration of a cluster: its servers and feature level, and the rules for changing them.

Changes follow the Raft dissertation (Ongaro 2014, section 4.1): a configuration is in force as soon
as it is in the log, the next one may differ by one voter, and only after the current one is
committed. New servers start as non-voters (section 4.2.1).

The feature level is part of the configuration and rises by the same kind of change. A server that
is too old for the new level therefore cannot join at the same moment.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import cached_property

import msgspec

from raftreg.decoding import MsgpackDecoder
from raftreg.errors import InvalidRequest, NotFound
from raftreg.raft.api import Server

SERVERS_MAX = 32


class Configuration(msgspec.Struct, frozen=True, omit_defaults=True, dict=True):
    """Servers of a cluster, in order of their ids, and its feature level."""

    servers: tuple[Server, ...] = ()
    level: int = 0

    @classmethod
    def of(cls, servers: Iterable[Server], level: int = 0) -> Configuration:
        """Create a configuration with its servers in order of their ids."""
        return cls(tuple(sorted(servers, key=lambda server: server.id)), level)

    def get(self, server_id: str) -> Server | None:
        """Return the server with this id, or None."""
        return next((server for server in self.servers if server.id == server_id), None)

    def voters(self) -> frozenset[str]:
        """Return the ids of the servers that count for a majority."""
        return self._voters

    @cached_property
    def _voters(self) -> frozenset[str]:
        return frozenset(server.id for server in self.servers if server.voter)

    def non_voters(self) -> frozenset[str]:
        """Return the ids of the servers that only receive the log."""
        return frozenset(server.id for server in self.servers if not server.voter)

    def with_server(self, server: Server) -> Configuration:
        """Return a configuration in which `server` is added, or replaced if its id exists.

        Raises:
            InvalidRequest: There are `SERVERS_MAX` servers, or the name belongs to another id.
        """
        others = [known for known in self.servers if known.id != server.id]
        if len(others) >= SERVERS_MAX:
            raise InvalidRequest(f"a cluster holds at most {SERVERS_MAX} servers")
        clash = next((known for known in others if known.name == server.name), None)
        if clash is not None:
            raise InvalidRequest(
                f"server name {server.name!r} belongs to {clash.id} at {clash.address}: "
                "remove that server first"
            )
        return Configuration.of([*others, server], self.level)

    def described(self, running: Iterable[Server]) -> Configuration:
        """Return a configuration with the names and addresses that running members have now.

        Members may exchange their names. A member keeps its former name while another member has
        or wants the new one.
        """
        told = {server.id: server for server in running}
        names = {known.id: told.get(known.id, known).name for known in self.servers}
        while len(uses := Counter(names.values())) < len(names):
            names |= {known.id: known.name for known in self.servers if uses[names[known.id]] > 1}
        servers = (
            Server(
                id=known.id,
                name=names[known.id],
                address=told.get(known.id, known).address,
                voter=known.voter,
            )
            for known in self.servers
        )
        return Configuration.of(servers, self.level)

    def replaced_by(
        self, new: Server, expect: int, is_present: Callable[[str], bool]
    ) -> Server | None:
        """Return the missing member whose place a new server takes; None if the cluster grows.

        That member has the name of the new server, or else its address. A container may have
        neither: it replaces the only missing member of a cluster that has its expected size.

        Args:
            new: A server without data.
            expect: Number of servers in its settings; 0 if it only joins.
            is_present: Returns whether the member with an id is connected.
        """
        if named := [known for known in self.servers if known.name == new.name]:
            return None if is_present(named[0].id) else named[0]
        missing = [known for known in self.servers if not is_present(known.id)]
        if len(missing) == 1 and 0 < expect <= len(self.servers):
            return missing[0]
        return next((known for known in missing if known.address == new.address), None)

    def without(self, server_id: str) -> Configuration:
        """Return a configuration without a server.

        Raises:
            NotFound: There is no such server.
            InvalidRequest: It is the last voter.
        """
        if self.get(server_id) is None:
            raise NotFound(f"no server with id {server_id!r} in the configuration")
        if self.voters() == {server_id}:
            raise InvalidRequest("the last voter can't be removed")
        others = (server for server in self.servers if server.id != server_id)
        return Configuration.of(others, self.level)

    def at_level(self, level: int) -> Configuration:
        """Return the same servers with another feature level."""
        return msgspec.structs.replace(self, level=level)

    def majority(self) -> int:
        """Return the number of voters that form a majority."""
        return len(self.voters()) // 2 + 1


def voters_changed(before: Configuration, after: Configuration) -> int:
    """Return the number of voters that differ; a change may add or remove at most one."""
    return len(before.voters() ^ after.voters())


#: First byte of a msgpack array with one item. Stored configurations without a level are bare maps.
_LEVELLED = b"\x91"

_encoder = msgspec.msgpack.Encoder()
_decoder = MsgpackDecoder[Configuration](Configuration)


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode a configuration as a msgpack map, inside an array if it has a feature level."""
    head = _LEVELLED if configuration.level else b""
    return head + _encoder.encode(configuration)


def decode_configuration(data: bytes) -> Configuration:
    """Decode a configuration.

    Raises:
        msgspec.DecodeError: The data is not a valid configuration.
    """
    return _decoder.decode(data.removeprefix(_LEVELLED))

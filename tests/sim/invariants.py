"""Invariants of a simulated cluster, checked after every step.

The first five are the properties in figure 3 of the Raft paper (Ongaro and Ousterhout 2014):
election safety, leader append-only, log matching, leader completeness, state machine safety. The
others are guarantees of raftreg: acknowledgements and votes are on disk before they are sent, a
commit is durable on a majority, configurations change one by one, and requests take effect once.
`reads.py` and `log_model.py` have the rules of reads and of cluster time. Each rule is checked
where it is broken: the damage that a client would see needs much rarer schedules.
"""

from collections import Counter
from typing import TYPE_CHECKING, Any

from raftreg.raft.api import Role
from raftreg.raft.cluster.membership import Configuration
from tests.sim.log_model import DRIFT, Entry, Stamps
from tests.sim.reads import ReadRules
from tests.sim.scheduler import Violation
from tests.sim.states import Rare

if TYPE_CHECKING:
    from tests.sim.server import SimServer
    from tests.sim.world import World


class Invariants:
    """Record of a run, and the checks of each step."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.leaders: dict[int, str] = {}
        self.votes: dict[tuple[str, int], str] = {}
        self.entries: dict[tuple[int, int], Entry] = {}  # by index and term
        self.reads = ReadRules(world)
        self.commit_max = 1
        self.had_sole_voter = False
        #: Commands that may only be appended in one term.
        self.only_in_term: dict[bytes, int] = {}
        self._first_configuration: Configuration | None = None
        self._stamps = Stamps()
        self._requests: set[tuple[str, int]] = set()
        #: (server, term) -> term and index of its last entry when it voted.
        self._voted_with: dict[tuple[str, int], tuple[int, int]] = {}
        #: (server, term) -> highest index that it has acknowledged.
        self._acknowledged_max: Counter[tuple[str, int]] = Counter()
        #: server -> index and term of its last durable entry.
        self._durable: dict[str, tuple[int, int]] = {}
        #: applied index -> summary of the replicated state.
        self._states: dict[int, object] = {}
        #: index -> (term of the entry, lowest term in which it was seen committed).
        self.committed: dict[int, tuple[int, int]] = {}
        self.history: list[bytes] = []
        self.positions: dict[bytes, int] = {}
        self.acked: dict[bytes, int] = {}
        self.refused: set[bytes] = set()
        self._seen_max = 0
        self.reads_done = 0

    # --- the log

    def appended(self, name: str, index: int, term: int, prev_term: int, command: bytes) -> None:
        """Log matching: equal index and term mean equal entries, there and at all lower indexes."""
        known = self.entries.get((index, term))
        if known is None:
            before = self.entries.get((index - 1, prev_term), Entry())
            entry = before.followed_by(index, prev_term, command, self._world.scheduler.now)
            self.entries[index, term] = entry
            if entry.changed_at == index:
                self._changed(self._world.servers[name], before, entry, term)
        elif (known.prev_term, known.command) != (prev_term, command):
            raise Violation(f"{name} appended another entry {index} of term {term}")

    def replacing(self, name: str, index: int, term: int) -> None:
        """Note that an entry or snapshot is stored. Only a conflict may remove durable entries."""
        journal = self._world.servers[name].journal
        if journal.term_at(index) == term or index < journal.first_index:
            return
        self._durable.pop(name, None)
        if index <= journal.last_index:
            self._world.reached(Rare.TRUNCATED, name)
            if any(at >= index for at, _ in journal.config_entries()):
                self._world.reached(Rare.CHANGE_UNDONE, name)

    def _changed(self, leader: SimServer, before: Entry, entry: Entry, term: int) -> None:
        """One voter changes at a time, and only after a commit in the leader's term."""
        old, new = leader.node.configuration, entry.configuration
        commit = leader.node._engine.commit_index
        if commit < before.changed_at or leader.journal.term_at(commit) != term:
            raise Violation(
                f"{leader.name} changed the configuration too early, at commit {commit}"
            )
        self._first_configuration = self._first_configuration or old
        voters = new.voters()
        if len(old.voters() ^ voters) > 1 or leader.name not in voters or new.level < old.level:
            raise Violation(f"{leader.name} changed the configuration from {old} to {new}")
        self.had_sole_voter |= len(voters) == 1
        self._world.reached(Rare.CHANGED, leader.name)

    def observe(self, server: SimServer) -> None:
        """Check a server after it did something."""
        node = server.node
        if node is None:
            return
        engine = node._engine
        term, commit, leads = engine.term, engine.commit_index, engine.role is Role.LEADER
        if term < server.term_seen or commit < server.commit_seen:
            raise Violation(
                f"{server.name} went back: term {server.term_seen} to {term}, "
                f"commit {server.commit_seen} to {commit}"
            )
        self._check_log(server)
        self._check_state(server)
        if engine.voted_for and (server.name, term) not in self._voted_with:
            self._check_vote(server, term, engine.voted_for)
        if leads:
            self._check_leader(server, term)
        if commit > server.commit_seen:
            self._committed(server, commit, term, self.leaders.get(term) == server.name)
        server.term_seen, server.commit_seen = term, commit
        server.configuration_seen = node.configuration

    def _check_log(self, server: SimServer) -> None:
        """Durable entries stay, also over a crash, and the newest configuration is in force."""
        name, journal, node = server.name, server.journal, server.node
        index, term = self._durable.get(name, (0, 0))
        if index >= journal.first_index and journal.term_at(index) != term:
            raise Violation(f"{name} lost its durable entry {index} of term {term}")
        if (durable := journal.durable_index) > index:
            self._durable[name] = (durable, journal.term_at(durable))
        self._check_configuration(name, node.configuration, journal.last_index, journal.last_term)
        if (meta := node._compaction.newest) is not None:
            self._check_configuration(name, node._compaction.configuration, meta.index, meta.term)

    def _check_configuration(self, name: str, used: Configuration, index: int, term: int) -> None:
        if (entry := self.entries.get((index, term))) is not None:
            # A server that joins has none until its log has one.
            right = entry.configuration or (used.servers and self._first_configuration)
            if right and used != right:
                raise Violation(f"{name} uses {used} at index {index}; its log has {right}")

    def _check_state(self, server: SimServer) -> None:
        """Only committed entries are applied, and one applied index means one state."""
        node, name = server.node, server.name
        applied, commit = node._engine.applied_index, node._engine.commit_index
        if not applied <= commit <= server.journal.last_index:
            raise Violation(f"{name} applied {applied} or committed {commit} beyond its log")
        if applied != server.applied_seen:
            server.applied_seen = applied
            requests = node.state._requests._proposers.values()
            state = (node._machine.summary(), sum(it.floor + len(it.results) for it in requests))
            if (known := self._states.setdefault(applied, state)) != state:
                raise Violation(f"{name} has the state {state} at index {applied}, others {known}")

    def _check_vote(self, server: SimServer, term: int, candidate: str) -> None:
        """A vote goes to a log that is at least as complete as that of the voter."""
        own = (server.journal.last_term, server.journal.last_index)
        self._voted_with[server.name, term] = own
        if (
            candidate == server.name
            and candidate
            not in server.configuration_seen.voters() | server.node.configuration.voters()
        ):
            raise Violation(f"{candidate} stands for election without a vote")
        if own > (theirs := self._voted_with.get((candidate, term), own)):
            raise Violation(f"{server.name} with the log {own} voted for {candidate} with {theirs}")

    def _check_leader(self, server: SimServer, term: int) -> None:
        """A leader counts only the acknowledgements of its term."""
        if server.name != self.leaders.get(term):
            self._new_leader(server, term)
            self._check_election(server, term)
        for peer, index in server.node._engine._SyncObj__raftMatchIndex.items():
            if index > self._acknowledged_max[peer.id, term]:
                raise Violation(f"{server.name} counts {peer.id} for entry {index} without an ack")

    def _check_election(self, server: SimServer, term: int) -> None:
        """A leader is a voter, and has the votes of a majority."""
        name, voters, reached = server.name, server.node.configuration.voters(), self._world.reached
        votes = {name} | {voter for voter in voters if self.votes.get((voter, term)) == name}
        if name not in voters or len(votes) * 2 <= len(voters):
            raise Violation(f"{name} leads term {term} by {sorted(votes)} of {sorted(voters)}")
        self.had_sole_voter |= len(voters) == 1
        reached(Rare.ELECTED, name)
        if server.journal.begins_with_stubs:
            reached(Rare.ELECTED_WITH_STUBS, name)
        if not server.node.configuration_tracker.committed:
            reached(Rare.ELECTED_DURING_CHANGE, name)

    def _new_leader(self, server: SimServer, term: int) -> None:
        """Election safety and leader completeness."""
        first = self.leaders.setdefault(term, server.name)
        if first != server.name:
            raise Violation(f"{first} and {server.name} both lead term {term}")
        self._world.note(f"{server.name} leads term {term}")
        journal = server.journal
        for index, (entry_term, seen_in) in self.committed.items():
            if seen_in < term and index >= journal.first_index:
                found = journal.term_at(index)
                if found != entry_term:
                    raise Violation(
                        f"{server.name} leads term {term} without the committed entry {index} of "
                        f"term {entry_term} (its own: {found})"
                    )

    def _committed(self, server: SimServer, commit: int, term: int, leads: bool) -> None:
        """State machine safety in the log; a leader's commit is on a majority."""
        journal = server.journal
        before = self.committed.get(commit)
        if commit > self.commit_max and not leads:
            raise Violation(f"{server.name} committed {commit}, leaders only {self.commit_max}")
        for index in range(max(server.commit_seen + 1, journal.first_index), commit + 1):
            entry_term = journal.term_at(index) or 0
            known, seen_in = self.committed.get(index, (entry_term, term))
            if known != entry_term:
                raise Violation(
                    f"{server.name} committed entry {index} of term {entry_term}, "
                    f"others that of term {known}"
                )
            self.committed[index] = (known, min(seen_in, term))
            if index > self.commit_max:
                self._first_committed(index, known)
        # What a leader of an earlier term committed needs no proof of this one.
        proved = before is not None and before[1] < term
        if leads and server.commit_seen and server.term_seen == term and not proved:
            self._check_majority(server, commit, term)

    def _first_committed(self, index: int, term: int) -> None:
        self.commit_max, entry = index, self.entries[index, term]
        if (batch := entry.batch()) is None:
            return
        self._stamps.committed(index, term, batch.time_ms, entry.at)
        for proposal in batch.proposals:
            self._command_committed(proposal.command, term, entry.at)
            if (proposal.proposer, proposal.sequence) in self._requests:
                self._world.reached(Rare.REPEATED)
            self._requests.add((proposal.proposer, proposal.sequence))

    def _command_committed(self, command: bytes, term: int, _appended_at: float) -> None:
        if self.only_in_term.get(command, term) != term:
            raise Violation(f"{command!r} of another term was appended in term {term}")

    def _check_majority(self, server: SimServer, commit: int, term: int) -> None:
        entry_term = server.journal.term_at(commit)
        if entry_term != term:
            raise Violation(
                f"{server.name} in term {term} committed up to entry {commit} of term "
                f"{entry_term}: only an entry of its own term decides (section 5.4.2)"
            )
        assert server.node is not None
        voters = server.node.configuration.voters()
        holders = sum(self._world.holds(name, commit, term) for name in voters)
        if holders * 2 <= len(voters):
            raise Violation(
                f"{server.name} committed {commit}, durable on {holders} of {len(voters)} voters"
            )

    # --- messages that promise something

    def sending(self, source: str, target: str, message: dict[str, Any]) -> None:
        """Promises of a message are on disk; a server votes once per term."""
        match message["type"]:
            case "response_vote":
                self._voted(source, message["term"], target)
                self._world.reached(Rare.VOTED, source)
            case "request_vote":
                self._voted(source, message["term"], source)
            case "next_node_idx" if message["success"]:
                self._acknowledged(self._world.servers[source], message)
            case "pre_vote_reply" if message["granted"] and self._world.servers[source].node.leads:
                raise Violation(f"the leader {source} agrees to be deposed by {target}")
            case "read_echo" | "read_request":
                self.reads.echoed(source, target, message["term"])
            case "read_reply":
                self.reads.count_echoes(
                    source, self._world.servers[source].journal.getCurrentTerm()
                )

    def _voted(self, name: str, term: int, candidate: str) -> None:
        if not self._world.servers[name].journal.has_stored_vote(term, candidate):
            raise Violation(f"{name} sent its vote of term {term} before it was on disk")
        first = self.votes.setdefault((name, term), candidate)
        if first != candidate:
            raise Violation(f"{name} voted for {first} and {candidate} in term {term}")

    def recovered(self, name: str, term: int, voted_for: str | None) -> None:
        """A restarted server knows its last vote."""
        for key in self._voted_with.keys() - self.votes.keys():
            if key[0] == name and (key[1], voted_for is None) > (term, False):
                del self._voted_with[key]  # lost before it was sent
        given = [at for voter, at in self.votes if voter == name]
        if not given:
            return
        last, candidate = max(given), self.votes[name, max(given)]
        if term < last or (term == last and voted_for != candidate):
            raise Violation(
                f"{name} voted for {candidate} in term {last}, and came back in term {term} with "
                f"its vote for {voted_for}"
            )

    def _acknowledged(self, server: SimServer, message: dict[str, Any]) -> None:
        journal, upto = server.journal, message["next_node_idx"] - 1
        key = (server.name, message["term"])
        self._acknowledged_max[key] = max(self._acknowledged_max[key], upto)
        # One of an older term may be about entries that were replaced since.
        if journal.getCurrentTerm() == message.get("term") and journal.durable_index < upto:
            raise Violation(
                f"{server.name} acknowledged {upto}, durable up to {journal.durable_index}"
            )

    # --- the state machine

    def applied(self, name: str, position: int, command: bytes) -> None:
        """All servers apply the same commands in the same order, each one once."""
        if position < len(self.history):
            if self.history[position] != command:
                raise Violation(
                    f"{name} applied {command!r} at {position}, others {self.history[position]!r}"
                )
            return
        if command in self.positions:
            raise Violation(f"{name} applied {command!r} twice")
        if command in self.refused:
            raise Violation(f"{command!r} was said not to happen, and {name} applied it")
        self.positions[command] = position
        self.history.append(command)

    def stamped(self, name: str, before_ms: int, time_ms: int) -> None:
        """Cluster time neither decreases nor runs ahead of the fastest clock."""
        if time_ms < before_ms:
            raise Violation(f"{name}: cluster time went back from {before_ms} to {time_ms}")
        elapsed_ms = (self._world.scheduler.now - self._world.began) * 1000
        if time_ms > elapsed_ms * (1 + DRIFT) + 1:
            raise Violation(f"{name}: cluster time {time_ms} ms after {elapsed_ms:.0f} ms")

    # --- clients

    def write_acked(self, command: bytes, result: int) -> None:
        """Record that a client's write was confirmed."""
        if not isinstance(result, int):
            raise Violation(f"the result of {command!r} was forgotten while a client waited")
        if result > len(self.history) or self.history[result - 1] != command:
            raise Violation(f"{command!r} was acknowledged with another's result")
        self.acked[command] = result
        self._seen_max = max(self._seen_max, result)

    def write_refused(self, command: bytes) -> None:
        """Record that a client's write has not taken effect and never will."""
        if command in self.positions:
            raise Violation(f"{command!r} was applied and then said not to happen")
        self.refused.add(command)

    def must_see(self) -> int:
        """Return the number of commands that a read starting now must include."""
        return self._seen_max

    def read_answered(self, name: str, must_see: int, seen: int) -> None:
        """Reads are linearizable: they include all writes acknowledged or read before them."""
        self.reads_done += 1
        if seen < must_see:
            raise Violation(f"stale read at {name}: {seen} commands, {must_see} were known before")
        self._seen_max = max(self._seen_max, seen)

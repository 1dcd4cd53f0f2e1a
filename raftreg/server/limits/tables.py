"""The limits at which tables refuse new rows, and the rule that reports them in time. Pure."""

import heapq
import shlex
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import accumulate, islice
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftreg.core.access import host_writes, invitation_writes
from raftreg.core.access import writes as access
from raftreg.core.access.invitations import Standing
from raftreg.core.config.entries import ENTRIES_MAX, SERVICE_INTENTIONS
from raftreg.core.config.entries.access import SOURCES_MAX
from raftreg.core.datacenters.records import DATACENTERS_MAX
from raftreg.core.limits import rules
from raftreg.core.limits.row_limits import object_bytes
from raftreg.core.login import writes as login
from raftreg.core.prepared_queries.operations import QUERIES_MAX
from raftreg.mesh.rollout.entries import stored_rollouts
from raftreg.problems import Found, Problem
from raftreg.problems.thresholds import WARNING_SHARE, is_near
from raftreg.raft.cluster.membership import SERVERS_MAX
from raftreg.server.problems.rule import Moment
from raftreg.server.rollout.json import ROLLOUTS_MAX

#: Owners that are reported for one limit, the fullest first.
OWNERS_SHOWN_MAX: Final = 5
_STEP_ROWS: Final = 64
_ACL: Final = (("acl", ""),)

#: Counts with their owners; the owner "" is the cluster. Counts far below the limit may be missing.
Counts = Iterable[tuple[str, int]]


class Limit(NamedTuple):
    """A limit of a table.

    Attributes:
        problem: Its template. `{count}` becomes "80 of at most 100", and `{owner}` the name of
            the host, service or auth method whose rows are counted.
        room_min: Room that a usual write needs. With less, the table is full.
    """

    count_max: int
    counts: Callable[[Moment], Counts]
    problem: Problem
    room_min: int = 1

    def problem_at(self, owner: str, count: int) -> Problem:
        """Return the warning for a count; a problem if the table is full."""
        template = self.problem
        fact = template.fact.format(owner=owner, count=f"{count:,} of at most {self.count_max:,}")
        is_full = count + self.room_min > self.count_max
        return replace(
            template,
            fact=f"{fact} {'Further' if is_full else 'At the limit, further'} ones are refused.",
            remedy=template.remedy.format(owner=shlex.quote(owner)),
            subject=template.subject.format(owner=owner),
            reads=tuple((kind, name.format(owner=owner)) for kind, name in template.reads),
            warning=not is_full,
        )


def _of_cluster(count_max: int, count: Callable[[Moment], int], problem: Problem) -> Limit:
    return Limit(count_max, lambda now: [("", count(now))], problem)


def _of_each(
    kind: str, resource: str, count_max: int, counts: Callable[[Moment], Counts], problem: Problem
) -> Limit:
    reads = _ACL if resource == "acl" else ((resource, "{owner}"),)
    return Limit(count_max, counts, replace(problem, subject=kind + " {owner}", reads=reads))


_of_host = partial(_of_each, "host", "node")
_of_service = partial(_of_each, "service", "intention")
_of_method = partial(_of_each, "auth-method", "acl")


def _intentions(size: Callable[[Mapping[str, list[object]]], int], now: Moment) -> Counts:
    return ((row.name, size(row.body)) for row in now.state.config.of_kind(SERVICE_INTENTIONS))


def _invitations(now: Moment) -> Counts:
    rows, now_ms = list(now.state.invitations.values()), int(now.wall_s * 1000)
    # Only a person's invitation can have a token, and looking for that is slow.
    return _total(
        not invitation_writes.is_replaceable(now.state, row, now_ms)
        for row in rows
        if row.user or row.standing(now_ms) is Standing.VALID
    )


def _subject_tokens(now: Moment) -> Counts:
    subjects = now.state.logins.subjects
    # All other subjects have a token, too. With a subject for each login, this saves the scan.
    if is_near(len(now.state.logins.used_ms) - len(subjects) + 1, login.SUBJECT_TOKENS_MAX):
        yield from ((method, count) for (method, _), count in dict.copy(subjects).items())


def _rollouts(now: Moment) -> Counts:
    return _total(each.rollout.runs for each in stored_rollouts(now.state.config))


def _total(counts: Iterable[int]) -> Counts:
    """Sum up in steps: the largest count of an owner is reported."""
    return (("", count) for count in accumulate(counts))


_LEAKED_LOGINS: Final = (
    "Find leaked tokens with `sudo raftreg acl token list --unused 2d`, and delete them. Give "
    "their auth method a --max-token-ttl, or lower acl.login_idle_s."
)
_LEAKED_SESSIONS: Final = "Find leaked sessions with `sudo raftreg session list`, and destroy them."
_FEWER_ROWS: Final = "Deregister those that are left over, or spread them over more hosts."
_FEWER_INTENTIONS: Final = "Delete unused ones: see `sudo raftreg intention match {owner}`."

LIMITS: Final = (
    _of_host(
        rules.NODE_INSTANCES_MAX,
        lambda now: now.state.catalog.instance_counts(),
        Problem("host_instances_limit", "Host {owner} has {count} instances.", _FEWER_ROWS),
    ),
    _of_host(
        rules.NODE_CHECKS_MAX,
        lambda now: now.state.catalog.check_counts(),
        Problem("host_checks_limit", "Host {owner} has {count} checks.", _FEWER_ROWS),
    ),
    _of_host(
        rules.OWN_CHECKS_MAX,
        lambda now: now.state.catalog.own_check_counts(),
        Problem(
            "instance_checks_limit",
            "Host {owner}, or an instance on it, has {count} checks of its own.",
            "Deregister those that are left over.",
        ),
    ),
    _of_cluster(
        rules.SESSIONS_MAX,
        lambda now: len(now.state.sessions),
        Problem("sessions_limit", "The cluster has {count} sessions.", _LEAKED_SESSIONS),
    ),
    _of_host(
        rules.NODE_SESSIONS_MAX,
        lambda now: ((node, len(ids)) for node, ids in now.state.sessions_of.copy().items()),
        Problem("host_sessions_limit", "Host {owner} has {count} sessions.", _LEAKED_SESSIONS),
    ),
    _of_host(
        rules.NODE_LOCKS_MAX,
        lambda now: dict(now.state.sessions.locks).items(),
        Problem("host_locks_limit", "Host {owner} has {count} locks.", _LEAKED_SESSIONS),
    ),
    _of_cluster(
        QUERIES_MAX,
        lambda now: len(now.state.queries.rows),
        Problem(
            "queries_limit",
            "The cluster has {count} prepared queries.",
            "Delete unused ones: GET /v1/query lists them.",
        ),
    ),
    _of_cluster(
        ENTRIES_MAX,
        lambda now: len(now.state.config),
        Problem(
            "entries_limit",
            "The cluster has {count} configuration entries.",
            "Delete unused ones: see `sudo raftreg config list service-defaults`, and other kinds.",
        ),
    ),
    _of_service(
        SOURCES_MAX,
        partial(_intentions, lambda body: len(body.get("Sources") or ())),
        Problem("intentions_limit", "{owner} has {count} intentions.", _FEWER_INTENTIONS),
    ),
    _of_service(
        rules.INTENTIONS_BYTES_MAX,
        partial(_intentions, object_bytes),
        Problem(
            "intention_bytes_limit",
            "The intentions of {owner} have {count} bytes.",
            _FEWER_INTENTIONS,
        ),
    )._replace(room_min=1024),
    Limit(
        ROLLOUTS_MAX,
        _rollouts,
        Problem(
            "rollouts_limit",
            "The cluster has {count} running rollouts.",
            "Promote or abort some: GET /v1/mesh/rollouts lists them.",
        ),
    ),
    Limit(
        access.TOKENS_MAX,
        lambda now: [("", access.TOKENS_MAX - access.token_room(now.state))],
        Problem(
            "tokens_limit",
            "The cluster has {count} tokens, and each host that joins needs two.",
            "Remove hosts that are gone with `sudo raftreg forget --absent-for 30d`, and delete "
            "unused tokens: see `sudo raftreg acl token list`.",
        ),
        room_min=2,
    ),
    _of_cluster(
        access.POLICIES_MAX,
        lambda now: len(now.state.acl.policies),
        Problem(
            "policies_limit",
            "The cluster has {count} policies.",
            "Delete unused ones: see `sudo raftreg acl policy list`.",
        ),
    ),
    _of_cluster(
        access.ROLES_MAX,
        lambda now: len(now.state.acl.roles),
        Problem(
            "roles_limit",
            "The cluster has {count} roles.",
            "Delete unused ones: see `sudo raftreg acl role list`.",
        ),
    ),
    Limit(
        invitation_writes.INVITATIONS_MAX,
        _invitations,
        Problem(
            "invitations_limit",
            "The cluster has {count} invitations.",
            "Revoke unused ones: see `sudo raftreg invite list`.",
        ),
    ),
    _of_each(
        "host",
        "acl",
        host_writes.GRANTS_MAX,
        lambda now: now.state.acl.child_counts(),
        Problem(
            "grants_limit",
            "Host {owner} has {count} users with a grant.",
            "Revoke unused grants: see `sudo raftreg grant list` on that host.",
        ),
    ),
    _of_cluster(
        login.METHODS_MAX,
        lambda now: len(now.state.logins.methods),
        Problem(
            "auth_methods_limit",
            "The cluster has {count} auth methods.",
            "Delete unused ones: see `sudo raftreg acl auth-method list`.",
        ),
    ),
    _of_method(
        login.METHOD_RULES_MAX,
        lambda now: [
            (name, len(now.state.logins.rules_of(name))) for name in now.state.logins.methods
        ],
        Problem(
            "binding_rules_limit",
            "The auth method {owner} has {count} binding rules.",
            "Delete unused ones: see `sudo raftreg acl binding-rule list`.",
        ),
    ),
    _of_cluster(
        login.LOGIN_TOKENS_MAX,
        lambda now: len(now.state.logins.used_ms),
        Problem("login_tokens_limit", "Logins have {count} tokens.", _LEAKED_LOGINS),
    ),
    _of_method(
        login.SUBJECT_TOKENS_MAX,
        _subject_tokens,
        Problem(
            "subject_tokens_limit",
            "The logins of one subject of {owner} have {count} tokens.",
            _LEAKED_LOGINS,
        ),
    ),
    _of_cluster(
        DATACENTERS_MAX,
        lambda now: len(now.state.datacenters) + 1,
        Problem(
            "datacenters_limit",
            "The cluster knows {count} datacenters, with its own.",
            "Remove unused ones: see `sudo raftreg datacenter list`.",
        ),
    ),
)
_SERVERS: Final = Problem(
    "servers_limit",
    "The cluster has {count} servers.",
    "Remove those that are gone: see `sudo raftreg operator raft peers`.",
)


def full_tables(servers: Callable[[], int], shares: dict[str, float], now: Moment) -> Found:
    """Find the tables that are nearly full, or full.

    Args:
        servers: Counts the members of Raft.
        shares: Gets the used share of each limit by its problem's code, for the fullest owner.
        now: The cluster.
    """
    for limit in (*LIMITS, _of_cluster(SERVERS_MAX, lambda _: servers(), _SERVERS)):
        near: dict[str, int] = {}
        most = 0
        counts, least = iter(limit.counts(now)), WARNING_SHARE * limit.count_max
        while step := list(islice(counts, _STEP_ROWS)):
            most = max(most, *map(itemgetter(1), step))
            for owner, count in step:
                if count >= least:
                    near[owner] = max(count, near.get(owner, 0))
            yield None
        shares[limit.problem.code] = most / limit.count_max
        for owner in heapq.nlargest(OWNERS_SHOWN_MAX, near, near.__getitem__):
            yield limit.problem_at(owner, near[owner])
